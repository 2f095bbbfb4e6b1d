//! Rejects a deletion that would remove Metastore's records without naming them. See [`reserved_keys::protection`].
//!
//! The replica that receives the request decides before it proposes. So the state machine knows nothing of records, and
//! replicas of different releases apply the same log.

use kv_types::{KeyRange, RangeRequest};
use reserved_keys::protection::{INCLUDE_RECORDS, Overlap, overlaps_of_range};
use state_machine::{LoadError, Snapshot};
use tonic::Status;

use super::Context;
use super::values::read_disk;
use crate::rpc::deadline::Deadline;

/// How many keys of each kind are read to learn whether the store has any record. This limits what a deletion costs an
/// application that has a store to itself, and uses the same prefixes.
const SAMPLE_KEYS: usize = 16;

impl Context {
    /// Returns the prefix of a kind that has a record in one of `overlaps`.
    pub(super) async fn find_records(
        &self,
        overlaps: Vec<Overlap>,
        deadline: &Deadline,
    ) -> Result<Option<&'static str>, Status> {
        // A replica that is catching up may not have any record yet.
        self.read_index(deadline).await?;
        let snapshot = self.core.read().snapshot();
        read_disk(&*self.workers, deadline, move || {
            let all_kinds = overlaps_of_range(&KeyRange::prefix(""));
            if first_with_record(&snapshot, &all_kinds, SAMPLE_KEYS)?.is_none() {
                return Ok(None);
            }
            first_with_record(&snapshot, &overlaps, usize::MAX)
        })
        .await
    }
}

/// The error for a deletion that covers records under `prefix`.
pub(super) fn covers_records(prefix: &str) -> Status {
    Status::failed_precondition(format!(
        "metastore: the range includes Metastore's own records, such as those under {prefix}, so nothing was deleted: \
         check the range. To delete them too, use metactl del --include-records, or a transaction with the compare \
         version(\"{INCLUDE_RECORDS}\") = \"0\""
    ))
}

/// Reads up to `max_keys` keys of each overlap, and stops at the first record. Blocks.
fn first_with_record(
    snapshot: &Snapshot,
    overlaps: &[Overlap],
    max_keys: usize,
) -> Result<Option<&'static str>, LoadError> {
    for overlap in overlaps {
        let mut next = RangeRequest { range: overlap.range.clone(), limit: 1, ..RangeRequest::default() };
        for _ in 0..max_keys {
            let keys = snapshot.find(&RangeRequest { keys_only: true, ..next.clone() });
            let Some(kv) = keys.ok().and_then(|found| found.key_values().next()) else { break };
            let Ok(lookup) = snapshot.lookup(&next) else { break };
            match lookup.load() {
                Ok(found) if found.contents().any(|content| overlap.is_record(content.value)) => {
                    return Ok(Some(overlap.prefix));
                }
                // A lost value must not keep its application from deleting the key.
                Ok(_) | Err(LoadError::Unreadable(_)) => {}
                Err(error) => return Err(error),
            }
            next.range.key = [&kv.key[..], b"\0"].concat().into();
        }
    }
    Ok(None)
}
