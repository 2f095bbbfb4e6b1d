//! Clusters on loopback: an etcd, a store of ours under etcd's command line, or what else answers on a port.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};

/// How long a start may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// Between two looks whether a server serves.
const LOOK: Duration = Duration::from_millis(20);

/// The processes; they end with this value.
pub struct Servers {
    commands: Vec<Command>,
    processes: Vec<Child>,
    serves: fn(&str) -> bool,
    dir: PathBuf,
    /// HOST:PORT for clients, of each member.
    pub addresses: Vec<String>,
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // Both only fail if it has ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Servers {
    /// Starts so many of `command` with etcd's flags as one cluster, with empty data directories in `dir`, and waits until
    /// all serve.
    pub fn start(members: usize, command: impl Fn() -> Command, dir: &Path) -> anyhow::Result<Self> {
        let ports = free_addresses(2 * members)?;
        let (clients, peers) = ports.split_at(members);
        let cluster: Vec<String> =
            peers.iter().zip(1..).map(|(peer, number)| format!("n{number}=http://{peer}")).collect();
        let with_flags = |member: usize| {
            let (name, client, peer) = (
                format!("n{}", member + 1),
                format!("http://{}", clients[member]),
                format!("http://{}", peers[member]),
            );
            let mut command = command();
            command.args(["--name", &name, "--data-dir"]).arg(dir.join(&name));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &cluster.join(",")]);
            command
        };
        Self::spawn((0..members).map(with_flags).collect(), clients.to_vec(), dir, is_healthy)
    }

    /// Starts a program that takes connections at the address after its `--listen`.
    pub fn start_one(mut command: Command, dir: &Path) -> anyhow::Result<Self> {
        let addresses = free_addresses(1)?;
        command.args(["--listen", &addresses[0]]);
        Self::spawn(vec![command], addresses, dir, |address| TcpStream::connect(address).is_ok())
    }

    /// Process ids, in the order of the addresses.
    pub fn pids(&self) -> Vec<String> {
        self.processes.iter().map(|process| process.id().to_string()).collect()
    }

    /// True while the first of them writes a checkpoint, if it is a store of ours.
    pub fn writes_checkpoint(&self) -> bool {
        let mut entries = fs::read_dir(self.dir.join("n1/checkpoints")).into_iter().flatten().flatten();
        entries.any(|entry| entry.path().extension().is_some_and(|ending| ending == "building"))
    }

    /// Kills all of them, starts them again, and says how long it took until each served.
    pub fn kill_and_start(&mut self) -> anyhow::Result<Duration> {
        for process in &mut self.processes {
            process.kill()?;
            process.wait()?;
        }
        let since = Instant::now();
        for (process, command) in self.processes.iter_mut().zip(&mut self.commands) {
            *process = command.spawn()?;
        }
        self.await_all()?;
        Ok(since.elapsed())
    }

    fn spawn(
        commands: Vec<Command>,
        addresses: Vec<String>,
        dir: &Path,
        serves: fn(&str) -> bool,
    ) -> anyhow::Result<Self> {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        fs::create_dir_all(dir)?;
        let processes = Vec::new();
        let mut servers = Self { commands, processes, serves, dir: dir.to_owned(), addresses };
        let log = File::create(dir.join("log"))?;
        for command in &mut servers.commands {
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
            servers.processes.push(command.spawn().with_context(|| format!("starting {command:?}"))?);
        }
        servers.await_all()?;
        Ok(servers)
    }

    fn await_all(&mut self) -> anyhow::Result<()> {
        let end = Instant::now() + PATIENCE;
        while !self.addresses.iter().all(|address| (self.serves)(address)) {
            for process in &mut self.processes {
                if let Some(status) = process.try_wait()? {
                    bail!("a server ended with {status}: see {}", self.dir.join("log").display());
                }
            }
            if Instant::now() > end {
                bail!("a server does not serve after {PATIENCE:?}: see {}", self.dir.join("log").display());
            }
            std::thread::sleep(LOOK);
        }
        Ok(())
    }
}

/// All of them are held until all are chosen.
fn free_addresses(count: usize) -> std::io::Result<Vec<String>> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

fn is_healthy(address: &str) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        write!(stream, "GET /health HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    ask().is_ok_and(|answer| answer.contains(r#""health":"true""#))
}
