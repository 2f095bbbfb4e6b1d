//! Completes a job that was just decoded: it derives the kind from the engine, removes a *hold*, and calls `job_log`.
//!
//! Releases up to 0.6.0 hid a job that requires capabilities from the dispatchers that knew none. They stored it with a
//! restart delay that never ends, and with its real delay in another field. A [`Job`] in memory has its real delay.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::record::{Job, JobKind};

/// The stored `pause_ms` of a held job: the largest integer that every JSON parser reads exactly.
const HOLD_MS: u64 = (1 << 53) - 1;
/// The same for a job with resources, secrets or a deployment. Dispatchers that know only [`HOLD_MS`] take it for a
/// real delay.
const LATER_HOLD_MS: u64 = HOLD_MS - 1;
/// The field that stores the real `pause_ms` of a held job.
const REAL_PAUSE: &str = "real_pause_ms";

// `Job::serialize` and `Job::deserialize` below are the inherent functions that `#[serde(remote = "Self")]` derives.
impl Serialize for Job {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Job::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Job {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut job = Job::deserialize(deserializer)?;
        if job.kind == JobKind::Process {
            job.kind = JobKind::of(job.spec.engine);
        }
        let real_pause = job.extra.remove(REAL_PAUSE).unwrap_or_default();
        let real_pause = Option::deserialize(real_pause)
            .map_err(|error| D::Error::custom(format_args!("field `{REAL_PAUSE}`: {error}")))?;
        if matches!(job.pause_ms, Some(HOLD_MS | LATER_HOLD_MS)) {
            // A dispatcher that took the hold for a delay has held the job a second time.
            job.pause_ms = real_pause.filter(|pause_ms| *pause_ms != LATER_HOLD_MS);
        }
        job.log_discarded_attempts();
        Ok(job)
    }
}
