//! Renders the store's leases with their remaining time.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use maud::html;
use records::Scope;
use records::keys::NodeKey;

use super::frame::{check_access, lease_link, render, unless_denied};
use crate::console::context::Context;
use crate::console::html::format::{count, duration};
use crate::console::html::{Paging, card, empty, table};
use crate::console::pages::PageResult;
use crate::state::with_deadline;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    check_access(&context)?;
    let kv = &context.app.kv;
    let nodes = context.app.fresh(Scope::nodes()).await?.all::<NodeKey>()?;
    let holders: BTreeMap<_, _> = nodes.into_iter().map(|(key, node)| (node.lease, key.node)).collect();
    let wanted = context.params.text("id").and_then(|id| u64::from_str_radix(&id, 16).ok());
    // A secured store lists its leases only for an admin.
    let listed = match (wanted, kv.inspect().filter(|_| context.gate.is_none())) {
        (Some(id), _) => Some(vec![id.cast_signed()]),
        (None, Some(store)) => unless_denied(with_deadline(store.leases()).await)?,
        (None, None) => None,
    };
    let is_partial = listed.is_none();
    let mut leases = listed.unwrap_or_else(|| holders.keys().copied().collect());
    leases.sort_unstable_by_key(|id| (!holders.contains_key(id), holders.get(id), *id));
    let paging = Paging::of(&context, "page", &leases);
    let remaining =
        try_join_all(paging.rows.iter().map(|id| with_deadline(kv.lease_time_to_live(*id)))).await?;
    let rows = html! {
        @for (id, remaining) in paging.rows.iter().zip(remaining) {
            tr {
                td { (lease_link(&context, *id)) }
                td.nowrap { (remaining.map_or_else(|| "expired".to_owned(), |ttl| duration(ttl.as_secs().saturating_mul(1000)))) }
                td { @if let Some(node) = holders.get(id) { a href=(context.node_url(node)) { (node) } } }
            }
        }
    };
    let content = html! {
        (table("Leases", &["Lease", "Expires in", "Registration of"], rows))
        (paging.links)
        @if is_partial { (empty("A dispatcher may list only the leases of registered processes. For all, use:", "metactl lease list")) }
    };
    Ok(render(
        &context,
        "Leases",
        card("leases", "Leases", html! { span.muted { (count(leases.len(), "lease")) } }, content),
    ))
}
