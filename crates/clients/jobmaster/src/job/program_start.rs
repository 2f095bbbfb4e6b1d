//! Follows an attempt whose job guard has not started the program yet, because it waits for the processes of earlier attempts
//! to exit.

use std::time::Duration;

use client_runtime::now_ms;
use job_guard::spec::AttemptDir;
use records::jobs::say_waiting_at;
use records::record::WaitReason;
use tokio::time::sleep;

use crate::config::limits::ALIVE_AFTER;
use crate::job::owner::Owner;

const START_POLL: Duration = Duration::from_millis(100);

/// Returns after [`ALIVE_AFTER`]. If the program has not started by then, that time counts from its start.
pub(super) async fn until_alive(dir: &AttemptDir) {
    sleep(ALIVE_AFTER).await;
    if dir.has_started() {
        return;
    }
    while !dir.has_started() {
        sleep(START_POLL).await;
    }
    sleep(ALIVE_AFTER).await;
}

/// Shows what the guard waits for as the job's wait reason. A usual start writes nothing.
pub(super) async fn explain_wait(owner: &Owner, dir: &AttemptDir) -> ! {
    let mut shown = None;
    loop {
        sleep(ALIVE_AFTER).await;
        let (has_started, reason) = (dir.has_started(), wait_reason(owner, dir));
        if reason != shown {
            let stored = reason.clone().map(WaitReason::other);
            owner.note(|view| say_waiting_at(view, &owner.id, owner.epoch, stored.as_ref(), now_ms())).await;
            shown = reason;
        }
        if has_started {
            std::future::pending::<!>().await;
        }
    }
}

/// Says why an attempt has ended through no fault of its program.
pub(super) fn why_lost(owner: &Owner, dir: &AttemptDir) -> String {
    wait_reason(owner, dir).unwrap_or_else(|| {
        format!("node {} lost its lease, or the job guard was killed", owner.node.options.name)
    })
}

fn wait_reason(owner: &Owner, dir: &AttemptDir) -> Option<String> {
    Some(format!("on node {}, {}", owner.node.options.name, dir.wait_reason()?))
}
