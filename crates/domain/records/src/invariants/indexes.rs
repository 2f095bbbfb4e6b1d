//! Checks that the index entries match the records (I19).

use std::collections::BTreeSet;

use kv_client::TypedKey as _;
use reserved_keys::{Class, prefixes};

use super::Findings;
use crate::index::{RawKey, Subject, is_trusted};
use crate::keys::{JobKey, RunKey};
use crate::rejection::Rejection;
use crate::view::View;

/// I19: while the indexes are trusted, their entries and the entries' leases are those that the records call for.
pub(super) fn entries(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    let snapshot = view.snapshot();
    let is_loaded = |prefix: &str| snapshot.covers_prefix(prefix.as_bytes());
    if !prefixes(|kind| matches!(kind.class, Class::Index | Class::IndexStatus)).all(is_loaded)
        || !is_trusted(view)?
    {
        return Ok(());
    }
    let under = |prefix: &'static str| {
        snapshot.scan(prefix.as_bytes()).filter_map(|kv| std::str::from_utf8(&kv.key).ok())
    };
    let (mut expected, mut unreadable) = (BTreeSet::new(), BTreeSet::new());
    for subject in under(JobKey::PREFIX).chain(under(RunKey::PREFIX)).filter_map(Subject::of) {
        let Some(entries) = subject.entries(view)? else {
            unreadable.insert(subject);
            continue;
        };
        for (key, lease) in entries {
            let Some(entry) = snapshot.get(key.0.as_bytes()) else {
                found.note(&subject.record_key(), format!("its index entry {} is missing", key.0));
                continue;
            };
            if entry.lease != lease {
                found.note(&key, "the index entry has the wrong lease");
            }
            expected.insert(&entry.key[..]);
        }
    }
    let stored = prefixes(|kind| kind.class == Class::Index).flat_map(under);
    for key in stored.filter(|key| !expected.contains(key.as_bytes())) {
        // I1 reports malformed keys and unreadable records.
        if let Some(subject) = Subject::of(key).filter(|subject| !unreadable.contains(subject)) {
            let record = subject.record_key().0;
            let text = format!("the index entry is stale: {record} is missing or has changed");
            found.note(&RawKey(key.to_owned()), text);
        }
    }
    Ok(())
}
