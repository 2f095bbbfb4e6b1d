//! Renders the quotas with their use, and for an admin the form that sets one.

use maud::{Html, html};
use records::keys::encode_segment;
use records::quotas::DEFAULT;
use records::record::{Cpus, UserRole};
use rest_types::QuotaRow;

use super::PageResult;
use crate::console::context::Context;
use crate::console::html::format::bytes;
use crate::console::html::{
    Action, Page, Paging, Section, empty, field, meter, node_parts, table, upload_footer,
};
use crate::services::sharing;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    let quotas = sharing::quotas(&context.app).await?.quotas;
    let paging = Paging::of(&context, "page", &quotas);
    let rows = html! { @for quota in paging.rows { (row(&context, quota)) } };
    let content = html! {
        header.page-head { h1 { "Quotas" } }
        section #quotas .card {
            @if quotas.is_empty() {
                (empty("No quota limits any user. Try:", "metactl quota set --default --cpus 8 --waiting 1000"))
            } @else {
                (table("Quotas", &["User", "Memory", "CPUs", "~Waiting runs", "Actions"], rows))
                (paging.links)
            }
        }
        @if context.has_role(UserRole::Admin) {
            form #set-quota .card.form method="dialog" autocomplete="off" data-keep {
                h2 { "Set a quota" }
                (field("User", "team:NAME for a team, and * for everyone without a quota. An empty cap below does not apply.", html! {
                    input name="user" value=(DEFAULT) required spellcheck="false";
                }))
                (field("Memory", "Of the running jobs together, such as 64GiB.", html! { input name="memory"; }))
                (field("CPUs", "Of the running jobs together.", html! { input name="cpus"; }))
                (field("Waiting runs", "", html! { input name="waiting" type="number" min="1"; }))
                (upload_footer("Set quota", &context.url("/ui/quotas")))
            }
        }
    };
    Ok(Page::new(Section::Quotas, "Quotas", content).render(&context))
}

fn row(context: &Context, QuotaRow { user, inherited, caps, used, waiting, .. }: &QuotaRow) -> Html {
    let delete = Action {
        label: "Delete",
        method: "DELETE",
        url: context.url(&format!("/quotas/{}", encode_segment(user))),
        subject: format!("quota {user}"),
        confirm: "Its caps no longer apply.".to_owned(),
        done: "The quota is deleted.".to_owned(),
        ..Action::default()
    };
    html! {
        tr id={ "quota-" (encode_segment(user)) } {
            td.name {
                bdi { (user) }
                @if user == DEFAULT { small { "the default" } } @else if *inherited { small { "has the default" } }
            }
            td { @match caps.memory {
                Some(cap) => (node_parts::memory(used.memory_bytes, cap.bytes())),
                None => (bytes(used.memory_bytes)),
            } }
            td { @match caps.cpus {
                Some(cap) => (node_parts::cpus(used.cpu_millis, cap.millis())),
                None => (Cpus::from_millis(used.cpu_millis)),
            } }
            td.wide { @match caps.waiting {
                Some(cap) => (meter("Waiting runs", *waiting, cap, &format!("{waiting} of {cap}"))),
                None => (waiting),
            } }
            td { @if context.has_role(UserRole::Admin) && !inherited { (delete) } }
        }
    }
}
