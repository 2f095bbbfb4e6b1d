//! Limits how many requests run at once, and makes the others wait fairly and for a bounded time.
//!
//! A caller who is alone may hold all permits. If it holds them for long, as slow uploads do, the others borrow spare
//! ones. A request is rejected on arrival only if there is evidence that it would wait too long: the known duration of
//! its work, or waiters that were lost. A burst or a short stall gives no such evidence, and merely waits.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::congestion::Congestion;
use crate::queue::{FairQueue, Flow, Ticket};

/// Maximum number of waiting requests. Beyond it, the caller with the longest backlog loses its newest one.
const MAX_WAITERS: usize = 1024;

/// How long a request may wait for a permit.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    max: Duration,
    work: Duration,
}

impl Wait {
    /// A wait of at most `max`, among requests whose duration is unknown.
    pub const fn at_most(max: Duration) -> Self {
        Self { max, work: Duration::ZERO }
    }

    /// The wait of a request that must finish within `timeout`, among requests that each take about `work`.
    pub fn to_finish_in(timeout: Duration, work: Duration) -> Self {
        Self { max: timeout.saturating_sub(work + work / 2), work }
    }
}

/// The error of a request that got no permit in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overloaded;

/// A pool of permits. Clones share it.
#[derive(Debug, Clone)]
pub struct Gate(Arc<Mutex<State>>);

/// The right to run one request. Move it into work that continues after its caller has left.
#[derive(Debug)]
pub struct Permit {
    gate: Gate,
    flow: Flow,
}

#[derive(Debug)]
struct State {
    permits: usize,
    spare: usize,
    held: usize,
    /// Only flows that hold a permit or wait for one have an entry.
    flows: BTreeMap<Flow, Usage>,
    queue: FairQueue<Waiter>,
    /// `None` while no request waits.
    congestion: Option<Congestion>,
}

#[derive(Debug, Default)]
struct Usage {
    held: usize,
    waiting: BTreeSet<Ticket>,
}

#[derive(Debug)]
struct Waiter {
    flow: Flow,
    /// Dropping it rejects the request.
    grant: oneshot::Sender<()>,
}

/// A request in the queue. Dropping it removes the request, or releases a permit that it has not taken.
struct Waiting<'a> {
    gate: &'a Gate,
    flow: Flow,
    ticket: Ticket,
    granted: oneshot::Receiver<()>,
    /// `None` once the request needs no permit, so that its removal is no sign of congestion.
    since: Option<Instant>,
}

impl Gate {
    /// Creates a pool. Only callers with less than an equal share of the `permits` get `spare` ones.
    pub fn new(permits: usize, spare: usize) -> Self {
        let (flows, queue) = (BTreeMap::new(), FairQueue::default());
        Self(Arc::new(Mutex::new(State { permits, spare, held: 0, flows, queue, congestion: None })))
    }

    /// Waits for a permit. Dropping the future leaves the queue.
    pub async fn acquire(&self, flow: Flow, wait: Wait) -> Result<Permit, Overloaded> {
        self.acquire_unless(flow, wait, pending()).await?.ok_or(Overloaded)
    }

    /// Like [`Self::acquire`], but returns `None` if `served` completes first: another request has taken over the work.
    pub async fn acquire_unless(
        &self,
        flow: Flow,
        wait: Wait,
        served: impl Future<Output = ()>,
    ) -> Result<Option<Permit>, Overloaded> {
        let permit = || Some(Permit { gate: self.clone(), flow });
        let mut waiting = {
            let mut state = self.0.lock();
            if state.try_take(flow) {
                return Ok(permit());
            }
            let now = Instant::now();
            let (ticket, granted) = state.enqueue(flow, wait, now)?;
            Waiting { gate: self, flow, ticket, granted, since: Some(now) }
        };
        tokio::select! {
            biased;
            () = served => {
                waiting.since = None;
                Ok(None)
            }
            granted = &mut waiting.granted => granted.map(|()| permit()).map_err(|_| Overloaded),
            () = sleep(wait.max) => Err(Overloaded),
        }
    }
}

impl State {
    fn try_take(&mut self, flow: Flow) -> bool {
        // No request waits while a permit is free, so only a borrower passes the queue.
        let is_free = self.held < self.permits || self.may_borrow(flow);
        if is_free {
            self.take(flow);
        }
        is_free
    }

    /// A flow borrows only while it holds fewer permits than are spare, which leaves some for the next flow.
    fn may_borrow(&self, flow: Flow) -> bool {
        let (held, flows) = match self.flows.get(&flow) {
            Some(usage) => (usage.held, self.flows.len()),
            None => (0, self.flows.len() + 1),
        };
        self.held + held < self.permits + self.spare && held < self.permits / flows
    }

    fn take(&mut self, flow: Flow) {
        self.held += 1;
        self.flows.entry(flow).or_default().held += 1;
    }

    fn enqueue(
        &mut self,
        flow: Flow,
        wait: Wait,
        now: Instant,
    ) -> Result<(Ticket, oneshot::Receiver<()>), Overloaded> {
        let ahead = self.queue.cost_ahead(flow, 1) as u32;
        let is_too_late = wait.work * ahead / self.permits.max(1) as u32 > wait.max;
        if is_too_late || self.congestion.as_ref().is_some_and(|it| it.would_lose(ahead, now)) {
            return Err(Overloaded);
        }
        self.congestion.get_or_insert_with(|| Congestion::new(now));
        let (grant, granted) = oneshot::channel();
        let ticket = self.queue.push(flow, 1, Waiter { flow, grant });
        self.flows.entry(flow).or_default().waiting.insert(ticket);
        if self.queue.len() > MAX_WAITERS
            && let Some((last, _)) = self.queue.last()
        {
            self.remove(last);
        }
        Ok((ticket, granted))
    }

    fn release(&mut self, flow: Flow) {
        self.held -= 1;
        self.update(flow, |usage| usage.held -= 1);
        while let Some((ticket, waiter)) = self.pop() {
            self.take(waiter.flow);
            if let Some(congestion) = &mut self.congestion {
                congestion.served(Instant::now());
            }
            self.left_queue(ticket, waiter.flow);
            // The receiver outlives its entry in the queue.
            let _ = waiter.grant.send(());
        }
    }

    /// Removes the next waiter for which there is a permit.
    fn pop(&mut self) -> Option<(Ticket, Waiter)> {
        if self.held < self.permits {
            return self.queue.pop();
        }
        // With more flows than permits none may borrow, which bounds the search.
        if self.queue.is_empty() || self.flows.len() > self.permits {
            return None;
        }
        let firsts = self.flows.iter().filter_map(|(flow, usage)| Some((*usage.waiting.first()?, *flow)));
        let (ticket, _) = firsts.filter(|(_, flow)| self.may_borrow(*flow)).min()?;
        Some((ticket, self.queue.remove(ticket)?))
    }

    /// Removes a waiter without a permit. Returns false if it is no longer queued.
    fn remove(&mut self, ticket: Ticket) -> bool {
        let Some(waiter) = self.queue.remove(ticket) else { return false };
        self.left_queue(ticket, waiter.flow);
        true
    }

    fn left_queue(&mut self, ticket: Ticket, flow: Flow) {
        self.update(flow, |usage| _ = usage.waiting.remove(&ticket));
        if self.queue.is_empty() {
            self.congestion = None;
        }
    }

    fn update(&mut self, flow: Flow, change: impl FnOnce(&mut Usage)) {
        let usage = self.flows.entry(flow).or_default();
        change(usage);
        if usage.held == 0 && usage.waiting.is_empty() {
            self.flows.remove(&flow);
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.0.lock();
        if state.remove(self.ticket) {
            if let Some((congestion, since)) = state.congestion.as_mut().zip(self.since) {
                congestion.lost(since.elapsed());
            }
        } else if self.granted.try_recv().is_ok() {
            state.release(self.flow);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.0.lock().release(self.flow);
    }
}

#[cfg(test)]
mod tests;
