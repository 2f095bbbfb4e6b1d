//! A helper that runs `metastored etcd` and reads its JSON log line by line.
//!
//! The process has no security settings beyond its flags, because these tests are about etcd's own behaviour.

use std::process::{Child, Command, ExitStatus, Stdio};

use serde_json::Value;

use crate::support::{Lines, metastored, terminate};

/// Flags that make a single member listen on free ports.
pub(crate) const FREE_PORT_FLAGS: &[&str] =
    &["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"];

/// A `metastored etcd` process, which is killed when dropped.
pub(crate) struct Member {
    child: Child,
    lines: Lines,
    /// The log lines that have been read so far.
    pub log: Vec<Value>,
}

impl Member {
    /// Starts `metastored etcd FLAG...`.
    pub(crate) fn start(flags: &[&str]) -> Self {
        Self::start_with(flags, |_| ())
    }

    /// Like [`Self::start`]. `prepare` can change the command first, for example to set its environment.
    pub(crate) fn start_with(flags: &[&str], prepare: impl FnOnce(&mut Command)) -> Self {
        let mut command = metastored(&[&["etcd"], flags].concat());
        prepare(&mut command);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = Lines::of(child.stderr.take().unwrap());
        Self { child, lines, log: Vec::new() }
    }

    /// Reads the log up to the next line whose message contains `text`, and returns that line.
    pub(crate) fn wait_for(&mut self, text: &str) -> &Value {
        for line in self.lines.following() {
            self.log.push(parse(&line));
            if self.log.last().unwrap()["msg"].as_str().unwrap().contains(text) {
                return self.log.last().unwrap();
            }
        }
        panic!("{text:?} was not logged:\n{:#?}", self.log)
    }

    /// Waits until the member serves requests, and returns the HOST:PORT of its client port.
    pub(crate) fn ready(&mut self) -> String {
        let client = self.wait_for("replica started")["client"].as_str().unwrap().to_owned();
        self.wait_for("ready to serve client requests");
        client
    }

    /// Sends SIGTERM, reads the rest of the log, and returns the exit status.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        let status = terminate(&mut self.child);
        self.log.extend(self.lines.following().map(|line| parse(&line)));
        status
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|_| panic!("a log line is not JSON: {line}"))
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
