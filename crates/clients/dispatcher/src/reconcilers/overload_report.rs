//! Keeps this dispatcher's registration current on whether it is overloaded, so that every verdict shows it.

use std::time::Duration;

use records::Scope;
use records::keys::NodeKey;
use records::nodes::report_overload;
use tokio::time::sleep;

use crate::state::AppState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the future is dropped. It writes only when the overload begins, changes or ends.
pub(crate) async fn run(app: AppState) {
    let mut may_be_reported = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let work = app.capacity.overload.rejected_work();
        if work.is_none() && !may_be_reported {
            continue;
        }
        let Some(me) = app.session.borrow().as_ref().map(|session| session.me.clone()) else { continue };
        let scope = Scope::default().and_key(&NodeKey::new(&me.node));
        let reported = app.commit_plan(&scope, |view| report_overload(view, &me, work.as_deref())).await;
        may_be_reported = work.is_some() || reported.is_err();
        if let Err(error) = reported {
            tracing::debug!(%error, "failed to record whether this dispatcher is overloaded; retrying");
        }
    }
}
