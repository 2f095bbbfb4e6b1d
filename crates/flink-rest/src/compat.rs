//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated)]

use std::collections::HashMap;

use serde_json::{Value, json};

#[deprecated(note = "renamed to `summarize_trace`")]
pub use crate::cluster::summarize_trace as root_cause;
use crate::error::RestError;
use crate::jar::Manifest;

/// Whether an asynchronous operation has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[deprecated(note = "use `rest_model::QueueStatus`")]
pub enum QueueStatus {
    /// The operation has no result yet.
    InProgress,
    /// The operation succeeded or failed.
    Completed,
}

impl QueueStatus {
    /// Returns the status as `{"id": ...}`.
    pub fn to_json(self) -> Value {
        json!({ "id": match self { Self::InProgress => "IN_PROGRESS", Self::Completed => "COMPLETED" } })
    }
}

/// Builds `{"request-id": ...}`, the response to a request that triggers an asynchronous operation.
#[deprecated(note = "use the types of `rest_model`")]
pub fn trigger_response(id: &str) -> Value {
    json!({ "request-id": id })
}

/// Builds the failure in the result of an asynchronous operation.
#[deprecated(note = "use the types of `rest_model`")]
pub fn failure_cause(class: &str, stack_trace: &str) -> Value {
    json!({ "failure-cause": { "class": class, "stack-trace": stack_trace } })
}

/// Returns the entry classes that a manifest declares.
#[deprecated(note = "use `jar::inspect` on the JAR")]
pub fn entry_classes_of_manifest(manifest: &str) -> Vec<String> {
    Manifest::read(manifest.as_bytes()).entry_classes()
}

impl RestError {
    #[deprecated(note = "responses have no CORS header of their own")]
    pub fn without_cors(self) -> Self {
        self
    }
}

impl crate::cluster::Cluster {
    /// Returns the state of every job that the cluster knows, by job id.
    pub async fn jobs(&self) -> Result<HashMap<String, String>, crate::cluster::ClusterError> {
        Ok(self.job_states().await?.into_iter().map(|(id, state)| (id, state.to_string())).collect())
    }

    #[deprecated(note = "use `request_savepoint`")]
    pub async fn trigger_savepoint(
        &self,
        job: &str,
        trigger: &str,
        dir: Option<&str>,
        stops: bool,
    ) -> Result<(), crate::cluster::ClusterError> {
        self.request_savepoint(
            job,
            crate::cluster::SavepointRequest { trigger, dir, stops, is_native: false },
        )
        .await
    }
}
