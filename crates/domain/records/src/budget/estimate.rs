//! Estimates the size of the history from an evenly spaced sample of each kind of record.

use kv_client::{Kv, KvError, Stored, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{KeyRange, KeyValue};
use reserved_keys::Retention;

use super::expire::{entry_bytes, excess_text_bytes, is_history};
use crate::index::{job_entries, run_entries};
use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::scan::{KeyScan, count};
use crate::view::{Scope, View};

/// The most records of one kind that are read. With no more than these, the result is exact.
const SAMPLE: usize = 256;

/// Returns the estimated bytes of keys and values that expiry can free.
pub(super) async fn history_bytes(kv: &dyn Kv) -> Result<u64, KvError> {
    let mut total = 0;
    for prefix in reserved_keys::prefixes(|kind| kind.retention == Retention::History) {
        let [records] = count(kv, [prefix]).await?.value;
        let (sample, listed) = sample(kv, prefix, records).await?;
        let mut bytes = 0;
        for keys in sample.chunks(MAX_TXN_OPS) {
            let view = View::load(kv, Scope::of_ranges(keys.to_vec())).await?;
            bytes += view.snapshot().iter().filter_map(|kv| weight(kv)).sum::<u64>();
        }
        total += (bytes * listed).checked_div(sample.len() as u64).unwrap_or(0);
    }
    Ok(total)
}

/// Returns every n-th key, and the number of all keys. Neighbouring keys would be a biased sample: trigger ids with a
/// common prefix tend to have similar records.
async fn sample(kv: &dyn Kv, prefix: &str, records: i64) -> Result<(Vec<KeyRange>, u64), KvError> {
    let (mut sample, mut listed) = (Vec::new(), 0_u64);
    if records == 0 {
        return Ok((sample, listed));
    }
    // Odd, so that two kinds of runs that alternate are both sampled.
    let step = records.unsigned_abs().div_ceil(SAMPLE as u64) | 1;
    let mut scan = KeyScan::written_after(prefix, 0);
    while let Some(page) = scan.next(kv).await? {
        for key in page {
            if listed.is_multiple_of(step) {
                sample.push(KeyRange::one(key));
            }
            listed += 1;
        }
    }
    Ok((sample, listed))
}

/// Returns the bytes that the expiry of a record frees, or `None` if it is live or unreadable.
fn weight(kv: &KeyValue) -> Option<u64> {
    let (key, own) = (std::str::from_utf8(&kv.key).ok()?, (kv.key.len() + kv.value.len()) as u64);
    if let Some(JobKey { job: id }) = JobKey::decode(key) {
        let job = read::<JobKey>(kv).filter(|job| job.state.is_terminal())?;
        Some(own + entry_bytes(&job_entries(&id, &job)))
    } else if let Some(RunKey { trigger }) = RunKey::decode(key) {
        let run = read::<RunKey>(kv).filter(|run| is_history(run))?;
        Some(own + entry_bytes(&run_entries(&trigger, &run)))
    } else if key.starts_with(RunTokenKey::PREFIX) {
        read::<RunTokenKey>(kv).map(|token| excess_text_bytes(&token))
    } else {
        Some(own)
    }
}

fn read<K: TypedKey>(kv: &KeyValue) -> Option<Stored<K::Value>> {
    Stored::read(kv).ok()
}
