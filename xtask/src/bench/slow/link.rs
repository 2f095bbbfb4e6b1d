//! Adds latency to a replica's Raft port with a proxy, because not every kernel has netem (`tc`'s network emulator).

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::Context as _;

/// A TCP proxy that adds a round-trip time to one peer port. Once it is dropped, it refuses connections, as the port of a
/// dead process does.
pub(crate) struct SlowLink {
    pub address: String,
    is_closed: Arc<AtomicBool>,
}

impl SlowLink {
    pub(crate) fn open(target: &str, round_trip: Duration) -> anyhow::Result<Self> {
        // Use the target's port on another loopback address. A free port of 127.0.0.1 may be meant for a server that starts later.
        let address = target.replace("127.0.0.1", "127.0.0.2");
        let listener = TcpListener::bind(&address).with_context(|| format!("listening on {address}"))?;
        let link = Self { address, is_closed: Arc::default() };
        let (target, is_closed) = (target.to_owned(), Arc::clone(&link.is_closed));
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_closed.load(Ordering::SeqCst)).flatten() {
                // A failure closes the client's connection.
                let _ = TcpStream::connect(&target).and_then(|server| {
                    forward(client.try_clone()?, server.try_clone()?, round_trip)?;
                    forward(server, client, round_trip)
                });
            }
        });
        Ok(link)
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(&self.address); // Wakes the thread that accepts.
    }
}

/// Copies one direction of a connection, half a round trip late.
///
/// The kernel accepts or refuses a connection to the proxy without delay, so this function simulates both delays. The
/// first bytes wait an extra round trip, as for a handshake. The end of the stream waits an extra round trip too, as for
/// the rejection of the next connection.
fn forward(mut from: TcpStream, mut to: TcpStream, round_trip: Duration) -> std::io::Result<()> {
    to.set_nodelay(true)?;
    let connected_at = Instant::now() + round_trip;
    let (sender, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = [0; 16 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let deliver_at = Instant::now().max(connected_at) + round_trip / 2;
            if sender.send((deliver_at, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
        sleep(round_trip * 3 / 2); // Delays the drop of `sender`, which ends the stream.
    });
    thread::spawn(move || {
        let _ = chunks.iter().try_for_each(|(deliver_at, chunk)| {
            sleep(deliver_at.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
