//! Reports a deployment's progress on stderr: as one updating line on a terminal, and otherwise as one JSON event per
//! change of a node's status.

use std::collections::HashMap;

use records::{UnitId, packages::PackageStatus};
use serde_json::json;

use crate::show;

/// The progress reporter of one deployment. It remembers each node's last reported status.
pub struct Progress {
    unit: String,
    line: show::Progress,
    reported: HashMap<String, &'static str>,
}

impl Progress {
    /// Creates a reporter that has printed nothing yet.
    pub fn new(unit: &UnitId) -> Self {
        Self { unit: unit.to_string(), line: show::Progress::new(), reported: HashMap::new() }
    }

    /// Reports that `sent` of `total` bytes are uploaded.
    pub fn upload(&mut self, sent: u64, total: u64) {
        self.line.bytes(format!("{}: uploading", self.unit), sent, total);
    }

    /// Reports a failure that will be retried.
    pub fn note(&self, text: &str) {
        self.line.line(format!("{}: {text}; retrying", self.unit));
    }

    /// Reports the status of each node's copy.
    pub fn nodes(&mut self, status: &PackageStatus) {
        if self.line.is_live() {
            let nodes: Vec<_> =
                status.nodes.iter().map(|row| format!("{} {}", row.node, row.status)).collect();
            return self.line.status(format!("{}: {}", self.unit, nodes.join(", ")));
        }
        for row in &status.nodes {
            if self.reported.insert(row.node.clone(), row.status) != Some(row.status) {
                let event = match row.status {
                    "PRESENT" | "FAILED" => "UploadNewICPDone",
                    _ => "UploadNewICP",
                };
                let line = json!({
                    "event": event, "package": self.unit, "node": row.node, "status": row.status,
                    "error": row.error,
                });
                eprintln!("{line}");
            }
        }
    }

    /// Clears the progress line.
    pub fn end(&mut self) {
        self.line.clear();
    }
}
