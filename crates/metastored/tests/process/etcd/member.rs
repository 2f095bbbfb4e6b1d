//! A running `metastored etcd`, its log read line by line.
//!
//! It is secured only as far as its flags say: the subject of these tests is etcd's own behaviour.

use std::process::{Child, Command, ExitStatus, Stdio};

use serde_json::Value;

use crate::support::{Lines, metastored, terminate};

/// Flags of a member alone, on free ports.
pub const ALONE: &[&str] =
    &["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"];

/// A process; killed when dropped.
pub struct Member {
    child: Child,
    lines: Lines,
    /// The lines that were read.
    pub log: Vec<Value>,
}

impl Member {
    /// Starts `metastored etcd FLAG...` with what else `prepare` says.
    pub fn start(flags: &[&str], prepare: impl FnOnce(&mut Command)) -> Self {
        let mut command = metastored(&[&["etcd"], flags].concat());
        prepare(&mut command);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = Lines::of(child.stderr.take().unwrap());
        Self { child, lines, log: Vec::new() }
    }

    /// Reads the log up to the first line with this text.
    pub fn wait_for(&mut self, text: &str) -> &Value {
        for line in self.lines.following() {
            self.log.push(parse(&line));
            if self.log.last().unwrap()["msg"].as_str().unwrap().contains(text) {
                return self.log.last().unwrap();
            }
        }
        panic!("{text:?} was not logged:\n{:#?}", self.log)
    }

    /// Waits until it serves; HOST:PORT of the client port.
    pub fn ready(&mut self) -> String {
        let client = self.wait_for("replica started")["client"].as_str().unwrap().to_owned();
        self.wait_for("ready to serve client requests");
        client
    }

    /// SIGTERM; how it ended. The log is then whole.
    pub fn stop(&mut self) -> ExitStatus {
        let status = terminate(&mut self.child);
        self.log.extend(self.lines.following().map(|line| parse(&line)));
        status
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}"))
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
