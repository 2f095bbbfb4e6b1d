//! Shared helpers that run the `metastored` binary and send HTTP requests to it.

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

/// The limit on every wait. It is generous, so that a busy machine does not fail a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The exit code of a failure at run time.
pub(crate) const EXIT_FAILURE: i32 = 1;
/// The exit code for an invalid command line or configuration.
pub(crate) const EXIT_USAGE: i32 = 2;

/// Returns a command for the binary, without the environment variables that could configure it.
pub(crate) fn metastored(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metastored"));
    let is_setting =
        |name: &str| ["METASTORED_", "ETCD_", "NOTIFY_SOCKET"].iter().any(|prefix| name.starts_with(prefix));
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command.args(args);
    command
}

/// Runs the binary with arguments that make it exit by itself, and returns its output.
pub(crate) fn run(args: &[&str]) -> Output {
    metastored(args).stdin(Stdio::null()).output().unwrap()
}

/// The output of a process. A thread reads it to its end, so that a wait for a line can time out.
pub(crate) struct Lines(Receiver<String>);

impl Lines {
    pub(crate) fn of(pipe: impl Read + Send + 'static) -> Self {
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            BufReader::new(pipe).lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
        });
        Self(lines)
    }

    /// Returns the next lines, until the output ends or [`TIMEOUT`] has passed. The limit applies to all lines
    /// together, because a process that is stuck may keep logging.
    pub(crate) fn following(&self) -> impl Iterator<Item = String> {
        let deadline = Instant::now() + TIMEOUT;
        std::iter::from_fn(move || {
            let remaining = deadline.checked_duration_since(Instant::now())?;
            self.0.recv_timeout(remaining).ok()
        })
    }
}

/// Waits for the line that a process prints when it is ready. Returns `None` if the process exits first or times out.
pub(crate) fn ready_line(stdout: ChildStdout) -> Option<String> {
    Lines::of(stdout).following().find(|line| line.starts_with("ready "))
}

/// A standalone process on free ports. On drop, the process is killed and its log is checked for internal errors.
///
/// The process is not secured, because `standalone` is meant for loopback use and rejects `security.enable`.
pub(crate) struct Standalone {
    child: Child,
    logs: TempDir,
    pub faults: OwnFaults,
    /// HOST:PORT of the store.
    pub client: String,
    /// HOST:PORT of the REST server.
    pub rest: String,
}

impl Standalone {
    /// Starts the process and waits for its ready line.
    pub(crate) fn start(data_dir: &Path) -> Self {
        Self::start_with(data_dir, &[])
    }

    /// Like [`Self::start`], with further settings as `KEY=VALUE`.
    pub(crate) fn start_with(data_dir: &Path, settings: &[&str]) -> Self {
        let set = format!("data-dir={}", data_dir.display());
        let mut command = metastored(&["standalone", "--ports", "free", "--set", &set]);
        command.args(settings.iter().flat_map(|setting| ["--set", setting]));
        let logs = tempfile::tempdir().unwrap();
        let log = File::create(logs.path().join("standalone.log")).unwrap();
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let ready = ready_line(child.stdout.take().unwrap()).expect("the process did not become ready");
        assert!(ready.starts_with("ready standalone"), "{ready}");
        // The ready line has fields such as `client=HOST:PORT`, separated by spaces.
        let field = |name: &str| ready.split(name).nth(1).unwrap().split(' ').next().unwrap().to_owned();
        Self {
            child,
            logs,
            faults: OwnFaults::default(),
            client: field("client="),
            rest: field("rest=http://"),
        }
    }

    /// Returns what the process has logged.
    pub(crate) fn log(&self) -> String {
        logs_in(self.logs.path()).into_values().collect()
    }

    /// Sends SIGTERM and returns the exit status.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        terminate(&mut self.child)
    }
}

/// Sends SIGTERM, waits for the process to exit, and returns its exit status.
pub(crate) fn terminate(child: &mut Child) -> ExitStatus {
    send_signal(child.id(), Signal::TERM);
    eventually(TIMEOUT, "the exit after SIGTERM", || {
        child.try_wait().unwrap().ok_or("still running".to_owned())
    })
}

impl Drop for Standalone {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.faults.assert_none(&logs_in(self.logs.path()));
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct HttpResponse<Body = String> {
    pub status: u16,
    pub body: Body,
}

pub(crate) fn get(address: &str, path: &str) -> HttpResponse {
    let (head, body) = http_request(address, "GET", path, "application/openmetrics-text");
    HttpResponse { status: head.split(' ').nth(1).unwrap().parse().unwrap(), body }
}

/// Sends an HTTP request and returns the head and the body of the response.
pub(crate) fn http_request(address: &str, method: &str, path: &str, accept: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "{method} {path} HTTP/1.0\r\nHost: {address}\r\nAccept: {accept}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

/// Repeats a GET until it returns 200, and returns the body. Panics after [`TIMEOUT`].
pub(crate) fn wait_until_ok(address: &str, path: &str) -> String {
    eventually(TIMEOUT, path, || match get(address, path) {
        HttpResponse { status: 200, body } => Ok(body),
        HttpResponse { status, body } => Err(format!("{status} {body}")),
    })
}

/// Runs the named test again in a child process with its own mount and network namespaces. Returns true only in that
/// child, which then runs the body of the test. Skips the test if the system does not allow namespaces.
pub(crate) fn in_own_namespaces(test: &str) -> bool {
    // Root needs no user namespace, so it repeats `--mount` as a placeholder.
    let user = if rustix::process::geteuid().is_root() { "--mount" } else { "--map-root-user" };
    let unshare = ["unshare", user, "--mount", "--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"];
    !testkit::lacks_program("ip")
        && !testkit::lacks_namespaces(&unshare)
        && testkit::in_own_process(test, &unshare)
}

/// Runs `mount`. Only for tests in their own namespaces.
pub(crate) fn mount(args: &[&str], at: &Path) {
    assert!(Command::new("mount").args(args).arg(at).status().unwrap().success());
}
