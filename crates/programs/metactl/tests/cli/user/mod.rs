//! Runs `metactl` as a user with an empty environment and a home directory of its own.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::Command,
    sync::mpsc,
};

use crate::{exit, test_cluster::CommandResult};

/// The default context, relative to the home directory.
pub(crate) const DEFAULT_CONTEXT: &str = ".config/metastore/context.toml";

/// The response body of a dispatcher whose store has no records.
pub(crate) const NO_RECORDS: &str = r#"{"revision":1,"records":[]}"#;

/// A user with a temporary home directory, which is also the working directory of its commands.
pub(crate) struct User {
    home: tempfile::TempDir,
}

impl User {
    pub(crate) fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes a file that only this user can read.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), content).unwrap();
        self.chmod(name, 0o600);
    }

    pub(crate) fn chmod(&self, name: &str, mode: u32) {
        std::fs::set_permissions(self.path(name), std::fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Builds the command for a command line. Leading `NAME=VALUE` words set environment variables.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ').peekable();
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.env_clear().env("HOME", self.home.path()).env("METACTL_COMMAND_TIMEOUT", "15s");
        while let Some(variable) = words.next_if(|word| word.contains('=')) {
            command.envs(variable.split_once('='));
        }
        command.current_dir(self.home.path()).args(words);
        command
    }

    pub(crate) fn run(&self, line: &str) -> CommandResult {
        self.command(line).output().unwrap().into()
    }

    /// Runs a command line, and asserts that it exits with `code` and prints `text`. Returns stdout followed by stderr.
    #[track_caller]
    pub(crate) fn expect(&self, line: &str, code: i32, text: &str) -> String {
        let result = self.run(line);
        let printed = result.stdout + &result.stderr;
        assert!(result.code == code && printed.contains(text), "{line}: exit {}: {printed}", result.code);
        printed
    }

    /// Runs a command line, and asserts that it succeeds. Returns stdout followed by stderr.
    #[track_caller]
    pub(crate) fn succeeds(&self, line: &str) -> String {
        self.expect(line, exit::OK, "")
    }
}

/// An HTTP server with one fixed response.
pub(crate) struct Mock {
    address: SocketAddr,
    requests: mpsc::Receiver<String>,
}

impl Mock {
    /// Starts the server. `head` is the response's status, followed by any headers.
    pub(crate) fn start(head: &str, body: &str) -> Self {
        Self::start_at(testkit::own_port(), head, body)
    }

    pub(crate) fn start_at(address: SocketAddr, head: &str, body: &str) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = mpsc::channel();
        let response =
            format!("HTTP/1.1 {head}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let request_head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let _ = sender.send(request_head.join("\n"));
                let _ = stream.write_all(response.as_bytes());
            }
        });
        Self { address, requests }
    }

    /// Starts a mock of a dispatcher whose store has no records.
    pub(crate) fn dispatcher() -> Self {
        Self::start("200 OK", NO_RECORDS)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the bearer token of each request since the last call, or an empty string for a request without one.
    pub(crate) fn tokens(&self) -> Vec<String> {
        let token = |head: String| {
            head.lines()
                .find_map(|line| line.strip_prefix("authorization: Bearer "))
                .unwrap_or_default()
                .to_owned()
        };
        self.requests.try_iter().map(token).collect()
    }
}

/// Returns a loopback address on which nothing listens.
pub(crate) fn closed_port() -> String {
    testkit::closed_port().to_string()
}
