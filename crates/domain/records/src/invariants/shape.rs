//! Checks that keys and records can be parsed (I1).

use kv_client::TypedKey as _;
use kv_types::KeyValue;

use super::Violation;
use crate::keys::{PARSERS, TokenKey};
use crate::reader::{Reader, scan};
use crate::tokens::is_token_key;
use crate::view::View;

/// Returns the malformed keys and unreadable records of a view (I1). Scope: any.
pub fn unreadable(view: &View) -> Vec<Violation> {
    view.snapshot().iter().filter_map(|kv| violation(kv)).collect()
}

/// Returns the records under a prefix that cannot be read (I1). It holds one page at a time, each at the latest revision.
pub async fn unreadable_under<R: Reader>(
    reader: &R,
    prefix: &'static str,
) -> Result<Vec<Violation>, R::Error> {
    let mut found = Vec::new();
    scan(reader, prefix, |kv| found.extend(violation(kv))).await?;
    Ok(found)
}

fn violation(kv: &KeyValue) -> Option<Violation> {
    let text = problem(kv)?;
    Some(Violation { invariant: "I1", key: String::from_utf8_lossy(&kv.key).into_owned(), text })
}

pub(super) fn problem(kv: &KeyValue) -> Option<String> {
    // Other applications may store their own keys in the same store, also under the prefix of the tokens.
    let text = std::str::from_utf8(&kv.key);
    if kv.key.starts_with(TokenKey::PREFIX.as_bytes()) && !text.is_ok_and(is_token_key) {
        return None;
    }
    let Ok(key) = text else { return Some("the key is not UTF-8".into()) };
    match PARSERS.iter().find(|parser| key.starts_with(parser.prefix)) {
        Some(parser) if (parser.is_key)(key) => {
            (parser.check_record)(kv).err().map(|error| error.to_string())
        }
        Some(parser) => Some(format!("malformed key under {}", parser.prefix)),
        None => key.starts_with("/icp/").then(|| "unknown kind of key".into()),
    }
}
