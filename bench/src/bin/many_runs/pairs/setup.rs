//! Starts the cluster of a group of rows, and runs programs and queries as its users.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use hyper::HeaderMap;
use kv_client::EtcdOptions;
use serde_json::json;
use testkit::cluster::{Cluster, ClusterOptions};
use testkit::rest::connector_of;
use tokio::process::Command;

use super::cost::{Cost, wait_until_idle};
use crate::clients::Client;
use crate::history;
use crate::load::Target;
use crate::nomad::poll_until;

/// A cluster with one dispatcher, and its *user*. If the cluster is secured, the user is a submitter with a token.
pub(super) struct Setup {
    /// Its REST client acts as the user.
    pub target: Target,
    pub pids: Vec<u32>,
    bin: PathBuf,
    token: Option<String>,
}

impl Setup {
    pub(super) async fn start(bin: &Path, options: &ClusterOptions) -> Result<Self> {
        let mut target = Target::on(Cluster::start_from(bin, options)).await?;
        let mut token = None;
        if target.cluster.context().exists() {
            token = Some(target.metactl(bin, "token create user --role submitter").await?.trim().to_owned());
            target.rest = target.cluster.rest_with_token(0, token.as_deref());
        }
        let pids = target.cluster.pids.values().copied().collect();
        Ok(Self { target, pids, bin: bin.to_owned(), token })
    }

    /// Returns the directory with the CA's certificate and the administrator's credential.
    pub(super) fn admin_dir(&self) -> Result<&Path> {
        self.target.cluster.context().parent().context("the cluster is not secured")
    }

    /// Returns a `metactl` command of the administrator, who knows the addresses of the replicas.
    pub(super) fn as_admin(&self, args: &[&str]) -> Command {
        let (cluster, mut metactl) = (&self.target.cluster, Command::new(self.bin.join("metactl")));
        metactl.env("METACTL_CONTEXT", cluster.context());
        metactl.args(["--endpoints", &cluster.endpoints.join(",")]).args(args);
        metactl
    }

    /// Returns a `metactl` command of the user, who knows the address of the dispatcher.
    pub(super) fn as_user(&self, args: &[&str]) -> Command {
        let mut metactl = Command::new(self.bin.join("metactl"));
        metactl.env("METACTL_CONTEXT", "").args(["--dispatcher", &self.target.cluster.dispatchers[0]]);
        if let (Some(token), Ok(admin_dir)) = (&self.token, self.admin_dir()) {
            metactl.env("METACTL_TOKEN", token).arg("--cacert").arg(admin_dir.join("ca.crt"));
        }
        metactl.args(args);
        metactl
    }

    /// Opens the user's connections to these processes of a secured cluster.
    pub(super) async fn connect(&self, addresses: &[String]) -> Result<Vec<Client>> {
        let (token, mut headers) =
            (self.token.as_ref().context("the cluster is not secured")?, HeaderMap::new());
        headers.insert("authorization", format!("Bearer {token}").parse()?);
        Client::connect_all(addresses, Some(&connector_of(self.admin_dir()?, false)), &headers).await
    }

    /// Waits until the cluster has this many finished jobs.
    pub(super) async fn wait_for_finished(&self, jobs: usize) -> Result<()> {
        poll_until(&self.target.rest, "/overview", |overview| overview["jobs-finished"] == jobs).await
    }

    /// Fills a new cluster with `runs` finished runs, and `copies` copies of each. Real runs would take minutes.
    pub(super) async fn add_finished_runs(&self, runs: usize, copies: usize) -> Result<()> {
        let request =
            |number| json!({ "triggerId": history::trigger_of_copy(0, number), "programArgsList": ["0"] });
        self.target.submit_all((0..runs).map(request)).await?;
        self.wait_for_finished(runs).await?;
        wait_until_idle(&self.pids).await;
        let cluster = &self.target.cluster;
        let kv = raft_tests::store_client(cluster, &cluster.endpoints, EtcdOptions::default());
        let templates = history::templates(&kv).await?;
        for copy in 1..=copies {
            history::write_copy(&kv, &templates, copy).await?;
        }
        self.wait_for_finished(runs * (1 + copies)).await
    }
}

/// Runs a program, and fails unless it succeeds.
pub(super) async fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().await;
    let program = command.as_std().get_program().display();
    let output = output.with_context(|| format!("failed to start {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Returns the mean cost of `count` consecutive runs of a program, which calls these servers.
pub(super) async fn cost_of_program(servers: &[u32], count: usize, command: &mut Command) -> Result<Cost> {
    let repeat = async {
        for _ in 0..count {
            run(command).await?;
        }
        Ok(())
    };
    Cost::of(servers, count, repeat).await
}

/// Returns a shell command that ends at its first failure.
pub(super) fn shell(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]);
    shell
}
