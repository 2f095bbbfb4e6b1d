//! Tests that an upload times out when it is idle, not when it is slow.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc;

use super::*;

/// The number of one-byte chunks that the client sends.
const CHUNKS: u64 = 5;

/// Returns an upload of one file, and the file's digest. The file is longer than what the client sends.
fn upload(dir: &std::path::Path) -> (Arc<Upload>, Digest) {
    let digest = Digest::of(b"xxxxxxxxxx");
    let size = CHUNKS * 2;
    let manifest = Manifest::new(vec![FileEntry { path: "a.jar".into(), size, blake3: digest }]).unwrap();
    let state = State {
        wanted: BTreeMap::from([(digest, size)]),
        from_nodes: BTreeSet::new(),
        senders: HashMap::new(),
        last_activity: Instant::now(),
        failed: None,
    };
    let upload = Upload {
        reusable: Default::default(),
        op: "op".into(),
        entries: entries_of(&manifest),
        manifest,
        parts: HashMap::from([(digest, dir.join("part"))]),
        staging: AsyncMutex::new(None),
        state: Mutex::new(state),
        changed: Notify::new(),
        end: CancellationToken::new(),
    };
    (Arc::new(upload), digest)
}

impl Upload {
    /// Backdates the last activity by `time`, and wakes the task that waits for the upload to complete.
    fn simulate_idle_for(&self, time: Duration) {
        self.state.lock().last_activity =
            Instant::now().checked_sub(time).expect("the host has been up for a minute");
        self.changed.notify_one();
    }
}

/// Each chunk resets the idle timer, so an upload may take much longer than the idle timeout.
#[tokio::test]
async fn a_slow_upload_does_not_time_out_while_chunks_arrive() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let dir = tempfile::tempdir().unwrap();
    let (upload, digest) = upload(dir.path());
    let (chunks, incoming) = mpsc::channel::<Bytes>(1);
    let incoming = stream::unfold(incoming, async |mut incoming| {
        incoming.recv().await.map(|chunk| (Ok::<_, std::io::Error>(chunk), incoming))
    });
    let body = Body::from_stream(Box::pin(incoming)).into_data_stream();
    let (receiver, waiter) = (upload.clone(), upload.clone());
    let receiving = tokio::spawn(async move { receiver.receive("n1", digest, 0, body).await });
    let waiting = tokio::spawn(async move { waiter.wait().await });
    for sent in 1..=CHUNKS {
        upload.simulate_idle_for(UPLOAD_ABANDONED / 2);
        chunks.send(Bytes::from_static(b"x")).await.unwrap();
        testkit::eventually_async(TIMEOUT, "the chunk arrives", || async {
            let received = upload.received(&digest);
            if received < sent { Err(format!("{received} of {sent}")) } else { Ok(()) }
        })
        .await;
        let idle = upload.state.lock().last_activity.elapsed();
        assert!(idle < UPLOAD_ABANDONED / 2, "chunk {sent} did not reset the idle timer: {idle:?}");
        assert!(!waiting.is_finished(), "the upload timed out at chunk {sent}");
    }
    upload.simulate_idle_for(UPLOAD_ABANDONED);
    let result = tokio::time::timeout(TIMEOUT, waiting).await.expect("an idle upload times out").unwrap();
    let Err(CreateError::Undone(reason)) = result else { panic!("{result:?}") };
    assert!(reason.contains("sent nothing for 60s"), "{reason}");
    drop(chunks);
    assert_eq!(receiving.await.unwrap().unwrap(), CHUNKS, "the received bytes must be kept");
}
