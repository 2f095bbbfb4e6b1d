//! Deploys local files as a package, for `metactl icp create` and `import`.
//!
//! The file list reserves the package. Only the files that no node has are then uploaded, and the records are polled
//! until the request has an outcome. The request id makes every step idempotent.

use std::time::Duration;

use clap::Args;
use records::{
    Scope, UnitId, View,
    keys::{NodeKey, ReqKey, UnitKey, encode_value},
    packages::{PackageStatus, package_status},
    record::{ReqOutcome, Unit, UnitState},
};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    files::Content,
    modes, path_of,
    progress::Progress,
    restore::{is_lost, restore},
    upload::Upload,
};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    rest::{Dispatchers, of_body},
    show, view,
};

/// Interval between reads of the deployment's records.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for deploying a file on a run's class path.
const CLASS_PATH_TIMEOUT: Duration = Duration::from_secs(300);

/// How often the list is sent if nodes without support for file modes reject it. An older dispatcher picks the
/// coordinator at random.
const COORDINATOR_TRIES: usize = 50;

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

    /// Deploys the package and returns its status.
    pub async fn deploy(&self, globals: &Globals) -> Result<Value, Failure> {
        let files = &self.content.files;
        let dispatchers = Dispatchers::find(globals).await?;
        let deadline = Instant::now() + self.options.timeout;
        let request = format!("{:032x}", rand::random::<u128>());
        let list = modes::file_list(globals, &self.unit, &self.content, &self.options.nodes).await?;
        let query = format!(
            "nodes={}&timeout_ms={}&private={}",
            encode_value(&self.options.nodes).replace("%2C", ","),
            self.options.timeout.as_millis(),
            self.options.private
        );
        let path = format!("{}?{query}&request={request}", path_of(&self.unit));
        let (code, begun) = self.send_list(&dispatchers, &path, &list).await?;
        if code != StatusCode::ACCEPTED {
            let limit = self.options.timeout + globals.command_timeout;
            let status = if is_lost(&begun) {
                restore(&dispatchers, &self.unit, files, &query, limit).await?
            } else {
                begun
            };
            warn_about_bad_copies(&status);
            return Ok(status);
        }
        let mut progress = Progress::new(&self.unit);
        let upload = Upload::new(&dispatchers, &self.unit, &begun, files, deadline)?;
        if let Err(failure) = upload.run(&mut progress).await {
            progress.end();
            return Err(self.roll_back(&dispatchers, &begun, failure, globals.command_timeout).await);
        }
        if self.options.no_wait {
            progress.end();
            return Ok(json!({ "status": "CREATING", "op": begun["op"] }));
        }
        let outcome = self.wait(globals, &request, deadline, &mut progress).await;
        progress.end();
        Ok(serde_json::to_value(outcome?).expect("a package status serializes to JSON"))
    }

    /// Sends the file list. Returns the status and body of a success, or of the report that the package is lost.
    async fn send_list(
        &self,
        dispatchers: &Dispatchers,
        path: &str,
        list: &Value,
    ) -> Result<(StatusCode, Value), Failure> {
        for _ in 0..COORDINATOR_TRIES {
            let response =
                dispatchers.send(Method::PUT, path, true, async |request| Ok(request.json(list))).await?;
            let status = response.status();
            let text = response
                .text()
                .await
                .map_err(|error| Failure::unavailable(format!("{error}; {}", self.status_hint())))?;
            match serde_json::from_str(&text) {
                Ok(body) if status.is_success() || is_lost(&body) => return Ok((status, body)),
                _ if modes::is_from_older_node(&text) => {}
                _ => return Err(of_body(status.as_u16(), &text)),
            }
        }
        let text =
            "the dispatcher chose no node that supports executable files and empty directories: upgrade it";
        Err(Failure::failed(text))
    }

    /// Removes the partly created package after a failed upload, and adds the result to `failure`.
    async fn roll_back(
        &self,
        dispatchers: &Dispatchers,
        begun: &Value,
        failure: Failure,
        timeout: Duration,
    ) -> Failure {
        let op = begun["op"].as_str().unwrap_or_default();
        let path = format!("{}?mode=force&op={}", path_of(&self.unit), encode_value(op));
        let rollback = match dispatchers.simple(Method::DELETE, &path, timeout).await {
            Ok(_) => "and its upload was rolled back".to_owned(),
            Err(_) => {
                format!("and its upload will be rolled back: check with metactl icp status {}", self.unit)
            }
        };
        Failure::new(failure.code, format!("{failure}; {} was not created, {rollback}", self.unit))
    }

    /// Polls the records until the request has an outcome or `deadline` has passed.
    async fn wait(
        &self,
        globals: &Globals,
        request: &str,
        deadline: Instant,
        progress: &mut Progress,
    ) -> Result<PackageStatus, Failure> {
        let scope = Scope::package(&self.unit).and_request(request);
        let unit = &self.unit;
        loop {
            // An unavailable store is retried until the deadline.
            if let Some(view) = unless_unavailable(view::load(globals, scope.clone()).await)? {
                match view.get(&ReqKey { request: request.to_owned() })?.map(|req| req.value.outcome) {
                    Some(ReqOutcome::Ok) => return self.ready(&view, progress),
                    Some(ReqOutcome::Failed(reason)) => {
                        return Err(Failure::failed(format!("{unit} was not created: {reason}")));
                    }
                    Some(ReqOutcome::Running) => progress.nodes(&package_status(&view, unit)?),
                    None => return Err(Failure::unavailable(format!("{unit}: {}", self.status_hint()))),
                }
            }
            if Instant::now() >= deadline {
                let text =
                    format!("{unit} is not READY after {:?}; {}", self.options.timeout, self.status_hint());
                return Err(Failure::unavailable(text));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn status_hint(&self) -> String {
        format!("the deployment may still be in progress: check with metactl icp status {}", self.unit)
    }

    /// Returns the status of a READY package, and warns about targets that were dropped or are still fetching it.
    fn ready(&self, view: &View, progress: &mut Progress) -> Result<PackageStatus, Failure> {
        let status = package_status(view, &self.unit)?;
        progress.nodes(&status);
        progress.end();
        if let Some(found) =
            view.get(&UnitKey::new(&self.unit))?.filter(|found| found.state == UnitState::Ready)
        {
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

/// Maps an unavailable store or dispatcher to `None`.
fn unless_unavailable<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Ok(result) => Ok(Some(result)),
        Err(failure) if failure.code == crate::exit::UNAVAILABLE => Ok(None),
        Err(failure) => Err(failure),
    }
}
