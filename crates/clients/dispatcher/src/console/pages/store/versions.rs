//! Renders a key's versions, newest first, back to its creation or to the compacted revision.

use kv_client::KvError;
use kv_types::{KeyValue, RangeRequest};
use maud::{Html, html};
use serde_json::Value;

use super::frame::{check_access, lease_link, read_if_allowed, render};
use crate::console::context::Context;
use crate::console::html::format::{bytes, indented, key_text, printable};
use crate::console::html::{card, cursor_links, empty};
use crate::console::pages::PageResult;
use crate::error::bad_request;

/// gRPC's status for a revision in the future.
const OUT_OF_RANGE: i32 = 11;
/// The versions on one page.
const PAGE_VERSIONS: usize = 10;
/// The most bytes of a value that are shown.
const MAX_VALUE_BYTES: usize = 16 << 10;

pub(in crate::console) async fn show(context: Context) -> PageResult {
    check_access(&context)?;
    let key = context.params.bytes("key");
    let key = key.ok_or_else(|| bad_request("the parameter key is missing"))?;
    // The revision to read next, or `None` once the history has ended.
    let mut revision = Some(context.params.text("cursor").and_then(|text| text.parse().ok()).unwrap_or(0));
    let (mut versions, mut end) = (Vec::new(), None);
    while let Some(at) = revision.filter(|_| versions.len() < PAGE_VERSIONS) {
        let reply =
            read_if_allowed(&context, RangeRequest { revision: at, ..RangeRequest::get(key.to_vec()) }).await;
        revision = None;
        match reply.map(|reply| reply.map(|reply| reply.value.kvs.into_iter().next())) {
            Ok(Some(Some(kv))) => {
                revision = (kv.version > 1).then_some(kv.mod_revision - 1);
                versions.push(kv);
            }
            Ok(Some(None)) => end = Some("The key does not exist."),
            Ok(None) => {
                end = Some("A dispatcher may not read this key. Use metactl get with an admin's certificate.")
            }
            Err(KvError::Compacted { .. }) => end = Some("Older versions have been compacted."),
            Err(KvError::Rejected { code: OUT_OF_RANGE, .. }) => {
                end = Some("The store has no such revision yet.")
            }
            Err(error) => return Err(error.into()),
        }
    }
    let (name, next) = (key_text(key), revision.map(|revision| revision.to_string()));
    let content = html! {
        h2.key { code { (name) } }
        @for kv in &versions { (version(&context, kv)) }
        @if let Some(end) = end { (empty(end, "")) }
        (cursor_links(&context, next.as_ref().map(String::as_bytes), ["Newest", "Older"]))
    };
    Ok(render(&context, &name, content))
}

fn version(context: &Context, kv: &KeyValue) -> Html {
    let shown = &kv.value[..kv.value.len().min(MAX_VALUE_BYTES)];
    let is_json = serde_json::from_slice::<Value>(shown).is_ok_and(|json| json.is_object());
    let json = is_json.then(|| indented(&String::from_utf8_lossy(shown)));
    let text = printable(json.as_ref().map_or(shown, String::as_bytes), &['\n', '\t']);
    let facts = html! {
        span.muted {
            "revision " (kv.mod_revision) " · " (bytes(kv.value.len() as u64))
            @if shown.len() < kv.value.len() { ", of which the first " (bytes(shown.len() as u64)) " are shown" }
            @if kv.lease != 0 { " · lease " (lease_link(context, kv.lease)) }
        }
    };
    let title = format!("Version {}", kv.version);
    card(&format!("version-{}", kv.version), &title, facts, html! { pre.value tabindex="0" { (text) } })
}
