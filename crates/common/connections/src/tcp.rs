//! Sets the socket options of accepted connections and of outgoing peer connections.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Closes a connection about 60 s after its remote host has disappeared.
const KEEP_ALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);
/// Bytes that wait in the kernel for the client's window, on a connection with a short send queue. Bytes in flight do not
/// count, so this does not limit the throughput of a long link.
const MAX_UNSENT_BYTES: u32 = 256 << 10;

/// Enables TCP keep-alive, and disables Nagle's algorithm, which would delay small messages.
pub fn configure_tcp(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEP_ALIVE)
}

/// Makes writes proceed in small steps as the client reads. Otherwise the kernel queues megabytes, and accepts more only once
/// a third of them is sent.
pub(crate) fn shorten_send_queue(stream: &TcpStream) {
    // A kernel without the option only makes a slow client harder to tell from a stalled one.
    let _ = SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
}
