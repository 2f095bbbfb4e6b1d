//! Tests that an upload times out when it is idle, not when it is slow.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc;

use super::*;

/// Chunks of one byte that the client sends.
const CHUNKS: u64 = 5;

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
    /// As if nothing had been heard for so long; who waits for the whole looks again.
    fn was_silent(&self, time: Duration) {
        self.state.lock().last_activity =
            Instant::now().checked_sub(time).expect("a host that is up for a minute");
        self.changed.notify_one();
    }
}

/// ray#29070: each chunk counts, so an upload that takes many times the longest silence goes on.
#[tokio::test]
async fn a_slow_client_is_waited_for_as_long_as_it_sends() {
    const BOUND: Duration = Duration::from_secs(60);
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
        upload.was_silent(UPLOAD_ABANDONED / 2);
        chunks.send(Bytes::from_static(b"x")).await.unwrap();
        testkit::eventually_async(BOUND, "the chunk arrives", || async {
            let received = upload.received(&digest);
            if received < sent { Err(format!("{received} of {sent}")) } else { Ok(()) }
        })
        .await;
        let silent = upload.state.lock().last_activity.elapsed();
        assert!(silent < UPLOAD_ABANDONED / 2, "chunk {sent} does not count: {silent:?}");
        assert!(!waiting.is_finished(), "given up at chunk {sent}");
    }
    upload.was_silent(UPLOAD_ABANDONED);
    let given_up = tokio::time::timeout(BOUND, waiting).await.expect("a silent one is given up").unwrap();
    let Err(CreateError::Undone(reason)) = given_up else { panic!("{given_up:?}") };
    assert!(reason.contains("sent nothing for 60s"), "{reason}");
    drop(chunks);
    assert_eq!(receiving.await.unwrap().unwrap(), CHUNKS, "what came is kept");
}
