//! Bootstraps (*forms*) a new cluster while a minority of its replicas is down, and power cuts hit the other replicas.

use std::time::Duration;

use super::fault::Kind;
use super::node::DiskFault;
use super::world::World;

/// By this time the data directories exist, but no replica has proposed to form the cluster yet.
const ARM_POWER_CUTS_AT: Duration = Duration::from_millis(1500);
/// How long a majority may take to form a cluster, including restarts and retries to agree on the initial members.
const FORM_TIMEOUT: Duration = Duration::from_secs(40);

impl World {
    /// Runs until a majority serves, then starts the absent members. Returns false if no cluster was formed.
    pub(super) fn form_with_a_majority(&mut self) -> bool {
        let rng = self.rng.fork("first start");
        let mut order: Vec<usize> = (0..self.nodes.len()).collect();
        rng.shuffle(&mut order);
        let (absent, present) = order.split_at(rng.within(1, order.len() as u64 / 2) as usize);
        for replica in absent {
            // A third of the absent replicas start during the formation, and race with the first majority.
            let downtime = if rng.one_in(3) { rng.millis(1900, 5000) } else { FORM_TIMEOUT * 2 };
            self.crash(*replica, false, downtime); // `false`: no power cut.
        }
        self.step_until(ARM_POWER_CUTS_AT, |_| false);
        // Half of the present replicas lose power within their next 30 writes.
        for replica in present.iter().filter(|_| rng.one_in(2)) {
            self.nodes[*replica].set_disk_fault(DiskFault::PowerOff { after_writes: rng.below(30) });
        }
        if !self.step_until(FORM_TIMEOUT, |world| present.iter().all(|replica| world.is_serving(*replica))) {
            return false;
        }
        present.iter().for_each(|replica| self.nodes[*replica].set_disk_fault(DiskFault::None));
        self.step_until(rng.millis(0, 3000), |_| false); // The majority works alone for a while.
        for replica in absent {
            if self.restart_at.contains_key(replica) {
                self.restart(*replica);
            }
        }
        *self.fault_counts.entry(Kind::LateFounder).or_default() += 1;
        true
    }
}
