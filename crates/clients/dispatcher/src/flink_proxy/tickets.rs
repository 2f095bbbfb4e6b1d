//! Issues and verifies the tickets in the URLs of an application's web UI.
//!
//! A ticket is `EXPIRY-SIGNATURE`, followed in a secured cluster by the name of its holder, which starts with a dash.

use std::time::Duration;

use client_runtime::now_ms;
use flink_api::RestError;
use http::StatusCode;
use records::record::FlinkApplication;

const LIFETIME: Duration = Duration::from_secs(3600);

/// The credential of a caller who asks for a ticket, in the request's extensions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holder {
    /// What access control needs to check the credential again. It is no secret.
    pub name: String,
    /// The credential's expiry, unless that check covers it.
    pub expires_at_ms: Option<u64>,
}

pub(super) fn issue(application: &FlinkApplication, holder: &Holder) -> String {
    let until_ms = (now_ms() + LIFETIME.as_secs() * 1000).min(holder.expires_at_ms.unwrap_or(u64::MAX));
    application.for_holder(&holder.name).ticket(until_ms) + &holder.name
}

pub(super) fn verify(application: &FlinkApplication, ticket: &str) -> Result<(), RestError> {
    let (signed, holder) = split(ticket);
    if application.for_holder(holder).accepts(signed, now_ms()) { Ok(()) } else { Err(expired()) }
}

/// Returns the holder that `/flink-ui/JOB/TICKET/...` claims, without percent-decoding.
pub(crate) fn holder_in_path(path: &str) -> &str {
    let ticket = path.split('/').nth(3).filter(|ticket| !ticket.contains('%'));
    split(ticket.unwrap_or_default()).1
}

pub(crate) fn expired() -> RestError {
    let text =
        "this link has expired, or its credential or its right was revoked: open /flink-clusters/JOBID again";
    RestError::new(StatusCode::FORBIDDEN, text)
}

fn split(ticket: &str) -> (&str, &str) {
    ticket.split_at(ticket.match_indices('-').nth(1).map_or(ticket.len(), |(index, _)| index))
}
