//! Calls the REST API of a Flink cluster: lists its jobs, reads their failures, and finds out whether it would reject a
//! duplicate submission.
//!
//! The client fails over between configured addresses: with high availability, every JobManager serves the REST API
//! and forwards to the leader. Alternatively, its owner tells it the leader's address.

mod address;
mod application;
mod connection;
mod dedicated;
mod election;
mod forward;
mod reads;
mod rescale;
mod run;
mod snapshots;
mod stack_trace;
mod transfer;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Method, StatusCode};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder};
use serde_json::Value;
use thiserror::Error;
use tls_kit::Tls;

use self::address::Address;
use self::election::Election;
pub use self::reads::required;
use self::reads::typed;
pub use self::snapshots::{CheckpointSettings, Completed, Execution, Progress, SavepointRequest, Statistics};
use self::stack_trace::{class_of, without_envelope};
pub use self::stack_trace::{is_failed_submission, summarize_trace};
use crate::responses::{Errors, WebConfig};

/// The timeout of one request. It allows for a JobManager that is starting or collecting garbage.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an upload, or a forwarded request or response, may be idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The oldest Flink version whose REST API this client supports.
const OLDEST: (u32, u32) = (1, 18);
/// The maximum length of a JobManager's process name, in bytes. A longer name is ignored.
const MAX_NAME: usize = 64;

/// The failure of a request to a Flink cluster.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ClusterError {
    /// No address responded, or no JobManager is the leader. The outcome of the request is unknown.
    #[error("Flink is unavailable: {0}")]
    Silent(String),
    /// The local file to upload could not be read. Holds its path and the error.
    #[error("failed to read {0}: {1}")]
    Unreadable(String, String),
    /// Flink rejected the request.
    #[error("Flink rejected the request: {text}")]
    Rejected {
        /// The HTTP status.
        status: StatusCode,
        /// The reason, as extracted by [`summarize_trace`].
        text: String,
    },
}

/// The version and the relevant settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct About {
    /// The Flink version, such as `1.20.5`.
    pub version: String,
    /// Identifies the JobManager process that responded, by the upload directory that it names at random on startup.
    pub job_manager: Option<String>,
    /// Whether high availability is enabled.
    is_highly_available: bool,
    /// Whether the cluster keeps job results permanently.
    keeps_results: bool,
}

impl About {
    /// Returns true if the cluster would reject, as a duplicate, the id of a job that was submitted while `job_manager`
    /// was running, even if that job has ended. Without high availability, this holds until the JobManager restarts.
    /// With it, this holds only if job results are kept.
    pub fn remembers(&self, job_manager: Option<&str>) -> bool {
        match self.is_highly_available {
            true => self.keeps_results,
            false => job_manager.is_some() && job_manager == self.job_manager.as_deref(),
        }
    }

    /// True if the cluster reads keys such as `execution.checkpointing.dir`, which were renamed in Flink 1.20.
    pub fn has_renamed_checkpoint_keys(&self) -> bool {
        version_of(&self.version).is_none_or(|version| version >= (1, 20))
    }

    /// Fails if the Flink version is too old.
    pub fn check(&self) -> Result<(), String> {
        match version_of(&self.version) {
            Some(version) if version >= OLDEST => Ok(()),
            _ => Err(format!(
                "Flink {} is not supported; upgrade to {}.{} or newer, whose REST API accepts client-assigned job ids",
                self.version, OLDEST.0, OLDEST.1
            )),
        }
    }

    fn of(version: String, settings: &HashMap<String, String>) -> Self {
        let get = |key: &str| settings.get(key).map(String::as_str);
        let kind = get("high-availability.type").or_else(|| get("high-availability")).unwrap_or("NONE");
        let forgets = |key: &str| get(key).is_none_or(|value| !value.eq_ignore_ascii_case("false"));
        let forgets_applications =
            application::has_applications(&version) && forgets("application-result-store.delete-on-commit");
        let directory = get("web.tmpdir").and_then(|path| path.rsplit('/').next());
        Self {
            is_highly_available: !kind.eq_ignore_ascii_case("NONE"),
            keeps_results: !forgets("job-result-store.delete-on-commit") && !forgets_applications,
            job_manager: directory.filter(|name| name.len() <= MAX_NAME).map(Into::into),
            version,
        }
    }
}

/// A client of one Flink cluster.
#[derive(Debug)]
pub struct Cluster {
    http: Client,
    /// For uploads and forwarded requests. It has no timeout and follows no redirects: use it through `transfer`.
    stream: Client,
    /// For requests that run main(), which can be idle for a long time.
    long_running: Client,
    /// Empty if there is an election.
    addresses: Vec<Address>,
    election: Option<Election>,
    tls: Option<Tls>,
    /// The index of the address that responded last.
    at: AtomicUsize,
}

impl Cluster {
    /// Creates a client for addresses of the form `HOST:PORT` or `http[s]://[USER:PASSWORD@]HOST:PORT[/PREFIX]`.
    ///
    /// It connects directly, whatever `http_proxy` says. No error contains a password.
    pub fn new(addresses: &[String]) -> Result<Self, String> {
        Self::with_tls(addresses, None)
    }

    /// Like [`Self::new`], with CAs and a client certificate. If `tls` is given, every address must be an `https` URL.
    pub fn with_tls(addresses: &[String], tls: Option<Tls>) -> Result<Self, String> {
        let addresses = Address::parse_all(addresses)?;
        if addresses.is_empty() {
            return Err("no address is configured".into());
        }
        if let Some(plain) = addresses.iter().find(|address| tls.is_some() && !address.is_https()) {
            return Err(format!("{plain} would not use the configured TLS files; write it with https://"));
        }
        Self::build(addresses, None, tls)
    }

    fn build(addresses: Vec<Address>, election: Option<Election>, tls: Option<Tls>) -> Result<Self, String> {
        let client = || connection::client(&addresses, tls.as_ref());
        let http = client().timeout(REQUEST_TIMEOUT).build();
        let stream = client().tcp_user_timeout(IDLE_TIMEOUT).redirect(Policy::none()).build();
        let long_running = client().tcp_keepalive(IDLE_TIMEOUT).build();
        let failed = |error: reqwest::Error| error.to_string();
        let (http, stream, long_running) =
            (http.map_err(failed)?, stream.map_err(failed)?, long_running.map_err(failed)?);
        Ok(Self { http, stream, long_running, addresses, election, tls, at: AtomicUsize::new(0) })
    }

    /// Returns the addresses to try, each with its index, starting with the one that responded last. Never empty.
    fn candidates(&self) -> Result<Vec<(usize, Address)>, ClusterError> {
        if let Some(election) = &self.election {
            return Ok(vec![(0, election.leader()?)]);
        }
        let mut all: Vec<_> = self.addresses.iter().cloned().enumerate().collect();
        all.rotate_left(self.at.load(Ordering::Relaxed));
        Ok(all)
    }

    /// Returns the leader's address, or the one that responded last.
    fn last_good(&self) -> Result<Address, ClusterError> {
        Ok(self.candidates()?.swap_remove(0).1)
    }

    /// Names the cluster for people: `HOST:PORT` of the address that responded last, or the id of a cluster whose leader
    /// is elected in the store.
    pub fn address(&self) -> String {
        self.cluster_id().map_or_else(|| self.current_address().unwrap_or_default(), str::to_owned)
    }

    /// Returns `HOST:PORT` of the leader, or of the address that responded last.
    pub fn current_address(&self) -> Result<String, ClusterError> {
        self.last_good().map(|address| address.authority())
    }

    /// Returns the path prefix of the address that responded last, such as `/flink`, or an empty string.
    pub fn path_prefix(&self) -> &str {
        self.addresses.get(self.at.load(Ordering::Relaxed)).map_or("", Address::prefix)
    }

    /// Returns true if the current address is an `https` URL.
    pub fn is_https(&self) -> bool {
        self.last_good().map_or(self.tls.is_some(), |address| address.is_https())
    }

    /// The CAs and the client certificate, if any are configured.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Reads the cluster's version and settings.
    pub async fn about(&self) -> Result<About, ClusterError> {
        let version = self.read::<WebConfig>("/config").await?.flink_version;
        Ok(About::of(version.unwrap_or_else(|| "(unknown version)".to_owned()), &self.settings().await?))
    }

    /// Sends a GET request and returns the JSON response.
    pub async fn get(&self, path: &str) -> Result<Value, ClusterError> {
        self.call_any(Method::GET, path).await
    }

    /// Cancels a job. Succeeds if the job has already ended or is unknown.
    pub async fn cancel(&self, job: &str) -> Result<(), ClusterError> {
        match self.call_any(Method::PATCH, &format!("/jobs/{job}?mode=cancel")).await {
            Err(ClusterError::Rejected { status: StatusCode::NOT_FOUND | StatusCode::CONFLICT, .. }) => {
                Ok(())
            }
            done => done.map(drop),
        }
    }

    /// Returns why a job failed: the exception's class, and the first lines of the exception and of its root cause.
    pub async fn failure(&self, job: &str) -> Result<(String, String), ClusterError> {
        let found = self.exceptions(job, 1).await?;
        let newest = found.history.entries.into_iter().next().unwrap_or_default();
        let trace = newest.stacktrace.or(found.root_exception).unwrap_or_default();
        Ok((newest.exception_name.unwrap_or_else(|| class_of(trace.trim_start())), summarize_trace(&trace)))
    }

    /// Sends a request to each address until one responds, starting with the one that responded last.
    async fn call_any(&self, method: Method, path: &str) -> Result<Value, ClusterError> {
        self.send_any(method, path, None).await
    }

    /// Like [`Self::call_any`], with a body. The request must be idempotent.
    async fn send_any(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, ClusterError> {
        let mut reasons = Vec::new();
        for (at, address) in self.candidates()? {
            let mut call = self.http.request(method.clone(), address.url(path));
            if let Some(body) = body {
                call = call.header(http::header::CONTENT_TYPE, "application/json").body(body.to_string());
            }
            match read(&address, call).await {
                Err(ClusterError::Silent(reason)) => reasons.push(reason),
                result => {
                    self.at.store(at, Ordering::Relaxed);
                    return result;
                }
            }
        }
        Err(ClusterError::Silent(reasons.join("; ")))
    }

    async fn call_one(&self, address: &Address, method: Method, path: &str) -> Result<Value, ClusterError> {
        read(address, self.http.request(method, address.url(path))).await
    }
}

/// Parses the major and minor number of a version such as `2.4-SNAPSHOT`.
fn version_of(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split(['.', '-']).map(|part| part.parse().ok());
    parts.next().flatten().zip(parts.next().flatten())
}

/// Sends a request and parses its response.
async fn read(address: &Address, call: RequestBuilder) -> Result<Value, ClusterError> {
    parse(address, call.send().await.map_err(|error| innermost(&error))).await
}

/// Parses a JSON response, or the error that it reports.
async fn parse(address: &Address, sent: Result<reqwest::Response, String>) -> Result<Value, ClusterError> {
    let silent = |reason: String| ClusterError::Silent(format!("{address}: {reason}"));
    let response = sent.map_err(silent)?;
    let status = response.status();
    let body = axum::body::to_bytes(transfer::receive(response, IDLE_TIMEOUT), usize::MAX).await;
    let body = body.map_err(|error| silent(innermost(&error)))?;
    let json: Option<Value> = serde_json::from_slice(&body).ok();
    if status.is_success() {
        return json
            .ok_or_else(|| silent("the response is not JSON; check that this is Flink's REST port".into()));
    }
    // An unexpected exception is the last entry, after "Internal server error."
    let errors = json.and_then(|json| typed::<Errors>(json).ok()).unwrap_or_default().errors;
    let cause = errors.last().map(|trace| summarize_trace(without_envelope(trace)));
    let text = cause.filter(|text| !text.is_empty()).unwrap_or_else(|| status.as_str().to_owned());
    match status {
        // There is no leader, or the leader is not ready yet.
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => {
            Err(silent(text))
        }
        _ => Err(ClusterError::Rejected { status, text }),
    }
}

/// Describes the TLS failure, or else the innermost cause, such as "Connection refused (os error 111)".
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    tls_kit::explain(error).unwrap_or_else(|| anyhow::Chain::new(error).last().unwrap_or(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn about(version: &str, settings: &[(&str, &str)]) -> About {
        let settings = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        About::of(version.to_owned(), &settings.collect())
    }

    /// As measured on 1.20.5 and 2.3.0 with and without ZooKeeper.
    #[test]
    fn only_a_cluster_that_knows_the_job_again_may_get_it_again() {
        let alone = about("1.20.5", &[("web.tmpdir", "/tmp/flink-web-1")]);
        assert!(alone.remembers(Some("flink-web-1")));
        assert!(!alone.remembers(Some("flink-web-0")), "it was started anew");
        assert!(!alone.remembers(None));
        let zookeeper = ("high-availability.type", "zookeeper");
        let jobs = ("job-result-store.delete-on-commit", "false");
        let applications = ("application-result-store.delete-on-commit", "false");
        assert!(!about("1.20.5", &[zookeeper]).remembers(None));
        assert!(about("1.20.5", &[zookeeper, jobs]).remembers(None));
        assert!(about("2.2.1", &[zookeeper, jobs]).remembers(None), "it stores no applications");
        assert!(!about("2.3.0", &[zookeeper, jobs]).remembers(None));
        assert!(about("2.3.0", &[zookeeper, jobs, applications]).remembers(None));
    }

    #[test]
    fn versions_are_told_apart() {
        for good in ["1.18.0", "1.20.5", "2.3.0", "2.4-SNAPSHOT"] {
            assert_eq!(about(good, &[]).check(), Ok(()), "{good}");
        }
        for bad in ["1.17.2", "0.9", "(unknown version)"] {
            assert!(about(bad, &[]).check().unwrap_err().contains(bad), "{bad}");
        }
    }
}
