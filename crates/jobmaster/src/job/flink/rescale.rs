//! Applies a change of an application's parallelism to its running job.

use std::convert::Infallible;

use records::applications::report;
use records::keys::JobKey;
use records::record::Application;
use tokio::time::sleep;

use crate::engine::flink::{Flink, PERIOD};
use crate::job::master::JobMaster;

/// Records whether the job can be rescaled in place, and then brings it to the parallelism in its record, whenever that
/// changes.
pub(super) async fn rescale(master: &JobMaster, flink: &Flink) -> Infallible {
    let (id, mut is_classified) = (master.id.as_str(), false);
    loop {
        let Some((application, wanted)) = recorded(master) else {
            sleep(PERIOD).await;
            continue;
        };
        if !is_classified && let Ok(Some(is_possible)) = flink.cluster.can_rescale(id).await {
            is_classified = true;
            if application.rescales_by_upgrade == is_possible {
                note(master, |application| application.rescales_by_upgrade = !is_possible).await;
            }
        }
        if application.running_parallelism != wanted {
            // Written first, so that a rollback to the old parallelism also reaches Flink.
            note(master, |application| application.running_parallelism = 0).await;
            match flink.cluster.rescale(id, wanted).await {
                Ok(true) => note(master, |application| application.running_parallelism = wanted).await,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, parallelism = wanted, "failed to rescale the job; retrying");
                }
            }
        }
        sleep(PERIOD).await;
    }
}

/// True while the job is being rescaled, which restarts it once or twice.
pub(super) fn is_in_progress(master: &JobMaster) -> bool {
    recorded(master).is_some_and(|(application, wanted)| application.running_parallelism != wanted)
}

/// Returns the application and its desired parallelism, from the watch cache.
fn recorded(master: &JobMaster) -> Option<(Application, u32)> {
    let job = master.host.views.borrow().readable(&JobKey::new(&master.id)).ok()??;
    Some((job.application()?, job.spec.parallelism))
}

async fn note(master: &JobMaster, change: impl Fn(&mut Application) + Send + Sync) {
    master.note(|view| report(view, &master.id, master.epoch, &change)).await;
}
