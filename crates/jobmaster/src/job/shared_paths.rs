//! Holds an attempt back while a shared path of its node is not mounted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::master::JobMaster;
use super::stop_reason::StopReason;

/// How long a job waits for a mount before it is placed again.
const WAIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(500);

impl JobMaster {
    /// Releases the job unless the mount appears soon. It is never failed, because the fault is the node's.
    pub(super) async fn until_mounted(&self) -> Result<(), StopReason> {
        let deadline = Instant::now() + WAIT;
        while let Some(problem) = self.host.mounts.problem() {
            if Instant::now() >= deadline {
                return Err(StopReason::Released(format!("on node {}, {problem}", self.host.options.name)));
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}
