//! Applies partitions, holds (which queue messages until a release) and packet loss to the links of the `turmoil`
//! network simulator. Faults can overlap, so each link counts its active faults, and is restored when the last one
//! ends.

use std::collections::BTreeMap;
use std::time::Duration;

use turmoil::Sim;

use super::fault::Split;

/// One direction of a link: the indexes of the sending and the receiving host.
type Edge = (usize, usize);

/// The state of all links. Hosts are indexed with the replicas first, then the clients.
pub(crate) struct Links {
    hosts: Vec<String>,
    replicas: usize,
    blocked: BTreeMap<Edge, u32>,
    held: BTreeMap<Edge, u32>,
    loss_one_in: Option<u64>,
}

impl Links {
    pub(crate) fn new(hosts: Vec<String>, replicas: usize) -> Self {
        Self { hosts, replicas, blocked: BTreeMap::new(), held: BTreeMap::new(), loss_one_in: None }
    }

    /// Returns the edges that a partition blocks. `leader` is used only by [`Split::Leader`].
    pub(crate) fn edges_cut_by(&self, split: &Split, leader: Option<usize>) -> Vec<Edge> {
        let n = self.replicas;
        // Returns the edges between the replicas that satisfy `in_first` and the others, leaving out `except`.
        let between = |in_first: &dyn Fn(usize) -> bool, except: Option<usize>| {
            let mut edges = Vec::new();
            for a in (0..n).filter(|a| in_first(*a) && Some(*a) != except) {
                for b in (0..n).filter(|b| !in_first(*b) && Some(*b) != except) {
                    edges.extend([(a, b), (b, a)]);
                }
            }
            edges
        };
        // `rotated(n - x, replica)` renumbers the replicas so that replica `x` is number 0.
        let rotated = |by: usize, replica: usize| (replica + by) % n;
        match *split {
            Split::Halves { turn } => between(&|replica| rotated(turn, replica) < n / 2, None),
            Split::Single(isolated) => between(&|replica| replica == isolated, None),
            Split::Leader => {
                let leader = leader.unwrap_or(0);
                // The leader and the next replicas, up to the largest minority.
                between(&|replica| rotated(n - leader, replica) < n / 2, None)
            }
            Split::OneWay(from, offset) => vec![(from, (from + offset) % n)],
            // Two equal groups, which both still reach the bridge.
            Split::Bridge(bridge) => between(&|replica| rotated(n - bridge, replica) <= n / 2, Some(bridge)),
            Split::Ring => ring(n),
            Split::Clients(replica) => {
                (n..self.hosts.len()).flat_map(|client| [(replica, client), (client, replica)]).collect()
            }
        }
    }

    pub(crate) fn peer_edges(&self, replica: usize) -> Vec<Edge> {
        (0..self.replicas).filter(|other| *other != replica).map(|other| (replica, other)).collect()
    }

    pub(crate) fn block(&mut self, sim: &mut Sim<'_>, edges: &[Edge]) {
        for edge in edges {
            *self.blocked.entry(*edge).or_default() += 1;
            self.apply(sim, *edge);
        }
    }

    pub(crate) fn unblock(&mut self, sim: &mut Sim<'_>, edges: &[Edge]) {
        for edge in edges {
            remove_fault(&mut self.blocked, *edge);
            self.apply(sim, *edge);
        }
    }

    /// Adds one hold to each link, which queues its messages in both directions.
    pub(crate) fn hold(&mut self, sim: &mut Sim<'_>, edges: &[Edge]) {
        for edge in edges {
            *self.held.entry(undirected(*edge)).or_default() += 1;
            self.apply(sim, *edge);
        }
    }

    pub(crate) fn release(&mut self, sim: &mut Sim<'_>, edges: &[Edge]) {
        for edge in edges {
            remove_fault(&mut self.held, undirected(*edge));
            self.apply(sim, *edge);
        }
    }

    /// Drops messages between replicas with probability 1/`one_in`, or stops dropping them.
    pub(crate) fn set_loss(&mut self, sim: &mut Sim<'_>, one_in: Option<u64>) {
        self.loss_one_in = one_in;
        for a in 0..self.replicas {
            for b in a + 1..self.replicas {
                self.apply(sim, (a, b));
            }
        }
    }

    pub(crate) fn set_max_latency(&self, sim: &Sim<'_>, (a, b): Edge, max: Duration) {
        sim.set_link_max_message_latency(self.hosts[a].as_str(), self.hosts[b].as_str(), max);
    }

    pub(crate) fn set_latency(&self, sim: &Sim<'_>, (a, b): Edge, latency: Duration) {
        sim.set_link_latency(self.hosts[a].as_str(), self.hosts[b].as_str(), latency);
    }

    /// Sets turmoil's state of a link from the link's active faults. A partition overrides a hold.
    fn apply(&self, sim: &mut Sim<'_>, edge: Edge) {
        let (a, b) = undirected(edge);
        let (from, to) = (self.hosts[a].as_str(), self.hosts[b].as_str());
        let (forward, backward) = (self.blocked.contains_key(&(a, b)), self.blocked.contains_key(&(b, a)));
        let held = self.held.contains_key(&(a, b));
        // turmoil's random repair of a lossy link would also end a partition or a hold, so such links have no loss.
        let loss_one_in = self.loss_one_in.filter(|_| !(forward || backward || held) && b < self.replicas);
        sim.set_link_fail_rate(from, to, loss_one_in.map_or(0.0, |one_in| 1.0 / one_in as f64));
        sim.release(from, to); // Resets the link to healthy.
        if forward {
            sim.partition_oneway(from, to);
        }
        if backward {
            sim.partition_oneway(to, from);
        }
        if held && !forward && !backward {
            sim.hold(from, to);
        }
    }
}

fn undirected((a, b): Edge) -> Edge {
    (a.min(b), a.max(b))
}

fn remove_fault(edges: &mut BTreeMap<Edge, u32>, edge: Edge) {
    let faults = edges.entry(edge).or_default();
    *faults = faults.saturating_sub(1);
    if *faults == 0 {
        edges.remove(&edge);
    }
}

/// Returns the edges to block so that each replica reaches only its nearest neighbours, which form a majority with it.
fn ring(n: usize) -> Vec<Edge> {
    let max_distance = n / 4 + usize::from(n == 3); // 1 for five replicas: one neighbour on each side.
    let mut edges = Vec::new();
    for a in 0..n {
        for b in (0..n).filter(|b| *b != a) {
            let offset = (b + n - a) % n;
            let distance = offset.min(n - offset);
            // In a ring of three, all replicas are neighbours, so cut one link instead.
            let cut = if n == 3 { (a, b) == (0, 2) || (a, b) == (2, 0) } else { distance > max_distance };
            if cut {
                edges.push((a, b));
            }
        }
    }
    edges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(n: usize) -> Links {
        let hosts = (0..n + 2).map(|host| format!("h{host}")).collect(); // `n` replicas and two clients.
        Links::new(hosts, n)
    }

    /// Returns the replicas whose messages reach `replica`, including itself.
    fn reachable(n: usize, edges: &[Edge], replica: usize) -> Vec<usize> {
        (0..n).filter(|other| *other == replica || !edges.contains(&(*other, replica))).collect()
    }

    #[test]
    fn a_leader_is_cut_off_into_the_minority() {
        for n in [3, 5] {
            for leader in 0..n {
                let edges = links(n).edges_cut_by(&Split::Leader, Some(leader));
                assert_eq!(reachable(n, &edges, leader).len(), n / 2);
            }
        }
    }

    #[test]
    fn only_the_bridge_reaches_every_replica() {
        for n in [3, 5] {
            for bridge in 0..n {
                let edges = links(n).edges_cut_by(&Split::Bridge(bridge), None);
                assert_eq!(reachable(n, &edges, bridge).len(), n);
                assert!((0..n).filter(|to| *to != bridge).all(|to| reachable(n, &edges, to).len() < n));
            }
        }
    }

    #[test]
    fn in_a_ring_each_replica_reaches_a_different_majority() {
        let edges = links(5).edges_cut_by(&Split::Ring, None);
        let peers: Vec<Vec<usize>> = (0..5).map(|replica| reachable(5, &edges, replica)).collect();
        assert!(peers.iter().all(|peers| peers.len() == 3));
        let different: std::collections::BTreeSet<_> = peers.iter().collect();
        assert_eq!(different.len(), 5);
    }
}
