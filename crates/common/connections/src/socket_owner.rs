//! Asks the kernel which account owns a TCP socket of this host, with one `sock_diag(7)` request.
//!
//! The request names the socket's addresses, so it is a hash lookup at any load. Reading `/proc/net/tcp` would visit every
//! socket.

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const IPPROTO_TCP: u8 = 6;
const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The same in every network namespace. With it, a socket that is bound to the interface is found too.
const LOOPBACK_INTERFACE: u32 = 1;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// Offsets in a response, which is an `nlmsghdr` and then an `nlmsgerr` or an `inet_diag_msg`.
const TYPE_AT: usize = 4;
const ERRNO_AT: usize = 16;
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;
/// The TCP states of a client that can still read: ESTABLISHED, FIN_WAIT1 and FIN_WAIT2.
const CONNECTED_STATES: [u8; 3] = [1, 4, 5];

/// What the kernel reports of a socket.
struct Found {
    state: u8,
    uid: u32,
    /// 0 once every process has closed the socket. The kernel may then report root as its owner.
    inode: u32,
}

/// Returns the uid that owns the other end of a connection, or `None` if that is closed or on another host.
pub(crate) fn of_client(stream: &TcpStream) -> Option<u32> {
    let found = find(stream.peer_addr().ok()?, stream.local_addr().ok()?).ok()?;
    // After a reset, what the client has sent is still readable, and another account's socket may have its address.
    let is_same_connection = stream.peer_addr().is_ok() && CONNECTED_STATES.contains(&found.state);
    (is_same_connection && found.inode != 0).then_some(found.uid)
}

/// Returns the uid that owns the socket which listens on `address`.
pub(crate) fn of_listener(address: SocketAddr) -> io::Result<u32> {
    let any = match address.ip().to_canonical() {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    Ok(find(address, SocketAddr::new(any, 0))?.uid)
}

fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<Found> {
    // The kernel queues its response before `send` returns, so nothing waits.
    let kind = Type::DGRAM.nonblocking();
    let mut netlink = Socket::new(Domain::from(AF_NETLINK), kind, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    netlink.send(&request(local, remote))?;
    // The kernel cuts off the attributes that follow.
    let mut response = [0; INODE_AT + 4];
    let length = netlink.read(&mut response)?;
    let word = |at: usize| std::array::from_fn(|index| response[at + index]);
    match u16::from_ne_bytes([response[TYPE_AT], response[TYPE_AT + 1]]) {
        NLMSG_ERROR => Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(word(ERRNO_AT)))),
        SOCK_DIAG_BY_FAMILY if length == response.len() => Ok(Found {
            state: response[STATE_AT],
            uid: u32::from_ne_bytes(word(UID_AT)),
            inode: u32::from_ne_bytes(word(INODE_AT)),
        }),
        _ => Err(io::Error::other("unexpected response to a sock_diag request")),
    }
}

/// The kernel files a connection between IPv4-mapped addresses under IPv4, whatever the family of its sockets.
fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.ip().to_canonical().is_ipv4() { AF_INET } else { AF_INET6 };
    let (sequence_and_port, all_states, no_cookie) = ([0; 8], [0xff; 4], [0xff; 8]);
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port,
        &[family, IPPROTO_TCP, 0, 0],
        &all_states,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(remote.ip()),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}
