//! Receives several small files of an upload in one request.

use std::sync::Arc;

use axum::body::BodyDataStream;
use futures_util::StreamExt as _;
use package_files::batch::Batch;
use package_files::{Digest, FileEntry, StoreError};
use rest_types::Received;
use tokio::time::Instant;

use super::{Upload, UploadError};
use crate::limits::UPLOAD_ABANDONED;

impl Upload {
    /// Stages the listed files that the body has, and returns them. A disk error fails the whole create.
    pub(crate) async fn receive_batch(
        self: &Arc<Self>,
        node: &str,
        body: BodyDataStream,
    ) -> Result<Vec<Received>, UploadError> {
        let body = body.inspect(|_| self.state.lock().last_activity = Instant::now());
        let batch = self.end.run_until_cancelled(Batch::receive(body, UPLOAD_ABANDONED)).await;
        let batch = batch.ok_or(UploadError::Over)??;
        Ok(self.take_batch(batch).await.inspect_err(|error| self.fail(node, error))?)
    }

    /// Stages the listed files that the batch has, and returns them.
    pub(super) async fn take_batch(self: &Arc<Self>, batch: Batch) -> Result<Vec<Received>, StoreError> {
        let listed = batch.digests().filter_map(|digest| self.entry(digest));
        let files: Vec<&FileEntry> =
            listed.filter(|file| batch.get(&file.blake3, file.size).is_some()).collect();
        let digests: Vec<Digest> = files.iter().map(|file| file.blake3).collect();
        self.take(digests, move |staging, file| staging.add_from(&batch, file).map(drop)).await?;
        // An upload that has ended stages nothing.
        let staged = files.into_iter().filter(|file| !self.is_wanted(&file.blake3));
        Ok(staged.map(|file| Received { blake3: file.blake3, received: file.size }).collect())
    }
}
