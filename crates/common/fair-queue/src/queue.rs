//! Implements self-clocked weighted fair queueing. Reads no clock, and performs no I/O.
//!
//! Each request gets a virtual finish time: that of its flow's previous request, plus its cost divided by the flow's
//! weight. Requests are served in that order. A flow that is alone gets all the capacity, and the request of a flow with
//! nothing queued passes the backlogs of all others.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The share of a flow of control traffic, as a multiple of an ordinary flow's. It is finite, so that a flood of control
/// traffic shuts out no other caller.
const CONTROL_WEIGHT: u64 = 16;

/// The requests that share one fair share, usually those of one caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    id: u64,
    weight: u64,
}

impl Flow {
    /// The flow of a caller's ordinary requests.
    pub fn of(caller: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        caller.hash(&mut hasher);
        Self { id: hasher.finish(), weight: 1 }
    }

    /// The flow of a caller's control traffic, which is separate from its ordinary one and has a larger share.
    pub fn control_of(caller: impl Hash) -> Self {
        Self { weight: CONTROL_WEIGHT, ..Self::of(caller) }
    }

    /// Returns the virtual time that serving `cost` takes.
    fn duration(self, cost: u64) -> u64 {
        cost * (CONTROL_WEIGHT / self.weight)
    }
}

/// Identifies a queued request. Tickets are unique, and compare in the order of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    finish: u64,
    arrival: u64,
}

#[derive(Debug)]
struct Queued<T> {
    flow: Flow,
    cost: u64,
    request: T,
}

/// What a flow has queued.
#[derive(Debug, Default)]
struct Backlog {
    last_finish: u64,
    requests: usize,
    cost: u64,
}

/// Requests that wait for service. Their cost has any unit, such as bytes.
#[derive(Debug)]
pub struct FairQueue<T> {
    requests: BTreeMap<Ticket, Queued<T>>,
    /// Only flows with queued requests have an entry.
    backlogs: BTreeMap<Flow, Backlog>,
    /// The finish time of the request that was served last.
    now: u64,
    arrivals: u64,
    total_cost: u64,
    total_weight: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            now: 0,
            arrivals: 0,
            total_cost: 0,
            total_weight: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Queues a request.
    pub fn push(&mut self, flow: Flow, cost: u64, request: T) -> Ticket {
        let backlog = self.backlogs.entry(flow).or_default();
        if backlog.requests == 0 {
            self.total_weight += flow.weight;
        }
        backlog.last_finish = backlog.last_finish.max(self.now) + flow.duration(cost);
        backlog.requests += 1;
        backlog.cost += cost;
        self.total_cost += cost;
        self.arrivals += 1;
        let ticket = Ticket { finish: backlog.last_finish, arrival: self.arrivals };
        self.requests.insert(ticket, Queued { flow, cost, request });
        ticket
    }

    /// Returns the request that is served next.
    pub fn first(&self) -> Option<(Ticket, &T)> {
        self.requests.first_key_value().map(|(ticket, queued)| (*ticket, &queued.request))
    }

    /// Returns the request that is served last. It belongs to the flow with the longest backlog, so a full queue drops it.
    pub fn last(&self) -> Option<(Ticket, &T)> {
        self.requests.last_key_value().map(|(ticket, queued)| (*ticket, &queued.request))
    }

    /// Removes the first request in order to serve it.
    pub fn pop(&mut self) -> Option<(Ticket, T)> {
        let (ticket, queued) = self.requests.pop_first()?;
        self.now = ticket.finish;
        Some((ticket, self.release(ticket, queued)))
    }

    /// Removes a request without serving it. Returns `None` if it is no longer queued.
    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let queued = self.requests.remove(&ticket)?;
        Some(self.release(ticket, queued))
    }

    /// Estimates the cost that would be served before a new request, if no other flow joins. It errs upwards when the
    /// flows have backlogs of different lengths.
    pub fn cost_ahead(&self, flow: Flow, cost: u64) -> u64 {
        let own = self.backlogs.get(&flow).map_or(0, |backlog| backlog.cost);
        let others_weight = self.total_weight - if own > 0 { flow.weight } else { 0 };
        (own + (own + cost) * others_weight / flow.weight).min(self.total_cost)
    }

    /// Returns true if the flow has queued requests.
    pub fn contains(&self, flow: Flow) -> bool {
        self.backlogs.contains_key(&flow)
    }

    /// Returns the number of queued requests.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns true if no request is queued.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    fn release(&mut self, ticket: Ticket, Queued { flow, cost, request }: Queued<T>) -> T {
        self.total_cost -= cost;
        let backlog = self.backlogs.get_mut(&flow).expect("a queued request has a backlog");
        backlog.requests -= 1;
        backlog.cost -= cost;
        // Otherwise a flow would pay for the requests that a full queue drops.
        if backlog.last_finish == ticket.finish {
            backlog.last_finish -= flow.duration(cost);
        }
        if backlog.requests == 0 {
            self.backlogs.remove(&flow);
            self.total_weight -= flow.weight;
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serve(queue: &mut FairQueue<char>, count: usize) -> String {
        (0..count).filter_map(|_| queue.pop()).map(|(_, name)| name).collect()
    }

    fn push(queue: &mut FairQueue<char>, flow: Flow, cost: u64, names: &str) -> Vec<Ticket> {
        names.chars().map(|name| queue.push(flow, cost, name)).collect()
    }

    #[test]
    fn a_flow_is_served_in_order_and_a_new_flow_passes_its_backlog() {
        let mut queue = FairQueue::default();
        push(&mut queue, Flow::of("flood"), 10, "abcdef");
        assert_eq!(serve(&mut queue, 2), "ab");
        push(&mut queue, Flow::of("light"), 10, "XY");
        assert_eq!(serve(&mut queue, 10), "cXdYef");
        assert!(queue.is_empty() && !queue.contains(Flow::of("flood")));
        assert_eq!((queue.total_cost, queue.total_weight), (0, 0));
    }

    #[test]
    fn flows_share_the_cost_and_not_the_number_of_requests() {
        let mut queue = FairQueue::default();
        push(&mut queue, Flow::of("large"), 30, "LL");
        push(&mut queue, Flow::of("small"), 10, "ssssss");
        assert_eq!(serve(&mut queue, 8), "ssLsssLs");
    }

    #[test]
    fn control_traffic_goes_first_but_shuts_out_no_other_flow() {
        let mut queue = FairQueue::default();
        push(&mut queue, Flow::of("node"), 1, "w");
        push(&mut queue, Flow::control_of("node"), 1, &"c".repeat(100));
        assert_eq!(serve(&mut queue, 101).find('w'), Some(CONTROL_WEIGHT as usize - 1));
    }

    #[test]
    fn the_cost_ahead_counts_other_flows_only_up_to_their_share() {
        let mut queue = FairQueue::default();
        push(&mut queue, Flow::of("flood"), 10, &"f".repeat(100));
        assert_eq!(queue.cost_ahead(Flow::of("flood"), 10), 1000);
        assert_eq!(queue.cost_ahead(Flow::of("light"), 10), 10);
        assert_eq!(queue.cost_ahead(Flow::control_of("light"), 10), 0);
        push(&mut queue, Flow::of("light"), 10, "ll");
        assert_eq!(queue.cost_ahead(Flow::of("light"), 10), 20 + 30);
    }

    #[test]
    fn dropping_the_last_request_does_not_delay_the_next_one_of_its_flow() {
        let mut queue = FairQueue::default();
        push(&mut queue, Flow::of("other"), 10, "xyz");
        push(&mut queue, Flow::of("flood"), 10, "a");
        for _ in 0..5 {
            let dropped = queue.push(Flow::of("flood"), 100, '-');
            assert_eq!(queue.last().map(|(ticket, _)| ticket), Some(dropped));
            assert_eq!((queue.remove(dropped), queue.remove(dropped)), (Some('-'), None));
        }
        push(&mut queue, Flow::of("flood"), 10, "b");
        assert_eq!(serve(&mut queue, 5), "xaybz");
    }
}
