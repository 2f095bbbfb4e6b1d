//! Lists the working directory of an attempt, and downloads its files.

use std::io::Write;
use std::time::Duration;

use records::JobId;
use records::keys::encode_value;
use reqwest::{Method, Response};
use rest_types::{WorkFiles, WorkPath};
use tokio::time::timeout;

use super::{Client, Dispatchers, rest};
use crate::exit::{CONFLICT, Failure};

/// Maximum wait for a response, and for its next chunk. A download as a whole has no limit.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The working directory of one attempt.
pub struct WorkDir {
    dispatchers: Dispatchers,
    timeout: Duration,
    job: JobId,
    /// `None` until the first listing has named the latest attempt. Later requests stay with that one.
    attempt: Option<u32>,
    /// True once a listing has said that the node has deleted some of the files.
    pub is_trimmed: bool,
}

impl WorkDir {
    /// Finds the dispatchers that serve the directory. Without an `attempt`, it is that of the latest.
    pub async fn new(client: Client<'_>, job: JobId, attempt: Option<u32>) -> Result<Self, Failure> {
        let dispatchers = client.dispatchers().await?;
        Ok(Self { dispatchers, timeout: client.timeout(), job, attempt, is_trimmed: false })
    }

    /// Returns all entries of a directory in order, or the entry of any other path.
    pub async fn list(&mut self, path: &WorkPath) -> Result<WorkFiles, Failure> {
        let mut files = self.page(path, "0").await?;
        while let Some(cursor) = files.next.take() {
            let page = self.page(path, &cursor).await?;
            files.entries.extend(page.entries);
            files.next = page.next;
        }
        files.entries.sort_by(|one, other| one.path.cmp(&other.path));
        files.trimmed = self.is_trimmed;
        Ok(files)
    }

    async fn page(&mut self, path: &WorkPath, cursor: &str) -> Result<WorkFiles, Failure> {
        let route = self.route(path, &format!("cursor={}", encode_value(cursor)));
        let response = self.dispatchers.simple(Method::GET, &route, self.timeout).await?;
        let page: WorkFiles = rest::parse(response).await?;
        self.attempt = Some(page.attempt);
        self.is_trimmed |= page.trimmed;
        Ok(page)
    }

    /// Writes a file to `to`. After a failure, `to` may have a part of it.
    pub async fn download(
        &self,
        path: &WorkPath,
        is_masked: bool,
        to: &mut impl Write,
    ) -> Result<(), Failure> {
        let mut response = self.open(path, if is_masked { "masked" } else { "exact" }).await?;
        while let Ok(Ok(chunk)) = timeout(STALL_TIMEOUT, response.chunk()).await {
            match chunk {
                Some(chunk) => to.write_all(&chunk)?,
                None => return Ok(to.flush()?),
            }
        }
        // A response that has started cannot say why it ends.
        if !is_masked
            && let Err(failure) = self.open(path, "check").await
            && failure.code == CONFLICT
        {
            return Err(failure);
        }
        Err(Failure::unavailable(format!(
            "the transfer of {path} was cut: a connection broke, the job has truncated the file, or the file contains \
             the value of a secret"
        )))
    }

    async fn open(&self, path: &WorkPath, mode: &str) -> Result<Response, Failure> {
        let route = self.route(path, &format!("download={mode}"));
        let response = self.dispatchers.call(Method::GET, &route, true, async |request| Ok(request));
        let stalled = |_| Failure::unavailable(format!("{path}: no response within {STALL_TIMEOUT:?}"));
        timeout(STALL_TIMEOUT, response).await.map_err(stalled)?
    }

    fn route(&self, path: &WorkPath, query: &str) -> String {
        let attempt = self.attempt.map_or_else(|| "latest".to_owned(), |number| number.to_string());
        format!("/jobs/{}/attempts/{attempt}/files?path={}&{query}", self.job, encode_value(path.as_str()))
    }
}
