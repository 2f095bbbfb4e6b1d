//! Decides when the package agent retries a task that has failed.

use std::collections::HashMap;

use records::record::{Package, PackageState};
use retry_policy::Backoff;
use tokio::time::Instant;

use crate::limits::FETCH_BACKOFF;

/// The part of a package's record that a task's failure can depend on. A change of it ends the task's backoff.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Phase {
    epoch: u64,
    uploading: bool,
    aborted: bool,
    is_removed: bool,
    manifest: Option<String>,
}

impl Phase {
    pub(super) fn of(package: &Package) -> Self {
        Self {
            epoch: package.epoch,
            uploading: package.uploading,
            aborted: package.aborted,
            is_removed: package.state >= PackageState::Removing,
            manifest: package.manifest.clone(),
        }
    }
}

struct Retry {
    at: Instant,
    /// The phase in which the task failed, or `None` if the package has no record.
    phase: Option<Phase>,
    backoff: Backoff,
}

/// The pending retries, by operation id.
#[derive(Default)]
pub(super) struct Retries(HashMap<String, Retry>);

impl Retries {
    /// Notes a failure, and returns the time of the retry. The delay grows with each failure in the same phase.
    pub(super) fn after_failure(&mut self, op: &str, phase: Option<Phase>) -> Instant {
        let earlier = self.0.remove(op).filter(|earlier| earlier.phase == phase);
        let mut backoff = earlier.map_or_else(|| FETCH_BACKOFF.start(), |earlier| earlier.backoff);
        let at = Instant::now() + backoff.next_delay();
        self.0.insert(op.to_owned(), Retry { at, phase, backoff });
        at
    }

    pub(super) fn is_waiting(&self, op: &str, phase: Option<&Phase>) -> bool {
        self.0.get(op).is_some_and(|retry| retry.phase.as_ref() == phase && Instant::now() < retry.at)
    }

    pub(super) fn reset(&mut self, op: &str) {
        self.0.remove(op);
    }

    /// Forgets the retries that have been due for so long that their task is no longer needed.
    pub(super) fn prune(&mut self) {
        self.0.retain(|_, retry| Instant::now() < retry.at + FETCH_BACKOFF.cap());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn phase(manifest: &str) -> Option<Phase> {
        let manifest = Some(manifest.to_owned());
        Some(Phase { epoch: 1, uploading: false, aborted: false, is_removed: false, manifest })
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_package_is_retried_ever_less_often_until_it_is_assigned_again() {
        let (mut retries, end) = (Retries::default(), Instant::now() + Duration::from_secs(3600));
        let mut tries = 0;
        while Instant::now() < end {
            tries += 1;
            let at = retries.after_failure("op", phase("a"));
            assert!(retries.is_waiting("op", phase("a").as_ref()));
            tokio::time::sleep_until(at).await;
            assert!(!retries.is_waiting("op", phase("a").as_ref()));
            retries.prune();
        }
        assert!((12..=30).contains(&tries), "{tries} tries in an hour");

        retries.after_failure("op", phase("a"));
        assert!(!retries.is_waiting("op", None), "the record has changed");
        retries.reset("op");
        assert!(!retries.is_waiting("op", phase("a").as_ref()));
        assert!(retries.after_failure("op", phase("a")) <= Instant::now() + FETCH_BACKOFF.first());
    }
}
