//! Starts servers on loopback: a cluster of etcd or of `metastored etcd`, or any program that listens on a port.
//!
//! The servers get only the security that etcd's flags configure, so that etcd and Metastore are compared on equal terms.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Servers {
    commands: Vec<Command>,
    processes: Vec<Child>,
    is_ready: fn(&str) -> bool,
    dir: PathBuf,
    /// HOST:PORT for clients, of each member.
    pub addresses: Vec<String>,
    /// The address of each member's health check, without TLS.
    health_addresses: Vec<String>,
    /// The directory of the certificates, if clients need mutual TLS.
    pub tls: Option<PathBuf>,
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // Both fail only if the process has already exited.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Servers {
    /// Starts a cluster of `members` processes of `command`, which takes etcd's flags. They get empty data directories in `dir`.
    /// Waits until all are healthy.
    pub(crate) fn start(members: usize, command: impl Fn() -> Command, dir: &Path) -> anyhow::Result<Self> {
        Self::start_with(members, command, dir, None)
    }

    /// Like [`Self::start`]. With `tls`, a directory from [`issue_certificates`], both ports use mutual TLS.
    pub(crate) fn start_with(
        members: usize,
        command: impl Fn() -> Command,
        dir: &Path,
        tls: Option<&Path>,
    ) -> anyhow::Result<Self> {
        Self::start_behind(members, command, dir, tls, |peer| Ok(peer.to_owned()))
    }

    /// Like [`Self::start_with`], behind proxies. `advertise` maps a member's peer address to the one that the others dial.
    pub(crate) fn start_behind(
        members: usize,
        command: impl Fn() -> Command,
        dir: &Path,
        tls: Option<&Path>,
        advertise: impl FnMut(&str) -> anyhow::Result<String>,
    ) -> anyhow::Result<Self> {
        let ports = free_addresses(3 * members)?;
        let (clients, others) = ports.split_at(members);
        let (peers, metrics) = others.split_at(members);
        let (scheme, health_addresses) = if tls.is_some() { ("https", metrics) } else { ("http", clients) };
        let advertised: Vec<String> =
            peers.iter().map(String::as_str).map(advertise).collect::<Result<_, _>>()?;
        let cluster: Vec<String> =
            advertised.iter().zip(1..).map(|(peer, number)| format!("n{number}={scheme}://{peer}")).collect();
        let with_flags = |member: usize| {
            let name = format!("n{}", member + 1);
            let client = format!("{scheme}://{}", clients[member]);
            let peer = format!("{scheme}://{}", peers[member]);
            let mut command = command();
            command.args(["--name", &name, "--data-dir"]).arg(dir.join(&name));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer]);
            command.args(["--initial-advertise-peer-urls", &format!("{scheme}://{}", advertised[member])]);
            command.args(["--initial-cluster", &cluster.join(",")]);
            if let Some(tls) = tls {
                command.args(["--listen-metrics-urls", &format!("http://{}", metrics[member])]);
                for prefix in ["--", "--peer-"] {
                    command.arg(format!("{prefix}client-cert-auth=true"));
                    for (flag, file) in [
                        ("cert-file", "server.crt"),
                        ("key-file", "server.key"),
                        ("trusted-ca-file", "ca.crt"),
                    ] {
                        command.arg(format!("{prefix}{flag}")).arg(tls.join(file));
                    }
                }
            }
            command
        };
        let mut servers =
            Self::spawn((0..members).map(with_flags).collect(), health_addresses.to_vec(), dir, is_healthy)?;
        (servers.addresses, servers.tls) = (clients.to_vec(), tls.map(Path::to_owned));
        Ok(servers)
    }

    /// Starts a program that takes connections at the address after its `--listen`.
    pub(crate) fn start_one(mut command: Command, dir: &Path) -> anyhow::Result<Self> {
        let addresses = free_addresses(1)?;
        command.args(["--listen", &addresses[0]]);
        Self::spawn(vec![command], addresses, dir, |address| TcpStream::connect(address).is_ok())
    }

    /// Starts one member without adding flags to `command`, and waits until it is healthy at `address`. Logs to `dir`.
    pub(crate) fn start_at(command: Command, address: &str, dir: &Path) -> anyhow::Result<Self> {
        Self::spawn(vec![command], vec![address.to_owned()], dir, is_healthy)
    }

    /// Process ids, in the order of the addresses.
    pub(crate) fn pids(&self) -> Vec<String> {
        self.processes.iter().map(|process| process.id().to_string()).collect()
    }

    /// Whether the first member is writing a checkpoint (Raft snapshot). It is always false for etcd.
    pub(crate) fn writes_checkpoint(&self) -> bool {
        let mut entries = ["n1/checkpoints", "n1/tables"]
            .into_iter()
            .flat_map(|dir| fs::read_dir(self.dir.join(dir)))
            .flatten()
            .flatten();
        entries.any(|entry| entry.path().extension().is_some_and(|extension| extension == "building"))
    }

    pub(crate) fn kill(&mut self, member: usize) -> std::io::Result<()> {
        self.processes[member].kill()
    }

    pub(crate) fn has_exited(&mut self, member: usize) -> std::io::Result<bool> {
        Ok(self.processes[member].try_wait()?.is_some())
    }

    /// Kills and restarts all members, and returns the time until all are healthy.
    pub(crate) fn kill_and_start(&mut self) -> anyhow::Result<Duration> {
        for process in &mut self.processes {
            process.kill()?;
            process.wait()?;
        }
        let started = Instant::now();
        for (process, command) in self.processes.iter_mut().zip(&mut self.commands) {
            *process = command.spawn()?;
        }
        self.wait_until_ready()?;
        Ok(started.elapsed())
    }

    fn spawn(
        commands: Vec<Command>,
        addresses: Vec<String>,
        dir: &Path,
        is_ready: fn(&str) -> bool,
    ) -> anyhow::Result<Self> {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        fs::create_dir_all(dir)?;
        let processes = Vec::new();
        let mut servers = Self {
            commands,
            processes,
            is_ready,
            dir: dir.to_owned(),
            health_addresses: addresses.clone(),
            addresses,
            tls: None,
        };
        let log = File::create(dir.join("log"))?;
        for command in &mut servers.commands {
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
            servers.processes.push(command.spawn().with_context(|| format!("starting {command:?}"))?);
        }
        servers.wait_until_ready()?;
        Ok(servers)
    }

    fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !self.health_addresses.iter().all(|address| (self.is_ready)(address)) {
            for process in &mut self.processes {
                if let Some(status) = process.try_wait()? {
                    bail!("a server ended with {status}: see {}", self.dir.join("log").display());
                }
            }
            if Instant::now() > deadline {
                bail!("not healthy after {START_TIMEOUT:?}: see {}", self.dir.join("log").display());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Writes a CA, a server certificate and a client certificate for 127.0.0.1 into `dir`, with OpenSSL.
pub(crate) fn issue_certificates(dir: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(dir)?;
    let leaf =
        "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for (name, signing) in [("ca", ""), ("server", leaf), ("client", leaf)] {
        let arguments = format!(
            "req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {signing}"
        );
        let output = Command::new("openssl").args(arguments.split_whitespace()).current_dir(dir).output();
        let output = output.context("running openssl")?;
        if !output.status.success() {
            bail!("openssl {arguments} failed: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
    Ok(())
}

/// Returns unused loopback addresses. They are distinct, because all stay bound until the last is chosen.
pub(crate) fn free_addresses(count: usize) -> std::io::Result<Vec<String>> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

fn is_healthy(address: &str) -> bool {
    let get_health = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        write!(stream, "GET /health HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    get_health().is_ok_and(|response| response.contains(r#""health":"true""#))
}
