//! Runs a JAR's main() on a JobManager: uploads the JAR, runs it, and deletes it.

use std::path::Path;

use axum::body::Body;
use bytes::Bytes;
use http::Method;
use http::header::CONTENT_TYPE;
use reqwest::multipart::{Form, Part};
use serde_json::Value;
use tokio_util::io::ReaderStream;

use super::{Address, Cluster, ClusterError, IDLE_TIMEOUT, parse, read, transfer, typed};
use crate::responses::Upload;

/// Bytes read from a JAR at a time. Each read is a hop to a blocking thread.
const CHUNK_BYTES: usize = 256 * 1024;

impl Cluster {
    /// Runs the main() of a JAR and waits for it to return, without a timeout. `request` is the body of Flink's `POST
    /// /jars/:id/run`.
    ///
    /// Dropping the future does not stop main().
    ///
    /// # Errors
    /// [`ClusterError::Rejected`] if main() failed or could not start. After [`ClusterError::Silent`], it may be
    /// running.
    pub async fn run_jar(&self, jar: &Path, request: &Value) -> Result<(), ClusterError> {
        let unreadable =
            |error: std::io::Error| ClusterError::Unreadable(jar.display().to_string(), error.to_string());
        let file = tokio::fs::File::open(jar).await.map_err(unreadable)?;
        let size = file.metadata().await.map_err(unreadable)?.len();
        let body = reqwest::Body::wrap_stream(ReaderStream::with_capacity(file, CHUNK_BYTES));
        let part = Part::stream_with_length(body, size);
        self.with_jar(part, "run", request.to_string().into()).await.map(drop)
    }

    /// Returns the graph of the job that main() builds, without running the job. `query` and `request` are those of
    /// Flink's `POST /jars/:id/plan`.
    ///
    /// # Errors
    /// [`ClusterError::Rejected`] if main() failed or could not start.
    pub async fn plan(&self, jar: Body, query: &str, request: Bytes) -> Result<Value, ClusterError> {
        let part = Part::stream(reqwest::Body::wrap_stream(jar.into_data_stream()));
        self.with_jar(part, &format!("plan?{query}"), request).await
    }

    async fn with_jar(&self, jar: Part, action: &str, request: Bytes) -> Result<Value, ClusterError> {
        // Select a JobManager that responds. Only the one that receives the JAR can run it.
        self.call_any(Method::GET, "/config").await?;
        let address = self.last_good()?;
        let jar = format!("/jars/{}", self.upload(&address, jar, "job.jar").await?);
        let call = self.long_running.post(address.url(&format!("{jar}/{action}")));
        let call = call.header(CONTENT_TYPE, "application/json").body(request);
        let remove = self.http.delete(address.url(&jar));
        // A separate task deletes the JAR even if the caller stops waiting.
        let ended = tokio::spawn(async move {
            let ended = read(&address, call).await;
            // Best effort: a leftover JAR is deleted with the JobManager's upload directory.
            let _ = read(&address, remove).await;
            ended
        });
        ended.await.unwrap_or_else(|error| Err(ClusterError::Silent(error.to_string())))
    }

    /// Uploads a JAR and returns its id. Flink requires `name` to end in `.jar`.
    pub(super) async fn upload(
        &self,
        address: &Address,
        jar: Part,
        name: &str,
    ) -> Result<String, ClusterError> {
        let form = Form::new().part("jarfile", jar.file_name(name.to_owned()));
        let call = self.stream.post(address.url("/jars/upload")).multipart(form);
        let uploaded: Upload = typed(parse(address, transfer::send(call, IDLE_TIMEOUT).await).await?)?;
        let name = uploaded.filename.as_deref().and_then(|path| path.rsplit('/').next());
        let no_name = || ClusterError::Silent(format!("{address}: the upload response has no file name"));
        name.map(str::to_owned).ok_or_else(no_name)
    }
}
