//! Gives each test loopback addresses and ports of its own.
//!
//! On 127.0.0.1 the kernel gives a released port to the next listener, which may be another test's. A client that
//! outlives its server, such as a dispatcher that retries a dead node, then reaches that test: it takes the response of
//! a scripted server, or writes to a foreign store. So a test listens on [`own_port`], unless its server's TLS rejects
//! other tests' clients.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// The number of addresses in the block of a process.
const PER_PROCESS: u32 = 2048;
/// The blocks of 127.0.0.0/8, without those of 127.0.0.0/16 and the one with the broadcast address.
const BLOCKS: Range<u32> = (1 << 16) / PER_PROCESS..(1 << 24) / PER_PROCESS - 1;

/// An address of 127.0.0.0/8 that no other test uses at this time. On it bind port 0, and that port again later.
pub fn own_address() -> Ipv4Addr {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    static BLOCK: LazyLock<(u32, UnixDatagram)> = LazyLock::new(|| reserve_block(std::process::id()));
    address_of(BLOCK.0, GIVEN.fetch_add(1, Ordering::Relaxed))
}

/// Reserves a block of addresses until the socket is closed. The process id only spreads the choices: with a process for
/// each test, two ids would often select the same block. Abstract sockets belong to the network namespace, as addresses do.
fn reserve_block(process: u32) -> (u32, UnixDatagram) {
    let reserve = |block| {
        let name = unix::SocketAddr::from_abstract_name(format!("metastore-test-addresses-{block}")).ok()?;
        Some((block, UnixDatagram::bind_addr(&name).ok()?))
    };
    let mut blocks = BLOCKS.cycle().skip(process as usize % BLOCKS.len()).take(BLOCKS.len());
    blocks.find_map(reserve).expect("a free block of loopback addresses")
}

/// Port 0 of a new [`own_address`], to listen on. Only the clients that the test sends there reach it.
pub fn own_port() -> SocketAddr {
    (own_address(), 0).into()
}

/// An address at which nothing listens, unless the calling test binds it.
pub fn closed_port() -> SocketAddr {
    closed_ports(1)[0]
}

/// Several different [`closed_port`]s on one address.
pub fn closed_ports(count: usize) -> Vec<SocketAddr> {
    closed_ports_of(own_address(), count)
}

/// A child that another thread forks keeps these sockets open until its exec. They never listen, and they allow reuse, so
/// such a copy neither accepts a connection nor keeps a server from binding the port.
fn closed_ports_of(address: Ipv4Addr, count: usize) -> Vec<SocketAddr> {
    let bind = |_| -> io::Result<TcpSocket> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((address, 0).into())?;
        Ok(socket)
    };
    let release = |socket: TcpSocket| socket.set_reuseaddr(true).and_then(|()| socket.local_addr());
    let sockets: io::Result<Vec<_>> = (0..count).map(bind).collect();
    sockets.and_then(|sockets| sockets.into_iter().map(release).collect()).expect("free ports")
}

/// Consecutive ports on 127.0.0.1 that no other test gets until this is dropped, not even one in another process.
///
/// Probing alone would not do: a cluster that is starting, or whose member was killed, holds no port.
pub struct PortBlock {
    /// The lowest of the ports.
    pub first: u16,
    /// Holds the port after the last one.
    _reservation: TcpListener,
}

impl PortBlock {
    /// Below the kernel's ephemeral ports, and below those that `local-cluster.sh` chooses by itself.
    const PORTS: Range<u16> = 5_600..12_000;
    const SIZE: u16 = 64;
    pub(crate) const MAX_PORTS: usize = Self::SIZE as usize - 1;
    const COUNT: u32 = ((Self::PORTS.end - Self::PORTS.start) / Self::SIZE) as u32;

    /// Reserves `count` free ports.
    pub fn reserve(count: usize) -> Self {
        static GIVEN: AtomicU32 = AtomicU32::new(0);
        let limit = Self::SIZE - 1;
        assert!(count <= limit.into(), "a cluster needs {count} ports; the limit is {limit}");
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        // A probe must not listen: a child that another thread forks would hold the port until its exec.
        let is_free = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err();
        let try_next = |_| {
            let block = std::process::id().wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % Self::COUNT;
            let first = Self::PORTS.start + block as u16 * Self::SIZE;
            let reservation = bind(first + limit)?;
            (first..).take(count).all(is_free).then_some(Self { first, _reservation: reservation })
        };
        (0..Self::COUNT).find_map(try_next).expect("a block of free ports")
    }
}

fn address_of(block: u32, given: u32) -> Ipv4Addr {
    let [_, high, middle, low] = (block * PER_PROCESS + given % PER_PROCESS).to_be_bytes();
    Ipv4Addr::new(127, high, middle, low)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_is_another_one_and_none_is_the_usual_one() {
        // Two processes whose ids select the same block.
        let (first, second) = (reserve_block(0), reserve_block(0));
        let of = |block| (0..PER_PROCESS).map(move |given| address_of(block, given));
        let addresses: BTreeSet<_> = of(first.0).chain(of(second.0)).collect();
        assert_eq!(addresses.len(), 2 * PER_PROCESS as usize);
        assert!(addresses.iter().all(|address| address.is_loopback() && address.octets()[1] > 0));
    }

    #[test]
    fn clusters_that_hold_no_port_yet_get_different_blocks() {
        let held = PortBlock::reserve(12);
        // More than there are, so the search comes back to the one that is held.
        for _ in 0..2 * PortBlock::COUNT {
            assert!(PortBlock::reserve(12).first.abs_diff(held.first) >= PortBlock::SIZE);
        }
    }

    #[test]
    fn a_closed_port_is_free_while_other_threads_start_processes() {
        // The forks would also hold the listeners of the other tests.
        let name = "loopback::tests::a_closed_port_is_free_while_other_threads_start_processes";
        if !crate::in_own_process(name, &[]) {
            return;
        }
        let start_processes = || {
            for _ in 0..100 {
                std::process::Command::new("true").status().unwrap();
            }
        };
        let threads = [(); 4].map(|()| std::thread::spawn(start_processes));
        let address = own_address();
        while !threads.iter().all(|thread| thread.is_finished()) {
            for port in closed_ports_of(address, 20) {
                TcpListener::bind(port).unwrap();
            }
        }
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
