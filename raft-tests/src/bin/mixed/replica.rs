//! Runs one replica of the rolling-upgrade test, with the latest release's binaries or with this version's. The replica
//! keeps its data directory and ports across restarts.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use kv_types::limits::FEATURE_LEVEL;
use rustix::process::{Pid, Signal, kill_process};

const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Replica {
    name: String,
    pub client_address: String,
    peer_address: String,
    initial_cluster: String,
    dir: PathBuf,
    process: Option<Child>,
}

impl Drop for Replica {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // Both calls fail only if the process has already exited.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Replica {
    /// Configures the members of a cluster in `dir`, without starting them.
    pub(crate) fn cluster(count: usize, dir: &Path) -> anyhow::Result<Vec<Self>> {
        // Each replica gets a client port and a peer port. All listeners stay open until the end, so the ports differ.
        let ports =
            (0..2 * count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let ports = ports
            .iter()
            .map(|port| Ok(port.local_addr()?.to_string()))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let named = || (1..=count).zip(ports.chunks(2)).map(|(number, ports)| (format!("r{number}"), ports));
        let initial_cluster: Vec<String> =
            named().map(|(name, ports)| format!("\"{name}={}\"", ports[1])).collect();
        let replica = |(name, ports): (String, &[String])| Self {
            name,
            client_address: ports[0].clone(),
            peer_address: ports[1].clone(),
            initial_cluster: format!("[{}]", initial_cluster.join(",")),
            dir: dir.to_owned(),
            process: None,
        };
        std::fs::create_dir_all(dir)?;
        Ok(named().map(replica).collect())
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.name))
    }

    /// Starts the `metastored` in the directory `binaries`.
    pub(crate) fn start(&mut self, binaries: &Path) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut command = Command::new(binaries.join("metastored"));
        command.arg("replica");
        for (key, value) in [
            ("node.name", &self.name),
            ("data-dir", &self.dir.join(&self.name).display().to_string()),
            ("cluster.initial", &self.initial_cluster),
            ("listen.client", &self.client_address),
            ("listen.peer", &self.peer_address),
            // Small, so that logs are purged often and lagging replicas need a checkpoint transfer.
            ("checkpoint.min-log-bytes", &"16KiB".to_owned()),
        ] {
            command.args(["--set", &format!("{key}={value}")]);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(command.spawn().with_context(|| format!("starting {command:?}"))?);
        Ok(())
    }

    /// Fails if the process has exited unexpectedly.
    pub(crate) fn ensure_running(&mut self) -> anyhow::Result<()> {
        let exit = self.process.as_mut().map(Child::try_wait).transpose()?.flatten();
        exit.map_or(Ok(()), |status| {
            bail!("{} exited with {status}: see {}", self.name, self.log_path().display())
        })
    }

    /// Sends SIGTERM, and requires a clean exit.
    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        self.ensure_running()?;
        let process = self.process.as_ref().context("the replica was not started")?;
        kill_process(Pid::from_child(process), Signal::TERM)?;
        let status = self.wait_for_exit().await?;
        ensure!(status.success(), "{} exited with {status}: see {}", self.name, self.log_path().display());
        Ok(())
    }

    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        self.ensure_running()?;
        let mut process = self.process.take().context("the replica was not started")?;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    async fn wait_for_exit(&mut self) -> anyhow::Result<ExitStatus> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let mut process = self.process.take().context("the replica was not started")?;
        while Instant::now() < deadline {
            if let Some(status) = process.try_wait()? {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        process.kill()?;
        process.wait()?;
        bail!("{} did not exit within {EXIT_TIMEOUT:?}: see {}", self.name, self.log_path().display())
    }

    /// Starts an old version, which must reject the data. Returns its error message, which must name the data's format
    /// version (feature level) and `old_max_level`, the highest one that the old version reads.
    pub(crate) async fn expect_data_rejected(
        &mut self,
        old: &Path,
        old_max_level: u32,
    ) -> anyhow::Result<String> {
        let log_start = std::fs::read(self.log_path())?.len();
        self.start(old)?;
        let status = self.wait_for_exit().await?;
        let log = std::fs::read(self.log_path())?;
        let output = String::from_utf8_lossy(&log[log_start..]).trim().to_owned();
        ensure!(!status.success(), "{} started on newer data and exited with {status}: {output}", self.name);
        let last_line = output.lines().last().unwrap_or_default().to_owned();
        let names_both = last_line.contains(&format!("version {FEATURE_LEVEL}"))
            && last_line.contains(&format!("reads {old_max_level}"));
        ensure!(names_both, "{} exited with {status} without naming both levels: {last_line}", self.name);
        Ok(last_line)
    }
}
