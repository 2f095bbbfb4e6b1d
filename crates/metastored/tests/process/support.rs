//! Running the binary as an operator does, and asking it over HTTP.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio},
    sync::mpsc::{Receiver, channel},
    time::{Duration, Instant},
};

use tempfile::TempDir;
use testkit::{OwnFaults, Signal, eventually, own_faults::logs_in, send_signal};

/// How long anything may take.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The binary, without anything of the environment that could configure it.
pub fn metastored(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metastored"));
    let configures =
        |name: &str| ["METASTORED_", "ETCD_", "NOTIFY_SOCKET"].iter().any(|it| name.starts_with(it));
    for (name, _) in std::env::vars_os().filter(|(name, _)| configures(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command.args(args);
    command
}

/// Runs it to its end, which comes by itself.
pub fn run(args: &[&str]) -> Output {
    metastored(args).stdin(Stdio::null()).output().unwrap()
}

/// The output of a process. A thread reads it to its end, so that a wait for a line can time out.
pub struct Lines(Receiver<String>);

impl Lines {
    pub fn of(pipe: impl Read + Send + 'static) -> Self {
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            BufReader::new(pipe).lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
        });
        Self(lines)
    }

    /// Returns the lines that follow, until the output ends or [`PATIENCE`] has passed. The limit is for all lines
    /// together, because a process that waits in vain keeps logging.
    pub fn following(&self) -> impl Iterator<Item = String> {
        let deadline = Instant::now() + PATIENCE;
        std::iter::from_fn(move || self.0.recv_timeout(deadline.checked_duration_since(Instant::now())?).ok())
    }
}

/// Waits for the line that a process prints when it is ready. Returns `None` if it ends first, or takes too long.
pub fn ready_line(stdout: ChildStdout) -> Option<String> {
    Lines::of(stdout).following().find(|line| line.starts_with("ready "))
}

/// A standalone process on free ports. Dropped, it is killed and its log is checked.
///
/// It is not secured: `standalone` is the loopback default, and rejects `security.enable`.
pub struct Standalone {
    child: Child,
    logs: TempDir,
    /// HOST:PORT of the store.
    pub client: String,
    /// HOST:PORT of the REST front.
    pub rest: String,
}

impl Standalone {
    /// Starts one and waits for its ready line.
    pub fn start(data_dir: &Path) -> Self {
        let set = format!("data-dir={}", data_dir.display());
        let mut command = metastored(&["standalone", "--ports", "free", "--set", &set]);
        let logs = tempfile::tempdir().unwrap();
        let log = File::create(logs.path().join("standalone.log")).unwrap();
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let ready = ready_line(child.stdout.take().unwrap()).expect("the process did not become ready");
        assert!(ready.starts_with("ready standalone"), "{ready}");
        let field = |name: &str| ready.split(name).nth(1).unwrap().split(' ').next().unwrap().to_owned();
        Self { child, logs, client: field("client="), rest: field("rest=http://") }
    }

    /// SIGTERM, and how it ended.
    pub fn stop(&mut self) -> ExitStatus {
        terminate(&mut self.child)
    }
}

/// SIGTERM, and how the process ended.
pub fn terminate(child: &mut Child) -> ExitStatus {
    send_signal(child.id(), Signal::TERM);
    eventually(PATIENCE, "the exit after SIGTERM", || child.try_wait().unwrap().ok_or("it runs".to_owned()))
}

impl Drop for Standalone {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        OwnFaults::default().assert_none(&logs_in(self.logs.path()));
    }
}

/// GET: status and body.
pub fn get(address: &str, path: &str) -> (u16, String) {
    let (head, body) = ask(address, "GET", path, "application/openmetrics-text");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body)
}

/// A request: the head of the answer, and its body.
pub fn ask(address: &str, method: &str, path: &str, accept: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "{method} {path} HTTP/1.0\r\nHost: {address}\r\nAccept: {accept}\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

/// Asks until the answer is 200, bounded.
pub fn wait_until_ok(address: &str, path: &str) -> String {
    eventually(PATIENCE, path, || match get(address, path) {
        (200, body) => Ok(body),
        (status, body) => Err(format!("{status} {body}")),
    })
}

/// Runs the named test again in its own mount and network namespaces. True in that process, which runs the body of the
/// test. Skips the test where the system allows no namespaces.
pub fn in_own_namespaces(test: &str) -> bool {
    let user = if rustix::process::geteuid().is_root() { "--mount" } else { "--map-root-user" };
    let unshare = ["unshare", user, "--mount", "--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"];
    !testkit::lacks_program("ip")
        && !testkit::lacks_namespaces(&unshare)
        && testkit::in_own_process(test, &unshare)
}

/// Runs `mount`. Only for tests in their own namespaces.
pub fn mount(args: &[&str], at: &Path) {
    assert!(Command::new("mount").args(args).arg(at).status().unwrap().success());
}
