//! Keeps the released way to feed untyped reconciler rows into a health assessment.

use serde_json::Value;

use crate::health::{FLINK_PROBE, Observed};

impl Observed {
    /// Takes the failed Flink probes from the rows of a dispatcher's `GET /reconcilers`.
    #[deprecated(note = "set `flink_errors` from `rest_model::Reconcilers::flink_errors`")]
    pub fn add_reconcilers(&mut self, rows: &[Value]) {
        // The last error stays in a row after later rounds have succeeded.
        let has_failed =
            |row: &&Value| row["name"] == FLINK_PROBE && row["last-error"]["at"] == row["last-run"];
        let error = |row: &Value| {
            Some((row["node"].as_str()?.to_owned(), row["last-error"]["text"].as_str()?.to_owned()))
        };
        self.flink_errors.extend(rows.iter().filter(has_failed).filter_map(error));
    }
}

#[deprecated(note = "renamed to `ClusterHealth` and `ClusterVerdict`")]
pub use crate::health::{ClusterHealth as Health, ClusterVerdict as Verdict};
