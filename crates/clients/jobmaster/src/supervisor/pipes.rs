//! Sends commands and deadlines to the job guards over their control pipes. Each deadline follows the attempt's [`Permit`].

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use job_guard::control::{Boottime, Order};
use job_guard::spec::AttemptDir;
use kv_types::LeaseId;
use parking_lot::Mutex;
use records::JobId;
use records::fencing::Permit;
use records::record::{Fence, Witness};
use rest_types::RunningJob;

use super::handover::HandoverFile;

/// The control pipes of all leased job guards, and the renewals of the node's lease. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct GuardPipes {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Set when this process leaves its guards to its successor.
    is_detached: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The fence of new attempts, which has the lease of the current session.
    fence: Fence,
    renewed_ms: u64,
    guards: Vec<(Arc<Link>, Permit)>,
    /// The attempts that an admin can list and kill, including the kept ones.
    listed: Vec<(Arc<Link>, AttemptName)>,
    /// The fences of attempts that have ended since the last renewal, with the time of that end. Their outcomes may not be
    /// recorded yet, and an eviction would run them again.
    ended: Vec<(Fence, u64)>,
}

/// Identifies an attempt to an admin.
#[derive(Debug, Clone)]
pub(crate) struct AttemptName {
    pub dir: AttemptDir,
    /// Its row in a report, without the times.
    pub row: RunningJob,
}

/// The node's end of one guard.
#[derive(Debug)]
struct Link {
    fd: OwnedFd,
    /// Only a guard that outlives its node's process has one.
    handover: Option<HandoverFile>,
}

impl Link {
    /// Ignores errors: a pipe is full only if its guard is stopped, and that guard still enforces its last deadline.
    fn tell(&self, order: Order) {
        let _ = rustix::io::write(&self.fd, order.line().as_bytes());
    }

    /// Changes the permit. It is saved first, so that a successor never continues from a weaker one than is in force.
    /// Returns `None`, and changes nothing, if that fails.
    fn update<T>(&self, permit: &mut Permit, change: impl FnOnce(&mut Permit) -> T) -> Option<T> {
        let mut next = permit.clone();
        let result = change(&mut next);
        if let Some(file) = self.handover.as_ref().filter(|_| next != *permit)
            && let Err(error) = file.save(&next)
        {
            tracing::error!(%error, "failed to save the deadline of an attempt");
            return None;
        }
        if next.deadline_ms() > permit.deadline_ms() {
            self.tell(Order::Deadline(Boottime::from_ms(next.deadline_ms())));
        }
        *permit = next;
        Some(result)
    }
}

/// How long an attempt may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RightToRun {
    /// As long as the lease is renewed.
    Leased,
    /// Until it is stopped, even without a lease (`on-lost-store: keep`).
    Kept,
}

/// The control pipe of one job guard. Dropping it makes the guard kill the attempt.
#[derive(Debug)]
pub(crate) struct GuardPipe {
    handle: PermitHandle,
}

/// Changes the fence of one attempt.
#[derive(Debug, Clone)]
pub(crate) struct PermitHandle {
    link: Arc<Link>,
    pipes: GuardPipes,
}

impl GuardPipes {
    /// The deadline as of the last acknowledged renewal.
    pub(crate) fn deadline(&self) -> Boottime {
        Boottime::from_ms(self.new_permit().deadline_ms())
    }

    /// Returns the permit of an attempt that starts now. Promises never count for it: they do not show that its epoch
    /// is current.
    pub(crate) fn new_permit(&self) -> Permit {
        let state = self.shared.state.lock();
        Permit::new(state.fence.clone(), state.renewed_ms)
    }

    /// Returns the fence of new attempts, which has no witnesses.
    pub(crate) fn leased_fence(&self) -> Fence {
        self.shared.state.lock().fence.clone()
    }

    /// Begins a session, whose lease was requested at `sent_at`.
    pub(crate) fn begin(&self, fence: Fence, sent_at: Boottime) {
        let mut state = self.shared.state.lock();
        (state.fence, state.renewed_ms) = (fence, sent_at.as_ms());
    }

    /// Moves the deadlines that depend on `lease`.
    pub(crate) fn renewed(&self, lease: LeaseId, sent_at: Boottime) {
        let mut state = self.shared.state.lock();
        if state.fence.lease == lease {
            state.renewed_ms = sent_at.as_ms();
            state.ended.retain(|(_, ended_ms)| *ended_ms >= sent_at.as_ms());
        }
        for (link, permit) in &mut state.guards {
            link.update(permit, |permit| permit.renewed(lease, sent_at.as_ms()));
        }
    }

    /// Moves the deadlines of the attempts for which all witnesses have promised.
    pub(crate) fn promised(&self, sent_at: Boottime, has_promised: impl Fn(&Witness, LeaseId) -> bool) {
        for (link, permit) in &mut self.shared.state.lock().guards {
            link.update(permit, |permit| permit.promised(sent_at.as_ms(), &has_promised));
        }
    }

    /// Returns the distinct fences that need promises.
    pub(crate) fn overdue(&self) -> Vec<Fence> {
        let (state, now_ms) = (self.shared.state.lock(), Boottime::now().as_ms());
        let ended = state.ended.iter().map(|(fence, _)| fence);
        let ended = ended.filter(|fence| now_ms > state.renewed_ms + fence.valid_ms() / 2);
        distinct(state.guards.iter().flat_map(|(_, permit)| permit.overdue(now_ms)).chain(ended))
    }

    /// Makes the fences of an earlier process overdue until the next renewal, because its outcomes may be unrecorded.
    pub(crate) fn inherit(&self, fences: Vec<Fence>) {
        self.shared.state.lock().ended.extend(fences.into_iter().map(|fence| (fence, 0)));
    }

    /// Returns the attempts with their current times. Some may have just ended.
    pub(crate) fn attempts(&self) -> Vec<AttemptName> {
        let (state, now_ms) = (self.shared.state.lock(), Boottime::now().as_ms());
        let with_times = |(link, name): &(Arc<Link>, AttemptName)| {
            let mut name = name.clone();
            if let Some((_, permit)) = state.guards.iter().find(|(other, _)| Arc::ptr_eq(other, link)) {
                name.row.deadline_in_ms = Some(permit.deadline_ms().saturating_sub(now_ms));
                name.row.limit_in_ms = Some(permit.limit_ms().saturating_sub(now_ms));
            }
            name
        };
        state.listed.iter().map(with_times).collect()
    }

    /// Returns, for each attempt that runs on promises, the time for which they can still extend it.
    pub(crate) fn outage_left_ms(&self) -> Vec<u64> {
        let (state, now_ms) = (self.shared.state.lock(), Boottime::now().as_ms());
        let permits = state.guards.iter().map(|(_, permit)| permit);
        permits
            .filter(|permit| permit.deadline_ms() > now_ms && permit.overdue(now_ms).next().is_some())
            .map(|permit| permit.limit_ms().saturating_sub(now_ms))
            .collect()
    }

    /// Orders the guards of a job, and of its TaskManagers, to kill their attempts.
    pub(crate) fn kill(&self, job: &JobId) {
        for (link, _) in self.shared.state.lock().listed.iter().filter(|(_, name)| name.row.job == *job) {
            link.tell(Order::Kill);
        }
    }

    /// Returns the distinct fences of all attempts.
    pub(crate) fn fences(&self) -> Vec<Fence> {
        distinct(self.shared.state.lock().guards.iter().flat_map(|(_, permit)| permit.fences()))
    }

    /// True if the session's lease has not been renewed for half of its time.
    pub(crate) fn is_renewal_overdue(&self) -> bool {
        let state = self.shared.state.lock();
        Boottime::now().as_ms() > state.renewed_ms + state.fence.valid_ms() / 2
    }

    /// From now on, dropping a pipe leaves its attempt running, if the next process can reattach to it.
    pub(crate) fn detach(&self) {
        self.shared.is_detached.store(true, Ordering::SeqCst);
    }

    /// Adds the non-blocking writing end of a guard's pipe. The guard must be started with a deadline read before, or
    /// with none if its attempt is kept. A kept attempt has no permit.
    pub(crate) fn attach(
        &self,
        fd: OwnedFd,
        handover: Option<HandoverFile>,
        permit: Option<Permit>,
    ) -> GuardPipe {
        let link = Arc::new(Link { fd, handover });
        link.tell(Order::Deadline(
            permit.as_ref().map_or(Boottime::NEVER, |it| Boottime::from_ms(it.deadline_ms())),
        ));
        if let Some(mut permit) = permit {
            let mut state = self.shared.state.lock();
            // A renewal may have happened since the caller made the permit.
            link.update(&mut permit, |permit| permit.renewed(state.fence.lease, state.renewed_ms));
            state.guards.push((link.clone(), permit));
        }
        GuardPipe { handle: PermitHandle { link, pipes: self.clone() } }
    }
}

fn distinct<'a>(fences: impl Iterator<Item = &'a Fence>) -> Vec<Fence> {
    let mut all: Vec<Fence> = Vec::new();
    for fence in fences {
        if !all.contains(fence) {
            all.push(fence.clone());
        }
    }
    all
}

impl PermitHandle {
    /// True if the owner key is known to have this fence.
    pub(crate) fn has_only(&self, fence: &Fence) -> bool {
        self.update(|permit, _| permit.fences().eq([fence])).unwrap_or(false)
    }

    /// True if the attempt may outlive its lease.
    pub(crate) fn has_witnesses(&self) -> bool {
        self.update(|permit, _| permit.fences().any(|fence| !fence.witnesses.is_empty())).unwrap_or(false)
    }

    /// Returns true if `fence`, which has the lease of the current session, may be written: see [`Permit::propose`].
    pub(crate) fn propose(&self, fence: &Fence) -> bool {
        self.update(|permit, renewed_ms| permit.propose(fence, renewed_ms)).unwrap_or(false)
    }

    /// Notes that the proposed fence has been written.
    pub(crate) fn confirm(&self, fence: &Fence) {
        self.update(|permit, _| permit.confirm(fence));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Permit, u64) -> T) -> Option<T> {
        let mut state = self.pipes.shared.state.lock();
        let renewed_ms = state.renewed_ms;
        let (link, permit) = state.guards.iter_mut().find(|(link, _)| Arc::ptr_eq(link, &self.link))?;
        link.update(permit, |permit| change(permit, renewed_ms))
    }
}

impl GuardPipe {
    /// Sends a command, without blocking.
    pub(crate) fn tell(&self, order: Order) {
        self.handle.link.tell(order);
    }

    /// Adds the attempt to [`GuardPipes::attempts`].
    pub(crate) fn list(&self, name: AttemptName) {
        self.handle.pipes.shared.state.lock().listed.push((self.handle.link.clone(), name));
    }

    pub(crate) fn permit(&self) -> PermitHandle {
        self.handle.clone()
    }

    pub(crate) fn is_reattachable(&self) -> bool {
        self.handle.link.handover.is_some()
    }
}

impl Drop for GuardPipe {
    fn drop(&mut self) {
        let PermitHandle { link, pipes } = &self.handle;
        if self.is_reattachable() && !pipes.shared.is_detached.load(Ordering::SeqCst) {
            link.tell(Order::Kill);
        }
        let State { guards, listed, ended, .. } = &mut *pipes.shared.state.lock();
        listed.retain(|(other, _)| !Arc::ptr_eq(other, link));
        let now_ms = Boottime::now().as_ms();
        for (_, permit) in guards.extract_if(.., |(other, _)| Arc::ptr_eq(other, link)) {
            for fence in permit.fences().filter(|fence| !fence.witnesses.is_empty()) {
                ended.retain(|(other, _)| other != fence);
                ended.push((fence.clone(), now_ms));
            }
        }
    }
}
