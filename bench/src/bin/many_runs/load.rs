//! Starts a cluster whose jobs do nothing, and submits runs to it. `bin` is the directory of the binaries under test.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use testkit::cluster::{Cluster, ClusterOptions};
use testkit::rest::Rest;

pub(crate) const CLIENTS: usize = 16;
/// The program that jobs run instead of `java`.
pub(crate) const NO_OP: &str = "/bin/true";
/// The prefix of every trigger id, which is the client's name for a run.
pub(crate) const TRIGGER: &str = "run-0000-";

/// Makes the nodes run [`NO_OP`] for every job.
pub(crate) fn without_java(options: ClusterOptions) -> ClusterOptions {
    options.set("engine.process.java", NO_OP).set("node.self-test", "false")
}

/// Returns the path of a JAR whose main() prints a line, and exits at once if its argument is `0`.
pub(crate) fn hello_jar() -> PathBuf {
    testkit::binaries::root().join("examples/hello.jar")
}

/// The cluster under test, with an uploaded JAR.
pub(crate) struct Target {
    pub cluster: Cluster,
    pub rest: Rest,
    pub jar: String,
    /// Whether runs get a label, which the latest published release (the baseline) does not support.
    pub labelled: bool,
}

impl Target {
    /// Starts three replicas, two dispatchers, and two nodes that can each run two jobs at a time.
    pub(crate) async fn start(bin: &Path) -> Result<Self> {
        let options = Self::options().unsecured("the figures are compared with those of unsecured peers");
        Self::on(Cluster::start_from(bin, &options)).await
    }

    /// Like [`Self::start`], with TLS, permissions and the sandbox.
    pub(crate) async fn start_secured(bin: &Path) -> Result<Self> {
        Self::on(Cluster::start_from(bin, &Self::options())).await
    }

    fn options() -> ClusterOptions {
        without_java(ClusterOptions::new(3, 2, 2)).set("node.slots", "2")
    }

    /// Runs the `metactl` in `bin` as the admin of a secured cluster, and returns its output.
    pub(crate) async fn metactl(&self, bin: &Path, command: &str) -> Result<String> {
        let mut metactl = tokio::process::Command::new(bin.join("metactl"));
        let output =
            metactl.arg("--context").arg(self.cluster.context()).args(command.split(' ')).output().await?;
        ensure!(output.status.success(), "metactl {command} failed: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Wraps a cluster that is already running, and uploads the JAR to it.
    pub(crate) async fn on(cluster: Cluster) -> Result<Self> {
        let rest = cluster.rest(0);
        let jar = rest.upload("hello.jar", std::fs::read(hello_jar())?).await;
        Ok(Self { cluster, rest, jar, labelled: false })
    }

    /// Submits one run and waits until it has completed, which means that it has created its job. The job may still be running.
    pub(crate) async fn run(&self, number: usize) -> Result<()> {
        let trigger = format!("{TRIGGER}{number}");
        let mut request = json!({ "jarId": self.jar, "triggerId": trigger });
        if self.labelled {
            request["labels"] = json!({ "team": (["a", "b", "c", "d"][number % 4]) });
        }
        self.until_completed(&trigger, self.rest.post("/run-async", &request).await?).await
    }

    /// Waits until a run has completed, given the status and the body of its submission's response.
    pub(crate) async fn until_completed(
        &self,
        trigger: &str,
        (mut status, mut body): (u16, Value),
    ) -> Result<()> {
        while status == 200 && body["status"]["id"] != "COMPLETED" {
            (status, body) = self.rest.get(&format!("/run-async/{trigger}?wait=10s")).await?;
        }
        ensure!(body["operation"]["jobid"].is_string(), "run {trigger} created no job: {status} {body}");
        Ok(())
    }

    /// Submits the runs without waiting for them. Each request gets the uploaded JAR.
    pub(crate) async fn submit_all(&self, requests: impl Iterator<Item = Value>) -> Result<()> {
        let submit = |mut request: Value| async move {
            request["jarId"] = json!(self.jar);
            let (status, body) = self.rest.post("/run-async", &request).await?;
            ensure!(status == 200, "failed to submit a run: {status} {body}");
            Ok(())
        };
        stream::iter(requests).map(Ok).try_for_each_concurrent(CLIENTS, submit).await
    }

    /// Completes the numbered runs as fast as the cluster allows.
    pub(crate) async fn run_all(&self, numbers: Range<usize>) -> Result<()> {
        stream::iter(numbers).map(Ok).try_for_each_concurrent(CLIENTS, |number| self.run(number)).await
    }

    /// Returns the process ids of a role. An empty `role` selects all processes.
    pub(crate) fn pids(&self, role: &str) -> Vec<u32> {
        self.cluster.pids.iter().filter(|(name, _)| name.starts_with(role)).map(|(_, pid)| *pid).collect()
    }
}
