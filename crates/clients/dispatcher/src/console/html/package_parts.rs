//! Renders the elements that the pages about packages and nodes share.

use maud::{Html, html};
use records::packages::{CopyStatus, PackageStatus};

use super::format::bytes;
use super::state::badge;
use super::widgets::{meter, tabs};
use crate::console::context::Context;

/// Renders the heading of the lists of packages and of JARs.
pub(in crate::console) fn heading(context: &Context) -> Html {
    let lists = [("Packages", "/ui/packages"), ("Uploaded JARs", "/ui/jars")];
    html! {
        header.page-head {
            h1 { "Packages" }
            div.actions {
                (tabs("Kind", lists.map(|(name, route)| (name, context.url(route), context.path == route))))
                @if context.may_submit() { a.button.primary href=(context.url("/ui/create-package")) { "Create a package" } }
            }
        }
    }
}

/// Returns the state of a copy. The record of a node that is down says nothing about the present.
pub(in crate::console) fn copy_state(copy: &CopyStatus) -> &'static str {
    if copy.alive { copy.status } else { "offline" }
}

/// Renders a copy's state, with its progress while the node fetches it.
pub(in crate::console) fn copy(package: &PackageStatus, copy: &CopyStatus) -> Html {
    html! {
        (badge(copy_state(copy)))
        @if copy_state(copy) == "FETCHING" {
            " " (meter("Transferred", copy.bytes, package.bytes, &format!("{} of {}", bytes(copy.bytes), bytes(package.bytes))))
        }
    }
}

/// Renders how many of a package's copies are usable.
pub(in crate::console) fn copies(package: &PackageStatus) -> Html {
    let present = package.nodes.iter().filter(|copy| copy_state(copy) == "PRESENT").count();
    let total = package.nodes.len();
    meter("Usable copies", present as u64, total as u64, &format!("{present} of {total}"))
}
