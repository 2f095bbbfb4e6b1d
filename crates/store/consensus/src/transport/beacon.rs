//! Sends beacons, which tell followers that the leader's process runs and is reachable.
//!
//! A follower opens a [`Purpose::Beacons`](super::message::Purpose::Beacons) connection to its leader, and receives one
//! byte every [`BEACON_INTERVAL`]. Raft's heartbeats wait for the runtime, which a large request can occupy for a long
//! time. Beacons come from a thread that does nothing else, so they stop only if the process or its network does.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWrite, WriteHalf};

use super::link::Stream;
use crate::seams::workers::Workers;

/// Interval between two beacons. It is part of the protocol: followers derive their timeouts from it.
pub(crate) const BEACON_INTERVAL: Duration = Duration::from_millis(100);

type Subscriber = Mutex<WriteHalf<Stream>>;

/// Sends beacons on all connections that ask for them. Its thread runs only while there is one.
pub(crate) struct Beacons {
    workers: Arc<dyn Workers>,
    subscribers: Arc<Mutex<Vec<Weak<Subscriber>>>>,
}

impl Beacons {
    pub(crate) fn new(workers: Arc<dyn Workers>) -> Self {
        Self { workers, subscribers: Arc::default() }
    }

    /// Sends beacons on `stream` until the peer closes it.
    pub(crate) async fn serve(&self, stream: Stream) -> io::Result<()> {
        let (mut reader, writer) = tokio::io::split(stream);
        let subscriber = Arc::new(Mutex::new(writer));
        self.subscribe(&subscriber)?;
        // The peer sends nothing, so this returns when the connection ends.
        reader.read(&mut [0]).await.map(drop)
    }

    fn subscribe(&self, subscriber: &Arc<Subscriber>) -> io::Result<()> {
        let mut subscribers = self.subscribers.lock();
        // Only the thread removes subscribers, and it ends when it has removed the last one.
        if subscribers.is_empty() {
            let all = self.subscribers.clone();
            let send_all = move || {
                let mut all = all.lock();
                all.retain(|subscriber| subscriber.upgrade().inspect(|open| send(open)).is_some());
                !all.is_empty()
            };
            self.workers.periodic("beacon", BEACON_INTERVAL, Box::new(send_all))?;
        }
        subscribers.push(Arc::downgrade(subscriber));
        Ok(())
    }
}

/// Writes one beacon without waiting, which needs no help from the runtime. A full connection misses it, and the
/// reader notices a broken one.
fn send(subscriber: &Subscriber) {
    let (mut writer, mut context) = (subscriber.lock(), Context::from_waker(Waker::noop()));
    let _ = Pin::new(&mut *writer).poll_write(&mut context, &[0]);
    let _ = Pin::new(&mut *writer).poll_flush(&mut context);
}
