//! Finds the keys of the jobs and runs that may be live at one revision.
//!
//! One transaction reads the ranges that are held whole, and the keys that may be live at its revision. Those records
//! are then read by key at that revision, which is cheap.
//!
//! Without the index, a scan comes first. Its pages have different revisions, but a record that is live afterwards was
//! either live in its page or written since the scan began. The transaction lists the latter.

use kv_client::{Snapshot, TypedKey as _};
use kv_types::{KeyRange, RangeReply, RangeRequest};

use super::status::{is_live_job, is_live_run};
use crate::index::{Facet, is_trusted};
use crate::keys::{JobKey, JobLiveKey, RunIndexKey, RunKey, RunLiveKey};
use crate::reader::{Reader, count_at, count_of, keys_of, scan, snapshot_and};

/// A key as it is stored. It is a copy, because a `Bytes` would keep its whole response in memory.
pub(super) type Key = Vec<u8>;

/// Replaces the prefix `from` of a key with `to`. Returns `None` if the key has another prefix.
pub(super) fn sibling(key: &[u8], from: &str, to: &str) -> Option<Key> {
    Some([to.as_bytes(), key.strip_prefix(from.as_bytes())?].concat())
}

/// Where the records of jobs or of runs are, and their index entries.
pub(super) struct Kind {
    pub records: &'static str,
    pub live: &'static str,
    finished: fn() -> String,
    is_live: fn(&[u8]) -> bool,
}

pub(super) const JOBS: Kind = Kind {
    records: JobKey::PREFIX,
    live: JobLiveKey::PREFIX,
    finished: || Facet::All.prefix(),
    is_live: is_live_job,
};

pub(super) const RUNS: Kind = Kind {
    records: RunKey::PREFIX,
    live: RunLiveKey::PREFIX,
    finished: || RunIndexKey::PREFIX.to_owned(),
    is_live: is_live_run,
};

/// Reads `whole`, which must include [`crate::Scope::index_status`]. Also returns keys among which are all records of `kinds`
/// that are live at the snapshot's revision.
pub(super) async fn candidates<R: Reader>(
    reader: &R,
    whole: &[KeyRange],
    kinds: &[Kind],
) -> Result<(Snapshot, Vec<Key>), R::Error> {
    let mut requests = Vec::new();
    for kind in kinds {
        requests.extend([keys_of(kind.live), count_of(kind.records), count_of(&(kind.finished)())]);
    }
    let (snapshot, replies) = snapshot_and(reader, whole, requests).await?;
    if let Some(keys) = indexed(&snapshot, kinds, &replies) {
        return Ok((snapshot, keys));
    }
    let min_mod_revision = snapshot.revision() + 1;
    let (mut keys, mut written_since) = (Vec::new(), Vec::new());
    for kind in kinds {
        let is_live = kind.is_live;
        scan(reader, kind.records, |kv| keys.extend(is_live(&kv.value).then(|| kv.key.to_vec()))).await?;
        written_since.push(RangeRequest { min_mod_revision, ..keys_of(kind.records) });
    }
    let (snapshot, replies) = snapshot_and(reader, whole, written_since).await?;
    keys.extend(replies.iter().flat_map(|reply| &reply.kvs).map(|kv| kv.key.to_vec()));
    Ok((snapshot, keys))
}

/// Returns the keys that the index lists as live, or `None` if it may be incomplete.
fn indexed(snapshot: &Snapshot, kinds: &[Kind], replies: &[RangeReply]) -> Option<Vec<Key>> {
    if !is_trusted(&snapshot.clone().into()).unwrap_or(false) {
        return None;
    }
    let mut keys = Vec::new();
    for (kind, replies) in kinds.iter().zip(replies.chunks(3)) {
        // After a write without entries, the status stays until a dispatcher notices.
        if count_at(replies, 1) > count_at(replies, 0) + count_at(replies, 2) {
            return None;
        }
        keys.extend(replies[0].kvs.iter().filter_map(|kv| sibling(&kv.key, kind.live, kind.records)));
    }
    Some(keys)
}
