//! Deploys local files as a package, for `metactl icp create` and `import`.
//!
//! The file list reserves the package. Only the files that no node has are then uploaded, and the records are polled
//! until the request has an outcome. A failed upload and a signal roll the create back.

use std::time::Duration;

use clap::Args;
use records::{
    UnitId, View,
    keys::{NodeKey, UnitKey, encode_value},
    packages::{PackageStatus, package_status},
    record::{Unit, UnitState},
};
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    abort::{abort, operation_of},
    files::Content,
    modes,
    progress::Progress,
    request::{End, Request, status_hint},
    restore::{is_lost, restore},
    upload::UploadStatus,
};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    rest::Dispatchers,
    show,
    signals::Signals,
};

/// Timeout for deploying a file on a run's class path.
const CLASS_PATH_TIMEOUT: Duration = Duration::from_secs(300);

/// The flags that `icp create` and `icp import` share.
#[derive(Debug, Args)]
pub struct DeployOptions {
    /// Nodes that must store the package: all, majority, or a comma-separated list of names.
    #[arg(long, default_value = "all")]
    nodes: String,
    /// Return after the upload, without waiting for the nodes to fetch the package.
    #[arg(long)]
    no_wait: bool,
    /// Timeout for the whole deployment.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
    /// Store the files without their executable bits, and omit empty directories.
    #[arg(long)]
    ignore_modes: bool,
    /// Whether the package is removed once no job needs it.
    #[arg(skip)]
    private: bool,
}

impl DeployOptions {
    /// Returns the options for a class path file: deploy to all nodes, wait, and keep it only while jobs need it.
    pub fn for_class_path() -> Self {
        Self {
            nodes: "all".to_owned(),
            no_wait: false,
            timeout: CLASS_PATH_TIMEOUT,
            ignore_modes: false,
            private: true,
        }
    }
}

/// A request to deploy local files as a package.
pub struct Deployment {
    /// The package to create.
    pub unit: UnitId,
    /// The local files and empty directories.
    pub content: Content,
    /// The target nodes and the timeout.
    pub options: DeployOptions,
}

impl Deployment {
    /// Deploys the package and prints its status.
    pub async fn run(mut self, globals: &Globals) -> CommandResult {
        if self.options.ignore_modes {
            self.content = self.content.without_modes();
        }
        let status = self.deploy(globals).await?;
        if globals.json() {
            show::json_line(&status)?;
        } else {
            show::line(format_args!("{} {}", self.unit, status["status"].as_str().unwrap_or("READY")))?;
        }
        Ok(OK)
    }

    /// Deploys the package and returns its status. SIGINT and SIGTERM roll the create back.
    pub async fn deploy(&self, globals: &Globals) -> Result<Value, Failure> {
        let nodes = encode_value(&self.options.nodes).replace("%2C", ",");
        let mut request = Request {
            globals,
            dispatchers: Dispatchers::find(globals).await?,
            unit: &self.unit,
            files: &self.content.files,
            list: modes::file_list(globals, &self.unit, &self.content, &self.options.nodes).await?,
            query: format!("nodes={nodes}&private={}", self.options.private),
            id: format!("{:032x}", rand::random::<u128>()),
            deadline: Instant::now() + self.options.timeout,
            progress: Progress::new(&self.unit),
        };
        let mut signals = Signals::listen()?;
        let mut op = None;
        let code = tokio::select! {
            outcome = Box::pin(self.create(&mut request, &mut op)) => return outcome,
            code = signals.next() => code,
        };
        request.progress.end();
        request.progress.note("rolling back; interrupt again to exit at once".to_owned());
        let rollback = async {
            let op = match op {
                Some(op) => op,
                None => operation_of(globals, &request.id).await?,
            };
            Some(abort(globals, &request.dispatchers, &self.unit, &op).await)
        };
        let result = tokio::select! {
            result = rollback => result,
            _ = signals.next() => None,
        };
        Err(Failure::new(code, format!("interrupted; {}", result.unwrap_or_else(|| status_hint(&self.unit)))))
    }

    /// Runs the request to its end. Sets `op` as soon as the package is reserved.
    async fn create(&self, request: &mut Request<'_>, op: &mut Option<String>) -> Result<Value, Failure> {
        let (unit, globals) = (&self.unit, request.globals);
        let (code, begun) = request.begin().await?;
        if code != StatusCode::ACCEPTED {
            let status = if is_lost(&begun) {
                let (query, limit) =
                    (request.query_with_timeout(), self.options.timeout + globals.command_timeout);
                restore(&request.dispatchers, unit, request.files, &query, limit).await?
            } else {
                begun
            };
            warn_about_bad_copies(&status);
            return Ok(status);
        }
        let begun = UploadStatus::parse(&begun)?;
        let op = &*op.insert(begun.op.clone());
        let end = request.finish(begun, !self.options.no_wait).await;
        request.progress.end();
        match end? {
            End::Ready(view) => Ok(json!(self.ready(&view, &mut request.progress)?)),
            End::Uploaded => Ok(json!({ "status": "CREATING", "op": op })),
            End::UploadFailed(failure) => {
                Err(failure.with_note(&abort(globals, &request.dispatchers, unit, op).await))
            }
            End::TimedOut => {
                let timeout = self.options.timeout;
                Err(Failure::unavailable(format!(
                    "{unit} is not READY after {timeout:?}; {}",
                    status_hint(unit)
                )))
            }
        }
    }

    /// Returns the status of a READY package, and warns about targets that were dropped or are still fetching it.
    fn ready(&self, view: &View, progress: &mut Progress) -> Result<PackageStatus, Failure> {
        let status = package_status(view, &self.unit)?;
        progress.nodes(&status);
        progress.end();
        if let Some(found) =
            view.get(&UnitKey::new(&self.unit))?.filter(|found| found.state == UnitState::Ready)
        {
            progress.coordinator(&found.coordinator.node, found.epoch);
            for node in without_a_copy(&status, &found.value) {
                let alive = view.get(&NodeKey::new(&node))?.is_some();
                eprintln!("warning: node {node} {}", if alive { STILL_FETCHING } else { DROPPED });
            }
            let mut present = status.nodes.iter().filter(|row| row.alive && row.status == "PRESENT");
            if let (Some(only), None) = (present.next(), present.next()) {
                eprintln!("warning: only node {} holds {}: {SINGLE_COPY}", only.node, self.unit);
            }
        }
        Ok(status)
    }
}

/// Warns about the copies of an existing package that could not be repaired.
fn warn_about_bad_copies(status: &Value) {
    for copy in status["nodes"].as_array().into_iter().flatten() {
        if let (Some(node), Some(error)) = (copy["node"].as_str(), copy["error"].as_str()) {
            eprintln!("warning: node {node} has no intact copy: {}", show::plain(error));
        }
    }
}

const SINGLE_COPY: &str = "the package is lost if that node fails before another has a copy";
const STILL_FETCHING: &str = "does not have the package yet and is fetching it in the background";
const DROPPED: &str = "went down during the deployment; it will fetch the package when it returns";

/// Returns the target nodes that are down or have no PRESENT copy.
fn without_a_copy(status: &PackageStatus, found: &Unit) -> Vec<String> {
    let is_present = |node: &&String| {
        status.nodes.iter().any(|row| row.node == **node && row.alive && row.status == "PRESENT")
    };
    found.targets.iter().filter(|node| !is_present(node)).cloned().collect()
}
