//! Keeps a browser's session in a cookie, and decides which requests that cookie may authenticate.
//!
//! A browser attaches the cookie by itself, so a change also needs `Sec-Fetch-Site: same-origin`, which no page can
//! forge. `SameSite=Lax` alone would trust other ports and sibling hosts, and Flink has routes that change state by GET.

use std::time::Duration;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};
use records::tokens::Secret;

use super::denial::Denial;
use crate::public_url::PublicUrl;

const NAME: &str = "metastore-token";
/// With this prefix, a browser lets no other host set the cookie, which would log the user in as someone else.
const PENDING: &str = "__Host-metastore-login";
const PENDING_SECONDS: u32 = 30 * 60;
/// How long a browser keeps the cookie.
pub(super) const MAX_AGE: Duration = Duration::from_secs(12 * 3600);

/// Returns the `Set-Cookie` value that stores the token of a session, or deletes the cookie.
pub(crate) fn set(secret: Option<&Secret>, public: &PublicUrl) -> String {
    let (value, max_age) = secret.map_or(("", 0), |secret| (secret.expose(), MAX_AGE.as_secs()));
    format!("{NAME}={value}; Path={}/; Max-Age={max_age}; HttpOnly; Secure; SameSite=Lax", public.prefix())
}

/// Returns the `Set-Cookie` value that keeps a login while the browser is at the provider, or deletes that cookie.
pub(crate) fn set_pending(value: &str) -> String {
    let max_age = if value.is_empty() { 0 } else { PENDING_SECONDS };
    format!("{PENDING}={value}; Path=/; Max-Age={max_age}; HttpOnly; Secure; SameSite=Lax")
}

/// Returns the value of [`set_pending`].
pub(crate) fn pending(headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all(COOKIE).iter();
    let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(PENDING)?.strip_prefix('='))
}

/// Removes the cookie, so that no handler can forward it, and returns its token. Other cookies stay for a proxy.
pub(super) fn take(headers: &mut HeaderMap) -> Option<Result<Secret, Denial>> {
    let start = format!("{NAME}=");
    let lines = headers.get_all(COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).map(<[u8]>::trim_ascii);
    let (ours, others): (Vec<_>, Vec<_>) = pairs.partition(|pair| pair.starts_with(start.as_bytes()));
    // A browser sends the cookie with the longest path first.
    let secret = Secret::parse(&String::from_utf8_lossy(&ours.first()?[start.len()..]));
    let others = HeaderValue::from_bytes(&others.join(&b"; "[..])).ok().filter(|others| !others.is_empty());
    headers.remove(COOKIE);
    headers.extend(others.map(|others| (COOKIE, others)));
    Some(secret.ok_or_else(Denial::invalid_token))
}

/// Fails unless the browser says that a page of this dispatcher sent the request.
pub(super) fn check_same_origin(headers: &HeaderMap) -> Result<(), Denial> {
    let text = match headers.get("sec-fetch-site") {
        Some(site) if site == "same-origin" => return Ok(()),
        Some(_) => "only the console's own pages may log in or make changes with its cookie",
        None => {
            "the request has no Sec-Fetch-Site header: open the console over HTTPS in a current browser, or send \
             Authorization: Bearer TOKEN"
        }
    };
    Err(Denial::forbidden(text.to_owned()))
}
