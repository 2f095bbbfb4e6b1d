//! Renders the elements that the list of nodes and a node's own page share.

use maud::{Html, html};
use records::keys::encode_segment;
use records::record::{Cpus, Role, UserRole};

use super::action::Action;
use super::format::{bytes, count};
use super::widgets::meter;
use crate::console::context::Context;
use crate::console::data::nodes::LiveNode;

pub(in crate::console) fn roles(roles: &[Role]) -> String {
    let name = |role: &Role| match role {
        Role::Dispatcher => "dispatcher",
        Role::Jobmaster => "node",
    };
    roles.iter().map(name).collect::<Vec<_>>().join(", ")
}

pub(in crate::console) fn slots(node: &LiveNode) -> Html {
    let total = u64::from(node.record.slots);
    meter("Slots in use", node.used.slots, total, &format!("{} of {total}", node.used.slots))
}

/// Renders how much of `total` bytes is reserved.
pub(in crate::console) fn memory(used: u64, total: u64) -> Html {
    meter("Memory reserved", used, total, &format!("{} of {}", bytes(used), bytes(total)))
}

/// Renders how many of `total` thousandths of a CPU are reserved.
pub(in crate::console) fn cpus(used: u64, total: u64) -> Html {
    meter(
        "CPUs reserved",
        used,
        total,
        &format!("{} of {}", Cpus::from_millis(used), Cpus::from_millis(total)),
    )
}

/// Renders the buttons that cordon, drain and reopen a node, if the user may use them.
pub(in crate::console) fn drain_button(context: &Context, node: &LiveNode) -> Html {
    if !node.record.runs_jobs() || !context.has_role(UserRole::Admin) {
        return html! {};
    }
    let action = |route: &str| {
        let url = context.url(&format!("/nodes/{}/{route}", encode_segment(&node.name)));
        Action { url, subject: node.name.clone(), ..Action::default() }
    };
    let reopen = |label| {
        let done = format!("Node {} accepts jobs again.", node.name);
        Action { label, method: "DELETE", done, ..action("drain") }
    };
    if node.is_draining && !node.is_cordoned {
        return html! { (reopen("Cancel drain")) };
    }
    let confirm = format!(
        "The node takes no new jobs. It has {}; those that may move start again on other nodes.",
        count(node.jobs.len(), "job")
    );
    let done = format!("Node {} is draining.", node.name);
    html! {
        @if node.is_cordoned {
            (reopen("Uncordon")) " "
        } @else {
            @let done = format!("Node {} takes no new jobs.", node.name);
            (Action { label: "Cordon", method: "PUT", done, ..action("cordon") }) " "
        }
        (Action { label: "Drain", method: "PUT", confirm, done, ..action("drain") })
    }
}

/// Renders the button that moves the jobs which wait for a node that has left.
pub(in crate::console) fn dead_button(context: &Context, name: &str) -> Action {
    Action {
        label: "Declare dead",
        method: "POST",
        url: context.url(&format!("/nodes/{}/dead", encode_segment(name))),
        subject: name.to_owned(),
        confirm:
            "The jobs that wait for this node start elsewhere. If its host is only cut off, they run twice."
                .to_owned(),
        done: format!("No job waits for node {name}."),
        ..Action::default()
    }
}
