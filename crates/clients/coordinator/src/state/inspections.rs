//! Caches the result of inspecting this node's files for each package registration in progress.

use std::collections::HashMap;
use std::sync::Arc;

use package_files::{Finding, Inspection};
use parking_lot::Mutex;

/// This node's inspection results by operation id, which coordinators request during a registration.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    by_op: Mutex<HashMap<String, InspectionResult>>,
}

#[derive(Debug, Clone)]
pub(crate) enum InspectionResult {
    Files(Arc<Inspection>),
    Rejected(Finding),
}

impl Inspections {
    /// Returns the inspection result of an operation, if this node has one.
    pub(crate) fn finding(&self, op: &str) -> Option<Finding> {
        Some(match self.by_op.lock().get(op)? {
            InspectionResult::Files(found) => Finding::Found { files: found.manifest.clone() },
            InspectionResult::Rejected(finding) => finding.clone(),
        })
    }

    /// Removes the inspections that are no longer requested.
    pub(crate) fn retain(&self, is_needed: impl Fn(&str) -> bool) {
        self.by_op.lock().retain(|op, _| is_needed(op));
    }

    pub(crate) fn put(&self, op: &str, result: InspectionResult) {
        self.by_op.lock().insert(op.to_owned(), result);
    }

    pub(crate) fn files(&self, op: &str) -> Option<Arc<Inspection>> {
        match self.by_op.lock().get(op)? {
            InspectionResult::Files(found) => Some(found.clone()),
            InspectionResult::Rejected(_) => None,
        }
    }
}
