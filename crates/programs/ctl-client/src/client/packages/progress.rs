//! Reports a create's progress on stderr: as one updating line on a terminal, and otherwise as one JSON event per
//! change of a node's status.

use std::collections::{HashMap, HashSet};

use records::{PackageId, packages::PackageStatus};
use serde_json::json;

use crate::{exit::Failure, show};

/// The progress reporter of one create. It remembers each node's last reported status.
pub(crate) struct Progress {
    package: String,
    line: show::Progress,
    reported: HashMap<String, &'static str>,
    /// The notes that were printed. A wait repeats the same ones.
    notes: HashSet<String>,
    prints_events: bool,
}

impl Progress {
    /// Creates a reporter that has printed nothing yet.
    pub(crate) fn new(package: &PackageId) -> Self {
        Self {
            package: package.to_string(),
            line: show::Progress::new(),
            reported: HashMap::new(),
            notes: HashSet::new(),
            prints_events: true,
        }
    }

    /// Creates a reporter without JSON events, for a create that is only a step of another command.
    pub(crate) fn without_events(package: &PackageId) -> Self {
        Self { prints_events: false, ..Self::new(package) }
    }

    /// Reports that `sent` of `total` bytes are uploaded.
    pub(crate) fn upload(&mut self, sent: u64, total: u64) {
        self.line.bytes(format!("{}: uploading", self.package), sent, total);
    }

    /// Prints a line about the create, unless it was printed before.
    pub(crate) fn note(&mut self, text: String) {
        let line = format!("{}: {text}", self.package);
        if self.notes.insert(text) {
            self.line.line(line);
        }
    }

    /// Reports a failure that will be retried.
    pub(crate) fn retrying(&mut self, failure: &Failure) {
        self.note(format!("{failure}; retrying"));
    }

    /// Reports the coordinator if it is not the first one.
    pub(crate) fn coordinator(&mut self, node: &str, epoch: u64) {
        if epoch > 1 {
            self.note(format!("node {node} took over as coordinator"));
        }
    }

    /// Reports the status of each node's copy.
    pub(crate) fn nodes(&mut self, status: &PackageStatus) {
        if self.line.is_live() {
            let nodes: Vec<_> =
                status.nodes.iter().map(|row| format!("{} {}", row.node, row.status)).collect();
            return self.line.status(format!("{}: {}", self.package, nodes.join(", ")));
        }
        for row in &status.nodes {
            if self.prints_events && self.reported.insert(row.node.clone(), row.status) != Some(row.status) {
                let event = match row.status {
                    "PRESENT" | "FAILED" => "UploadNewICPDone",
                    _ => "UploadNewICP",
                };
                let line = json!({
                    "event": event, "package": self.package, "node": row.node, "status": row.status,
                    "error": row.error,
                });
                eprintln!("{line}");
            }
        }
    }

    /// Clears the progress line.
    pub(crate) fn end(&mut self) {
        self.line.clear();
    }
}
