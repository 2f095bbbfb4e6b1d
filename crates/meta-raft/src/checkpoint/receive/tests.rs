//! Tests that the receiver of a checkpoint keeps an interrupted transfer so that it can resume, and when it deletes the
//! partial file. `SILENCE` is the timeout for a peer that sends nothing.

use std::path::Path;

use meta_store::{Disk, Generation, MemDisk, Position};

use super::*;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::transfer::{RESUME_WINDOW, Start};
use crate::seams::net::BoxFuture;
use crate::seams::workers::{Priority, Workers};
use crate::state::State;
use crate::transport::frame::{self, Outgoing};
use crate::types::StoredMembership;

const DIR: &str = "/checkpoints";

/// Runs everything on the test's thread, so that virtual time does not advance during disk work.
struct Inline;

impl Workers for Inline {
    fn dedicated(&self, _: &str, _: Priority, work: BoxFuture<'static, ()>) -> io::Result<()> {
        tokio::spawn(work);
        Ok(())
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

/// Returns the sender's first message, which announces a checkpoint of three records at `index`.
fn offer(index: u64) -> Offer {
    let generation = Generation {
        name: String::new(),
        number: 1,
        position: Position { term: 1, index },
        records: 3,
        bytes: 3,
        checksum: 0,
        blocks: 1,
        extra: Vec::new(),
    };

    Offer {
        start: Start::new(None, &generation),
        fingerprint: Some(Fingerprint::of(&generation)),
        is_incremental: false,
    }
}

struct Fixture {
    disk: MemDisk,
    receiver: Receiver,
}

impl Fixture {
    fn new() -> Self {
        let disk = MemDisk::new();
        let storage = Storage::on(Arc::new(disk.clone()));
        let state = Arc::new(State::new(meta_core::Core::new(), StoredMembership::default()));
        let checkpoints = Arc::new(Checkpoints::new(Arc::new(Inline), storage, state, None, None));
        Self { disk, receiver: Receiver { checkpoints, silence: 6 * SILENCE } }
    }

    /// Offers a checkpoint of three records, sends one record for each key, and closes the connection. Returns how
    /// many records the receiver asked to skip.
    async fn interrupt(&self, index: u64, keys: &[u8]) -> u64 {
        let offer = offer(index);
        let (mut sent, mut responses) = (Vec::new(), Vec::new());
        for key in keys {
            // One record: the key length (1) and the value length (0) as 32-bit numbers, then the key.
            let block = vec![1, 0, 0, 0, 0, 0, 0, 0, *key];
            frame::write(&mut sent, &Outgoing::new(&SenderMessage::Records, vec![block.into()]).unwrap())
                .await
                .unwrap();
        }
        let mut sent = sent.as_slice();
        assert!(
            self.receiver.receive(&mut sent, &mut responses, offer, std::future::pending()).await.is_err()
        );
        match read_frame(&mut responses.as_slice(), SILENCE).await.unwrap().head().unwrap() {
            ReceiverMessage::Resume(records) => records,
            other => panic!("{other:?}"),
        }
    }

    fn files(&self) -> usize {
        self.disk.list(Path::new(DIR)).unwrap().len()
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_resumes_only_for_the_same_checkpoint() {
    let fixture = Fixture::new();
    assert_eq!(fixture.interrupt(7, b"a").await, 0);
    assert_eq!(fixture.interrupt(7, b"b").await, 1);
    assert_eq!(fixture.interrupt(7, b"").await, 2);
    assert_eq!(fixture.interrupt(8, b"a").await, 0);
    assert_eq!(fixture.files(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_silent_sender_is_noticed_as_fast_as_a_silent_receiver() {
    let (mut silent, _sender) = tokio::io::duplex(16);
    let fixture = Fixture::new();
    let started = tokio::time::Instant::now();
    let mut responses = Vec::new();
    let received = fixture.receiver.receive(&mut silent, &mut responses, offer(7), std::future::pending());
    assert!(received.await.is_err());
    assert_eq!(started.elapsed(), SILENCE);
}

#[tokio::test(start_paused = true)]
async fn a_partial_checkpoint_expires_after_its_last_interruption() {
    let fixture = Fixture::new();
    for key in [b"a", b"b"] {
        fixture.interrupt(7, key).await;
        tokio::time::sleep(RESUME_WINDOW - SILENCE).await;
        assert_eq!(fixture.files(), 1);
    }
    tokio::time::sleep(2 * SILENCE).await;
    assert_eq!(fixture.files(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_partial_checkpoint_blocks_neither_local_work_nor_shutdown() {
    let fixture = Fixture::new();
    fixture.interrupt(7, b"a").await;
    fixture.receiver.checkpoints.prune().await.unwrap();
    assert_eq!(fixture.files(), 0);
    fixture.interrupt(7, b"a").await;
    fixture.receiver.checkpoints.stop().await;
    assert_eq!(fixture.files(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_cleanup_that_waited_for_a_transfer_keeps_the_partial_checkpoint() {
    let mut resumed_at = Vec::new();
    for releases_readers in [false, true] {
        let fixture = Fixture::new();
        let checkpoints = &fixture.receiver.checkpoints;
        fixture.interrupt(7, b"a").await;
        let (mut silent, _sender) = tokio::io::duplex(16);
        let mut responses = Vec::new();
        let transfer =
            fixture.receiver.receive(&mut silent, &mut responses, offer(7), std::future::pending());
        let cleanup = async {
            tokio::time::sleep(SILENCE / 2).await;
            if releases_readers {
                checkpoints.release_readers().await.unwrap();
            } else {
                checkpoints.remove_leftovers().await.unwrap();
            }
        };
        let (received, ()) = tokio::join!(transfer, cleanup);
        assert!(received.is_err());
        resumed_at.push(fixture.interrupt(7, b"").await);
    }
    assert_eq!(resumed_at, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_larger_than_announced_is_discarded() {
    let fixture = Fixture::new();
    fixture.interrupt(7, b"abcd").await;
    assert_eq!(fixture.files(), 0);
}
