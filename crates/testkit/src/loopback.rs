//! Loopback addresses of a test's own: a port that a test leaves for a moment is still free when it comes back. On
//! 127.0.0.1 the system may give it away meanwhile, to an outgoing connection or to another test.

use std::net::{Ipv4Addr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// How many addresses a process has before it meets those of the next process id.
const PER_PROCESS: u32 = 512;

/// An address of 127.0.0.0/8 that no other test uses at this time. On it bind port 0, and that port again later.
pub fn own_address() -> Ipv4Addr {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    address_of(std::process::id(), GIVEN.fetch_add(1, Ordering::Relaxed))
}

/// The first of `count` consecutive free ports on 127.0.0.1.
///
/// Clusters of one process get different blocks. Probing alone would not do: a cluster that is starting, or whose
/// member was killed, holds no port.
pub(crate) fn port_block(count: usize) -> u16 {
    /// Below the kernel's ephemeral ports.
    const PORTS: Range<u16> = 12_000..31_000;
    const BLOCK: u16 = 64;
    const BLOCKS: u32 = ((PORTS.end - PORTS.start) / BLOCK) as u32;
    static GIVEN: AtomicU32 = AtomicU32::new(0);

    assert!(count <= BLOCK.into(), "a cluster needs {count} ports; the limit is {BLOCK}");
    let next = || {
        let block = std::process::id().wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
        PORTS.start + block as u16 * BLOCK
    };
    let is_free = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err();
    let mut blocks = std::iter::repeat_with(next).take(BLOCKS as usize);
    blocks.find(|first| (*first..).take(count).all(is_free)).expect("a block of free ports")
}

fn address_of(process: u32, given: u32) -> Ipv4Addr {
    let [_, high, middle, low] =
        process.wrapping_mul(PER_PROCESS).wrapping_add(given % PER_PROCESS).to_be_bytes();
    // 127.0.0.0/16 is left to those who ask for 127.0.0.1.
    Ipv4Addr::new(127, high.max(1), middle, low)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn each_is_another_one_and_none_is_the_usual_one() {
        // Two processes side by side. Other tests of this one take addresses meanwhile: the counter is not used.
        let of = |process| (0..PER_PROCESS).map(move |given| address_of(process, given));
        let addresses: BTreeSet<_> = of(4711).chain(of(4712)).collect();
        assert_eq!(addresses.len(), 2 * PER_PROCESS as usize);
        assert!(addresses.iter().all(|address| address.is_loopback() && address.octets()[1] > 0));
    }

    #[test]
    fn clusters_that_hold_no_port_yet_get_different_blocks() {
        let blocks: Vec<u16> = (0..100).map(|_| port_block(12)).collect();
        let ports: BTreeSet<u16> = blocks.iter().flat_map(|first| *first..first + 12).collect();
        assert_eq!(ports.len(), 100 * 12);
    }

    /// What takes a port on 127.0.0.1 does not take it here.
    #[test]
    fn a_port_that_is_taken_elsewhere_is_free_here() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let here = (own_address(), taken.local_addr().unwrap().port());
        let own = TcpListener::bind(here).unwrap();
        let connection = TcpStream::connect(here).unwrap();
        drop((own, connection));
        TcpListener::bind(here).unwrap();
    }
}
