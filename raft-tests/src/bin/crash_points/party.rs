//! A node as the process that it is.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use icp_store::transport::Transport;
use testkit::Cluster;
use testkit::rest::connector_of;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::client::Target;
use crate::judge::{BOUND, Disk};

/// Dropped, it is killed.
pub struct Party {
    name: String,
    work_dir: PathBuf,
    target: Target,
    process: Child,
    tell: ChildStdin,
    says: Lines<BufReader<ChildStdout>>,
}

impl Party {
    /// Starts the node `name` with the directory and the certificate of the cluster's node of that name, and returns when it is registered.
    pub async fn start(name: &str, cluster: &Cluster) -> Result<Self> {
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
        let tell = process.stdin.take().context("stdin is piped")?;
        let says = BufReader::new(process.stdout.take().context("stdout is piped")?).lines();
        // Only a dispatcher or a node may call a node.
        let transport = Transport::new(connector_of(&cluster.files_of("dispatcher-1"), true), true);
        let target = Target { transport, address: String::new() };
        let mut party = Self { name: name.to_owned(), work_dir, target, process, tell, says };
        party.target.address = party.line("registered").await?;
        Ok(party)
    }

    pub fn target(&self) -> Target {
        self.target.clone()
    }

    pub fn disk(&self) -> Disk<'_> {
        Disk { node: &self.name, work_dir: &self.work_dir }
    }

    /// Whoever comes to the step of the point in this place of the table is held there.
    pub async fn set_trap(&mut self, place: usize) -> Result<()> {
        self.tell.write_all(format!("trap {place}\n").as_bytes()).await?;
        self.line("armed").await.map(drop)
    }

    /// Somebody came to the step.
    pub async fn sprung(&mut self) -> Result<()> {
        self.line("sprung").await.map(drop)
    }

    /// Whoever is held goes on.
    pub async fn go_on(&mut self) -> Result<()> {
        Ok(self.tell.write_all(b"go\n").await?)
    }

    /// SIGKILL; returns when the process is gone.
    pub async fn kill(&mut self) -> Result<()> {
        ensure!(self.process.try_wait()?.is_none(), "node {} ended before it was killed", self.name);
        Ok(self.process.kill().await?)
    }

    /// The rest of the next line, which must begin with `word`.
    async fn line(&mut self, word: &str) -> Result<String> {
        let line = timeout(BOUND, self.says.next_line()).await;
        let line = line.with_context(|| format!("node {} is not {word} within {BOUND:?}", self.name))??;
        match line.as_deref().and_then(|line| line.strip_prefix(word)) {
            Some(rest) => Ok(rest.trim().to_owned()),
            None => bail!("node {} says {line:?} instead of {word}", self.name),
        }
    }
}
