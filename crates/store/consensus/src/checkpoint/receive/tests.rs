//! Tests that the receiver of a checkpoint keeps an interrupted transfer so that it can resume, and when it gives
//! that up. `SILENCE` is the timeout for a peer that sends nothing.

use raft_storage::{Generation, MemDisk, Position};

use super::*;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::transfer::{Fingerprint, RESUME_WINDOW, Start};
use crate::seams::net::BoxFuture;
use crate::seams::workers::Workers;
use crate::state::State;
use crate::transport::frame::{self, Outgoing};
use crate::types::StoredMembership;

/// Runs everything on the test's thread, so that virtual time does not advance during disk work.
struct Inline;

impl Workers for Inline {
    fn dedicated(&self, _: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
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

    Offer { start: Start::new(None, &generation), fingerprint: Fingerprint::of(&generation) }
}

struct Fixture {
    checkpoints: Arc<Checkpoints>,
}

impl Fixture {
    fn new() -> Self {
        let storage = Storage::on(Arc::new(MemDisk::new()));
        let state = Arc::new(State::new(state_machine::Core::new(), StoredMembership::default()));
        let checkpoints = Arc::new(Checkpoints::new(Arc::new(Inline), storage, state, None, None));
        Self { checkpoints }
    }

    /// Offers a checkpoint of three records, sends one record for each key, and closes the connection. Returns how
    /// many steps the receiver asked to skip.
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
            receive(&self.checkpoints, &mut sent, &mut responses, offer, std::future::pending())
                .await
                .is_err()
        );
        match read_frame(&mut responses.as_slice(), SILENCE).await.unwrap().head().unwrap() {
            ReceiverMessage::Resume(steps) => steps,
            other => panic!("{other:?}"),
        }
    }

    fn is_suspended(&self) -> bool {
        self.checkpoints.partial().is_some()
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_resumes_only_for_the_same_checkpoint() {
    let fixture = Fixture::new();
    assert_eq!(fixture.interrupt(7, b"a").await, 0);
    assert_eq!(fixture.interrupt(7, b"b").await, 1);
    assert_eq!(fixture.interrupt(7, b"").await, 2);
    assert_eq!(fixture.interrupt(8, b"a").await, 0);
    assert!(fixture.is_suspended());
}

#[tokio::test(start_paused = true)]
async fn a_silent_sender_is_noticed_as_fast_as_a_silent_receiver() {
    let (mut silent, _sender) = tokio::io::duplex(16);
    let fixture = Fixture::new();
    let started = tokio::time::Instant::now();
    let mut responses = Vec::new();
    let received =
        receive(&fixture.checkpoints, &mut silent, &mut responses, offer(7), std::future::pending());
    assert!(received.await.is_err());
    assert_eq!(started.elapsed(), SILENCE);
}

#[tokio::test(start_paused = true)]
async fn a_partial_checkpoint_expires_after_its_last_interruption() {
    let fixture = Fixture::new();
    for key in [b"a", b"b"] {
        fixture.interrupt(7, key).await;
        tokio::time::sleep(RESUME_WINDOW - SILENCE).await;
        assert!(fixture.is_suspended());
    }
    tokio::time::sleep(2 * SILENCE).await;
    assert!(!fixture.is_suspended());
}

#[tokio::test(start_paused = true)]
async fn a_partial_checkpoint_survives_cleanups_and_does_not_block_shutdown() {
    let fixture = Fixture::new();
    fixture.interrupt(7, b"a").await;
    fixture.checkpoints.remove_leftovers().await.unwrap();
    fixture.checkpoints.release_readers().await.unwrap();
    fixture.checkpoints.prune().await.unwrap();
    assert_eq!(fixture.interrupt(7, b"").await, 1);
    fixture.checkpoints.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_larger_than_announced_is_discarded() {
    let fixture = Fixture::new();
    fixture.interrupt(7, b"abcd").await;
    assert!(!fixture.is_suspended());
}
