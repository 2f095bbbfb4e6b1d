//! Chooses the ports of an application's process within `engine.flink.listen-range`.
//!
//! Flink takes no range for a JobManager's RPC port, so the node gives each process a block of consecutive ports. It
//! takes the blocks in turn, because a process binds its ports only seconds after it has got them.

use std::net::{IpAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::engine::flink::conf::Setting;

const BLOCK: u16 = 4;

/// Each setting of a port, and its place in a block. A JobManager and a TaskManager read different ones.
pub(super) const SETTINGS: [(&str, u16); 10] = [
    ("high-availability.jobmanager.port", 0),
    ("jobmanager.rpc.bind-port", 0),
    ("jobmanager.rpc.port", 0),
    ("taskmanager.rpc.bind-port", 0),
    ("taskmanager.rpc.port", 0),
    ("metrics.internal.query-service.port", 1),
    ("blob.server.port", 2),
    ("taskmanager.data.bind-port", 2),
    ("taskmanager.data.port", 2),
    ("rest.bind-port", 3),
];

/// The value of `engine.flink.listen-range`.
#[derive(Debug)]
pub(crate) struct PortRange {
    first: u16,
    blocks: u16,
    turn: AtomicU32,
}

impl PortRange {
    pub(crate) fn new(ports: RangeInclusive<u16>) -> Self {
        // Random, so that a restarted node rarely repeats the block of a process that is still starting.
        let turn = AtomicU32::new(rand::random::<u16>().into());
        Self { first: *ports.start(), blocks: ports.len() as u16 / BLOCK, turn }
    }

    /// Returns the settings of the next block whose ports are free.
    pub(super) fn assign(&self, address: IpAddr) -> Result<[Setting; SETTINGS.len()], String> {
        // Some versions of Flink bind every address.
        let any: IpAddr = if address.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
        self.next_free(|port| TcpListener::bind((any, port)).is_ok())
            .map(|start| SETTINGS.map(|(key, offset)| (key.to_owned(), (start + offset).to_string())))
            .ok_or_else(|| {
                format!(
                    "all ports of engine.flink.listen-range are in use; widen that range, of which each process takes {BLOCK}"
                )
            })
    }

    fn next_free(&self, is_free: impl Fn(u16) -> bool) -> Option<u16> {
        let blocks =
            (0..self.blocks).map(|_| self.turn.fetch_add(1, Ordering::Relaxed) % u32::from(self.blocks));
        let mut starts = blocks.map(|block| self.first + block as u16 * BLOCK);
        starts.find(|start| (0..BLOCK).all(|offset| is_free(start + offset)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_free_block_is_taken_once_before_any_is_taken_again() {
        let range = PortRange::new(65472..=65535);
        let mut starts: Vec<u16> = (0..15).map(|_| range.next_free(|port| port != 65475).unwrap()).collect();
        starts.sort_unstable();
        assert_eq!(starts, Vec::from_iter((65476..=65532).step_by(4)));
        assert_eq!(range.next_free(|port| port % 4 != 1), None);
    }
}
