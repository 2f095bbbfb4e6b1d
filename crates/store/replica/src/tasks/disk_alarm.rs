//! Raises an alarm that rejects puts before a disk fills up, because deletes also need space in the log.
//!
//! The alarm is part of the replicated state, so all replicas enforce it. The replica that is short of space raises
//! and clears it. If that member was removed, or predates a restore, the leader clears it.
//!
//! Each measurement also sets a budget for this replica's own writes, so that a burst cannot fill the disk before the
//! next one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use consensus::{DiskSpace, RaftStatus};
use kv_types::{Alarm, AlarmKind, Command};
use tokio::time::Instant;

use crate::context::Context;
use crate::context::space::DiskBudget;

/// Longest interval between two measurements of the free disk space.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks whether the log has grown enough to need an earlier measurement.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Between two measurements, the log may use at most 1/N of the spare disk space.
const SPARE_DIVISOR: u64 = 8;
/// The log cannot grow by this much between two measurements, so a larger budget needs no checks in between.
const MAX_GROWTH_BYTES: u64 = 4 << 30;
/// The alarm is cleared without a margin once the space has been sufficient for this long.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Timeout of a proposal that raises or clears the alarm.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Measures the disk and updates the write budget and the alarm, until shutdown.
pub(crate) async fn run(context: Arc<Context>) {
    let mut short_at = Instant::now();
    loop {
        let logged = context.consensus.log_bytes();
        let measured = context.consensus.disk_room().await;
        *context.space.measured.lock() = measured;
        let Some(space) = measured else {
            // Writes go on without a measurement: some file systems never report their free space.
            context.space.set_disk_budget(DiskBudget::UntilLogBytes(u64::MAX));
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let spare = space.free.checked_sub(space.needed).map(|spare| spare / SPARE_DIVISOR);
        // Reject writes only after the attempt to raise the alarm, so that a rejected client finds the alarm listed.
        let budget = spare.map(|spare| DiskBudget::UntilLogBytes(logged.saturating_add(spare)));
        context.space.set_disk_budget(budget.unwrap_or(DiskBudget::Pending));
        let alarm = Alarm { member: context.headers.member_id, kind: AlarmKind::DiskFull };
        let raised = context.core.read().alarms().contains(&alarm);
        if spare.is_none() {
            short_at = Instant::now();
        }
        if let Some(raised) = change(space, raised, short_at.elapsed()) {
            set(&context, alarm, raised, space).await;
        }
        context.space.set_disk_budget(budget.unwrap_or(DiskBudget::Exhausted));
        clear_orphans(&context).await;
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            () = context.space.measure_disk.notified() => {}
            () = until_next_poll(&context, logged, spare.unwrap_or(0)) => {}
        }
    }
}

/// Returns after the poll interval, or earlier once the log has grown by more than `spare` bytes since `before`.
async fn until_next_poll(context: &Context, before: u64, spare: u64) {
    if spare > MAX_GROWTH_BYTES {
        return tokio::time::sleep(POLL_INTERVAL).await;
    }
    for _ in 0..POLL_INTERVAL.as_millis() / GROWTH_CHECK_INTERVAL.as_millis() {
        tokio::time::sleep(GROWTH_CHECK_INTERVAL).await;
        if context.consensus.log_bytes() - before > spare {
            return;
        }
    }
}

/// Returns the alarm's new state, if it should change. Clearing needs a margin of 10%, so that the alarm does not flap,
/// or else time: an emptied store cannot free any more.
fn change(DiskSpace { free, needed }: DiskSpace, raised: bool, sufficient_for: Duration) -> Option<bool> {
    match raised {
        false if free < needed => Some(true),
        true if free > needed + needed / 10 || sufficient_for >= SETTLE_TIME => Some(false),
        _ => None,
    }
}

async fn set(context: &Context, alarm: Alarm, raised: bool, space: DiskSpace) {
    let command = Command::SetAlarm { alarm, raised };
    let DiskSpace { free, needed } = space;
    match context.consensus.propose(None, &command, PROPOSE_TIMEOUT).await {
        Ok(_) if raised => {
            tracing::warn!(free, needed, "disk space is low; raised the NOSPACE alarm and rejecting puts");
        }
        Ok(_) => tracing::info!(free, needed, "disk space is sufficient again; cleared the NOSPACE alarm"),
        Err(error) => tracing::debug!(%error, "failed to update the NOSPACE alarm; retrying"),
    }
}

async fn clear_orphans(context: &Context) {
    let status = context.status.borrow().clone();
    let orphans = orphans(context.core.read().alarms(), &status);
    for alarm in orphans {
        match context
            .consensus
            .propose(None, &Command::SetAlarm { alarm, raised: false }, PROPOSE_TIMEOUT)
            .await
        {
            Ok(_) => tracing::info!(member = alarm.member, "cleared the NOSPACE alarm of a removed member"),
            Err(error) => {
                tracing::debug!(%error, "failed to clear the NOSPACE alarm of a removed member; retrying")
            }
        }
    }
}

/// On the leader, returns the disk alarms of former members, which can no longer clear them.
fn orphans(alarms: &BTreeSet<Alarm>, status: &RaftStatus) -> Vec<Alarm> {
    let is_orphan =
        |alarm: &&Alarm| alarm.kind == AlarmKind::DiskFull && status.member(alarm.member).is_none();
    if status.is_leader() { alarms.iter().filter(is_orphan).copied().collect() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use consensus::{Member, MemberStatus};

    use super::*;

    #[test]
    fn it_is_lifted_when_there_is_clearly_room_again() {
        let space = |free| DiskSpace { free, needed: 100 };
        assert_eq!(
            [99, 100, 110].map(|free| change(space(free), false, Duration::ZERO)),
            [Some(true), None, None]
        );
        assert_eq!(
            [99, 110, 111].map(|free| change(space(free), true, Duration::ZERO)),
            [None, None, Some(false)]
        );
        assert_eq!(change(space(100), true, SETTLE_TIME), Some(false));
    }

    #[test]
    fn the_leader_lifts_what_a_member_that_is_gone_has_left() {
        let member = |id| MemberStatus {
            id,
            member: Member { name: id.to_string(), ..Member::default() },
            voter: true,
        };
        let mut status = RaftStatus { member_id: 1, leader: Some(1), ..RaftStatus::default() };
        status.members = vec![member(1), member(2)];
        let alarm = |member, kind| Alarm { member, kind };
        let gone = alarm(3, AlarmKind::DiskFull);
        let alarms = [alarm(2, AlarmKind::DiskFull), gone, alarm(3, AlarmKind::NoSpace)].into();
        assert_eq!(orphans(&alarms, &status), [gone], "an operator's alarm is an operator's");
        status.leader = Some(2);
        assert_eq!(orphans(&alarms, &status), []);
    }
}
