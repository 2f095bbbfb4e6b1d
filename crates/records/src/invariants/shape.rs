//! Checks that keys and records can be parsed (I1).

use meta_client::TypedKey as _;
use meta_types::{KeyRange, KeyValue};

use super::{Violation, note};
use crate::keys::{PARSERS, TokenKey};
use crate::reader::{RECORDS_PER_READ, Reader, Scan};
use crate::refusal::Rejection;
use crate::tokens::is_token_key;
use crate::view::View;

/// I1: every key under a known prefix is well formed, and its record is readable.
pub(super) fn readable(view: &View, found: &mut Vec<Violation>) -> Result<(), Rejection> {
    view.snapshot().iter().for_each(|kv| check(kv, found));
    Ok(())
}

/// Returns the records under a prefix that cannot be read (I1). It holds one page at a time, each at the latest revision.
pub async fn unreadable_under<R: Reader>(
    reader: &R,
    prefix: &'static str,
) -> Result<Vec<Violation>, R::Error> {
    let (mut scan, mut found) = (Scan::records(KeyRange::prefix(prefix)), Vec::new());
    while !scan.is_done() {
        scan.next(reader, RECORDS_PER_READ).await?.iter().for_each(|kv| check(kv, &mut found));
    }
    Ok(found)
}

fn check(kv: &KeyValue, found: &mut Vec<Violation>) {
    if let Some(problem) = problem(kv) {
        note(found, "I1", String::from_utf8_lossy(&kv.key), problem);
    }
}

fn problem(kv: &KeyValue) -> Option<String> {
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
