//! Streams a local JAR in a multipart request, shows its progress, and detects a stalled attempt of any upload.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::TryStreamExt as _;
use package_files::read_chunks;
use reqwest::multipart::Part;
use tokio::fs::File;
use tokio::{sync::watch, time::timeout};

use crate::{exit::Failure, show::Progress};

/// How long the upload may stall. It also bounds the wait for the response, while the dispatcher copies the JAR to the nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The bytes that the current attempt of an upload has sent, and the size of its file.
pub(crate) type Sent = watch::Receiver<(u64, u64)>;

/// Returns, with a message, once `sent` has not changed for too long.
pub(super) async fn stalled(mut sent: Sent) -> String {
    while let Ok(Ok(())) = timeout(STALL_TIMEOUT, sent.changed()).await {}
    format!("no response for {} s", STALL_TIMEOUT.as_secs())
}

/// The upload of one JAR, which may be sent to several dispatchers in turn.
pub(crate) struct JarUpload {
    path: PathBuf,
    /// The bytes that the current request has sent, and the size of the file.
    sent: watch::Sender<(u64, u64)>,
}

impl JarUpload {
    /// Prepares the upload. The file is opened for each request.
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), sent: watch::Sender::new((0, 0)) }
    }

    /// Returns the file name that the dispatcher receives.
    pub(crate) fn name(&self) -> String {
        self.path.file_name().map_or_else(|| "job.jar".into(), |name| name.to_string_lossy().into_owned())
    }

    /// Creates a form part that streams the file from disk, so that a large JAR is never held in memory.
    pub(crate) async fn part(&self) -> Result<Part, Failure> {
        let file = File::open(&self.path).await.map_err(|error| Failure::of_file(&self.path, error))?;
        let length = file.metadata().await?.len();
        let sent = self.sent.clone();
        sent.send_replace((0, length));
        let chunks = read_chunks(file.into_std().await, 0..length)
            .inspect_ok(move |chunk| sent.send_modify(|(bytes, _)| *bytes += chunk.len() as u64));
        Ok(Part::stream_with_length(reqwest::Body::wrap_stream(chunks), length).file_name(self.name()))
    }

    /// Subscribes to the progress of [`Self::part`].
    pub(crate) fn sent(&self) -> Sent {
        self.sent.subscribe()
    }

    /// Awaits `request`, which sends [`Self::part`], and shows its progress.
    pub(crate) async fn showing_progress<T>(&self, request: impl Future<Output = T>) -> T {
        let (mut sent, mut progress) = (self.sent(), Progress::new());
        let label = format!("uploading {}:", self.name());
        let mut request = std::pin::pin!(request);
        loop {
            tokio::select! {
                result = &mut request => return result,
                Ok(()) = sent.changed() => {
                    let (done, total) = *sent.borrow_and_update();
                    // The response may print warnings, which must not share a line with the bar.
                    if done < total { progress.bytes(&label, done, total) } else { progress.clear() }
                }
            }
        }
    }
}
