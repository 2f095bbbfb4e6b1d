//! Stores a job that requires capabilities in a form that dispatchers of earlier releases do not place.
//!
//! Those dispatchers do not know its needs and would choose any node, and a node claims whatever is placed on it. They
//! do honor `pause_ms`, the restart delay. So such a job is stored with a delay that never ends, and with its real
//! delay in another field. Earlier releases can still read, list, cancel and delete it. The hold exists only in the
//! stored form: a [`Job`] in memory always has its real delay.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::job::Job;
use crate::record::fields;
use crate::record::{Capabilities, Capability};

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
        let required = if self.state.is_terminal() { Capabilities::default() } else { self.requirements() };
        if required.is_empty() {
            return Job::serialize(self, serializer);
        }
        let is_later = [Capability::RESOURCES, Capability::SECRETS, Capability::DEPLOYMENTS]
            .into_iter()
            .any(|it| required.contains(it));
        let hold_ms = if is_later { LATER_HOLD_MS } else { HOLD_MS };
        let mut held = self.clone();
        fields::set(&mut held.extra, REAL_PAUSE, &held.pause_ms.replace(hold_ms));
        Job::serialize(&held, serializer)
    }
}

impl<'de> Deserialize<'de> for Job {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut job = Job::deserialize(deserializer)?;
        let real_pause = job.extra.remove(REAL_PAUSE).unwrap_or_default();
        let real_pause = Option::deserialize(real_pause)
            .map_err(|error| D::Error::custom(format_args!("field `{REAL_PAUSE}`: {error}")))?;
        if matches!(job.pause_ms, Some(HOLD_MS | LATER_HOLD_MS)) {
            // A dispatcher that took the hold for a delay has held the job a second time.
            job.pause_ms = real_pause.filter(|pause_ms| *pause_ms != LATER_HOLD_MS);
        }
        Ok(job)
    }
}
