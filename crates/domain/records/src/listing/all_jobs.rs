//! Reads every job in batches, in the reverse order of admission, for Flink's lists, which have no pages.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_client::TypedKey as _;
use kv_types::{KeyRange, KeyValue, Revision};

use super::query::Kind;
use super::record_set::{RecordSet, key_of};
use crate::jobs::{JobView, readable_job};
use crate::keys::JobKey;
use crate::names::JobId;
use crate::reader::{RECORDS_PER_READ, Reader, Scan};

/// The most keys in one read without values.
const KEYS_PER_SCAN: usize = 4000;

/// The jobs that are not read yet. It holds 24 bytes for each.
#[derive(Debug)]
pub struct AllJobs {
    /// Create revisions and job ids, oldest first.
    rest: Vec<(Revision, [u8; 16])>,
    known: BTreeMap<JobId, JobView>,
}

impl AllJobs {
    /// Finds the ids of all jobs. The records of `known` jobs are not read again.
    pub async fn find<R: Reader>(reader: &R, known: Vec<JobView>) -> Result<Self, R::Error> {
        let (mut scan, mut rest) = (Scan::keys(KeyRange::prefix(JobKey::PREFIX)), Vec::new());
        while !scan.is_done() {
            let keys = scan.next(reader, KEYS_PER_SCAN).await?;
            rest.extend(keys.iter().filter_map(|kv| Some((kv.create_revision, packed_id(kv)?))));
        }
        rest.sort_unstable();
        Ok(Self { rest, known: known.into_iter().map(|job| (job.id.clone(), job)).collect() })
    }

    /// Returns the next jobs, or `None` at the end. Jobs that are unreadable or have expired meanwhile are skipped.
    pub async fn next_batch<R: Reader>(&mut self, reader: &R) -> Result<Option<Vec<JobView>>, R::Error> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let start = self.rest.len().saturating_sub(RECORDS_PER_READ);
        let ids: Vec<JobId> = self
            .rest
            .drain(start..)
            .rev()
            .map(|(_, id)| JobId::from_random(u128::from_be_bytes(id)))
            .collect();
        let keys: Vec<Bytes> = ids
            .iter()
            .filter(|id| !self.known.contains_key(*id))
            .map(|id| JobKey::new(id).encode().into())
            .collect();
        let mut records = RecordSet::default();
        records.fetch(reader, keys).await?;
        let view = records.join(reader, Kind::Jobs).await?;
        let job = |id: &JobId| self.known.remove(id).or_else(|| readable_job(&view, id).ok().flatten());
        Ok(Some(ids.iter().filter_map(job).filter(|it| !it.job.kind.is_auxiliary()).collect()))
    }
}

fn packed_id(kv: &KeyValue) -> Option<[u8; 16]> {
    u128::from_str_radix(key_of::<JobKey>(kv)?.job.as_str(), 16).ok().map(u128::to_be_bytes)
}
