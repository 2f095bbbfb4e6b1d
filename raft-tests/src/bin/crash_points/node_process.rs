//! Starts a jobmaster node as a child process of the crash test, and makes it pause at a crash point: one step of a
//! package operation. Commands and events are lines on the child's stdin and stdout. [`crate::node`] is the child's side.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use package_files::transport::Transport;
use testkit::Cluster;
use testkit::rest::connector_of;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::checks::{Disk, TIMEOUT};
use crate::client::Target;

/// A running node. Dropping it kills the process.
pub(crate) struct NodeProcess {
    name: String,
    work_dir: PathBuf,
    target: Target, // The node's address, and a client for its package API.
    process: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl NodeProcess {
    /// Starts a node with the directory and certificate of the cluster's node `name`, and waits until it has registered.
    pub(crate) async fn start(name: &str, cluster: &Cluster) -> Result<Self> {
        let dir = cluster.path();
        let urls: Vec<_> = cluster.endpoints.iter().map(|endpoint| cluster.url(endpoint)).collect();
        let work_dir = dir.join(name).join("work");
        std::fs::create_dir_all(&work_dir)?;
        let log = std::fs::File::options().create(true).append(true).open(dir.join(format!("{name}.log")))?;
        let mut process = Command::new(std::env::current_exe()?)
            .args(["node", name, &urls.join(",")])
            .args([&work_dir, &dir.join("fake-java"), &cluster.files_of(name)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        let stdin = process.stdin.take().context("stdin is piped")?;
        let stdout = BufReader::new(process.stdout.take().context("stdout is piped")?).lines();
        // The test uses a dispatcher's certificate, because only a dispatcher or a node may call a node.
        let transport = Transport::new(connector_of(&cluster.files_of("dispatcher-1"), true), true);
        let target = Target { transport, address: String::new() };
        let mut node = Self { name: name.to_owned(), work_dir, target, process, stdin, stdout };
        node.target.address = node.expect_line("registered").await?;
        Ok(node)
    }

    pub(crate) fn target(&self) -> Target {
        self.target.clone()
    }

    pub(crate) fn disk(&self) -> Disk<'_> {
        Disk { node: &self.name, work_dir: &self.work_dir }
    }

    /// Makes the node pause at the crash point with this index in `points::points()`.
    pub(crate) async fn set_trap(&mut self, index: usize) -> Result<()> {
        self.stdin.write_all(format!("trap {index}\n").as_bytes()).await?;
        self.expect_line("armed").await.map(drop)
    }

    pub(crate) async fn wait_until_paused(&mut self) -> Result<()> {
        self.expect_line("sprung").await.map(drop)
    }

    pub(crate) async fn resume(&mut self) -> Result<()> {
        Ok(self.stdin.write_all(b"go\n").await?)
    }

    pub(crate) async fn kill(&mut self) -> Result<()> {
        ensure!(self.process.try_wait()?.is_none(), "node {} exited before it was killed", self.name);
        Ok(self.process.kill().await?)
    }

    /// Reads the next line, which must start with `keyword`, and returns the rest of it.
    async fn expect_line(&mut self, keyword: &str) -> Result<String> {
        let line = timeout(TIMEOUT, self.stdout.next_line()).await;
        let line =
            line.with_context(|| format!("node {} printed no {keyword} in {TIMEOUT:?}", self.name))??;
        match line.as_deref().and_then(|line| line.strip_prefix(keyword)) {
            Some(rest) => Ok(rest.trim().to_owned()),
            None => bail!("node {} printed {line:?} instead of {keyword}", self.name),
        }
    }
}
