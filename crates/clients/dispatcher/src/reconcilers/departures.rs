//! Dates the nodes that have left the cluster, and makes their records expire: see [`records::nodes::departed`].
//!
//! Every dispatcher does this; transaction preconditions make repeated steps harmless. The records are not in the watch
//! cache, so they are read when a registration disappears, and periodically for the departures that this process missed.

use std::collections::BTreeSet;
use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::reconciler::recorded;
use client_runtime::retention::Retention;
use records::keys::NodeKey;
use records::nodes::{DEPARTED_RETENTION, departures_scope, settle_departures};
use records::{Failure, View};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::state::AppState;

/// Its name among the reconcilers.
const NAME: &str = "departures";
/// How often the registrations in the watch cache are compared.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// The longest interval between two reads of the records.
const READ_EVERY: Duration = Duration::from_secs(30);

/// Runs until the future is dropped.
pub(crate) async fn run(app: AppState, views: watch::Receiver<View>) {
    let retention = Retention::new(DEPARTED_RETENTION);
    let (mut known, mut due) = (BTreeSet::new(), Instant::now() + READ_EVERY);
    // Lists the reconciler before its first round.
    app.rounds.of(NAME);
    loop {
        sleep(COMPARE_EVERY).await;
        let view = views.borrow().clone();
        // Without a session this process is partitioned or the cluster is frozen, so it must not write.
        let has_session = app.session.borrow().is_some();
        let (Ok(registered), true) = (view.keys::<NodeKey>(), has_session) else { continue };
        let registered = BTreeSet::from_iter(registered);
        if Instant::now() >= due || !known.is_subset(&registered) {
            let has_more = recorded(&app.rounds, NAME, settle(&app, &retention)).await.unwrap_or(true);
            due = Instant::now() + if has_more { Duration::ZERO } else { READ_EVERY };
        }
        known = registered;
    }
}

/// Commits one transaction, and returns true if more remains.
async fn settle(app: &AppState, retention: &Retention) -> Result<bool, Failure> {
    let scope = departures_scope();
    // A lease is granted only if there is something to write.
    if settle_departures(&app.fresh(scope.clone()).await?, 0, 0)?.is_empty() {
        return Ok(false);
    }
    let (lease, now) = (retention.lease(&*app.kv).await?, now_ms());
    Ok(app.commit_plan(&scope, |view| settle_departures(view, lease, now)).await?.result)
}
