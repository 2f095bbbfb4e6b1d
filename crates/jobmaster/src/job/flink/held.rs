//! Tells a deployment when the application that it has started early could begin to process at once.

use std::convert::Infallible;

use records::applications::report;
use records::keys::{FlinkLeaderKey, JobKey};
use records::record::{Hold, Job};
use records::{Scope, View};
use tokio::time::sleep;

use crate::engine::flink::{Flink, PERIOD};
use crate::job::owner::Owner;

/// Records that a held job is ready, once its JobManager waits and has its TaskManagers.
pub(super) async fn report_when_ready(owner: &Owner, flink: &Flink, job: &Job) -> Infallible {
    if job.hold() == Some(Hold::Starting) {
        while is_ready(owner, flink).await != Some(true) {
            sleep(PERIOD / 4).await;
        }
        tracing::info!("the application is ready, and waits for the previous job to end");
        let ready = |hold| if hold == Hold::Starting { Hold::Ready } else { hold };
        owner.note(|view| report(view, &owner.id, owner.epoch, |it| it.hold = it.hold.map(ready))).await;
    }
    std::future::pending().await
}

async fn is_ready(owner: &Owner, flink: &Flink) -> Option<bool> {
    let present = flink.cluster.task_managers().await.ok().filter(|present| !present.is_empty())?;
    let (own, leader) = (JobKey::new(&owner.id), FlinkLeaderKey { cluster: owner.id.to_string() });
    let view = View::load(&*owner.host.kv, Scope::default().and_key(&own).and_key(&leader)).await.ok()?;
    let needed = view.readable(&own).ok()??.application()?.needed_task_managers();
    Some(present.len() >= needed && view.readable(&leader).ok()??.awaits_release())
}
