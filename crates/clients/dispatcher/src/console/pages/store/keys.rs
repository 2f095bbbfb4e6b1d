//! Renders the keys below a prefix.

use futures_util::future::try_join_all;
use kv_client::TypedKey as _;
use kv_types::{KeyRange, RangeReply, RangeRequest};
use maud::{Html, html};
use records::keys::{JarKey, JobKey, JobOwnerKey, NodeKey, RunKey, RunTokenKey, TokenKey};

use super::frame::{check_access, key_link, lease_link, read_if_allowed, render};
use crate::console::context::Context;
use crate::console::html::format::{key_text, number, parse_key};
use crate::console::html::{PAGE_ROWS, card, cursor_links, empty, field, table};
use crate::console::pages::PageResult;
use crate::error::ApiError;

/// The prefixes that the page offers as shortcuts.
const PREFIXES: [&str; 8] = [
    NodeKey::PREFIX,
    RunKey::PREFIX,
    RunTokenKey::PREFIX,
    JobKey::PREFIX,
    JobOwnerKey::PREFIX,
    "/icp/",
    JarKey::PREFIX,
    TokenKey::PREFIX,
];

pub(in crate::console) async fn show(context: Context) -> PageResult {
    check_access(&context)?;
    let prefix = &parse_key(context.params.bytes("prefix").unwrap_or_default())[..];
    let mut range =
        if prefix.is_empty() { KeyRange::between("\0", "\0") } else { KeyRange::prefix(prefix.to_vec()) };
    if let Some(cursor) = context.params.bytes("cursor").filter(|cursor| cursor.starts_with(prefix)) {
        range.key = [cursor, b"\0"].concat().into();
    }
    let request = RangeRequest { range, limit: PAGE_ROWS as i64, keys_only: true, ..RangeRequest::default() };
    let keys = match read_if_allowed(&context, request).await? {
        Some(reply) => keys(&context, &reply.value),
        None if prefix.is_empty() => empty(
            "Choose a prefix above. A dispatcher may read only the records of runs, packages and nodes. For other keys, use:",
            "metactl get --prefix --keys-only ''",
        ),
        None => empty(
            "A dispatcher may not read all keys with this prefix. With an admin's certificate, use:",
            "metactl get --prefix PREFIX",
        ),
    };
    let shortcuts = shortcuts(&context).await?;
    let content = html! {
        form #filters .filters role="search" {
            (field("Prefix", "", html! { input type="search" name="prefix" value=(key_text(prefix)) placeholder="/job/" spellcheck="false"; }))
            div.actions { button { "List" } }
        }
        p.labels { (shortcuts) }
        (card("keys", "Keys", html! {}, keys))
    };
    Ok(render(&context, "Keys", content))
}

async fn shortcuts(context: &Context) -> Result<Html, ApiError> {
    let count = async |prefix: &'static str| {
        let request = RangeRequest { count_only: true, ..RangeRequest::prefix(prefix) };
        let reply = read_if_allowed(context, request).await?;
        Ok::<_, ApiError>(reply.map(|reply| (prefix, reply.value.count.unsigned_abs())))
    };
    let counts = try_join_all(PREFIXES.map(count)).await?;
    Ok(html! {
        @for (prefix, count) in counts.into_iter().flatten() {
            a href=(context.url_with("/ui/store", &[("prefix", prefix)])) { (prefix) " " b { (number(count)) } }
        }
    })
}

fn keys(context: &Context, reply: &RangeReply) -> Html {
    let next = reply.kvs.last().filter(|_| reply.more).map(|last| &last.key[..]);
    let rows = html! {
        @for kv in &reply.kvs {
            tr {
                td.text { (key_link(context, &kv.key)) }
                td { (kv.version) }
                td.wide { (kv.create_revision) }
                td { (kv.mod_revision) }
                td.wide { (lease_link(context, kv.lease)) }
            }
        }
    };
    html! {
        @if reply.kvs.is_empty() { (empty("No key has this prefix. Try:", "metactl put greeting hello")) } @else {
            (table("Keys", &["Key", "Version", "~Created at revision", "Revision", "~Lease"], rows))
        }
        (cursor_links(context, next, ["First", "Next"]))
    }
}
