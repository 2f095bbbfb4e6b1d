//! Calls the routes that only the owner of a whole cluster uses: rescaling, watching main(), and shutdown.

use http::Method;
use serde_json::{Map, Value, json};

use super::{Cluster, ClusterError};

/// The frame that is on a stack of the JobManager while main() runs.
const MAIN_FRAME: &str = "PackagedProgram.callMainMethod";

impl Cluster {
    /// Asks the adaptive scheduler to run every vertex with this parallelism, or with its maximum. Returns true if the
    /// job runs with it.
    pub async fn rescale(&self, job: &str, parallelism: u32) -> Result<bool, ClusterError> {
        let (details, path) =
            (self.get(&format!("/jobs/{job}")).await?, format!("/jobs/{job}/resource-requirements"));
        let (mut wanted, mut is_reached) = (Map::new(), details["state"] == "RUNNING");
        for vertex in details["vertices"].as_array().into_iter().flatten() {
            let bound = vertex["maxParallelism"].as_u64().unwrap_or(u64::MAX).min(parallelism.into());
            is_reached &= vertex["parallelism"] == bound;
            let id = vertex["id"].as_str().unwrap_or_default().to_owned();
            wanted.insert(id, json!({ "parallelism": { "lowerBound": 1, "upperBound": bound } }));
        }
        let (has_vertices, wanted) = (!wanted.is_empty(), Value::Object(wanted));
        // Each update restarts the scheduler's delays.
        if has_vertices && self.get(&path).await? != wanted {
            self.send_any(Method::PUT, &path, Some(&wanted)).await?;
        }
        Ok(has_vertices && is_reached)
    }

    /// True while the JobManager runs the main() of its application. No route of Flink 1.20 reports that.
    pub async fn runs_main(&self) -> Result<bool, ClusterError> {
        Ok(self.get("/jobmanager/thread-dump").await?.to_string().contains(MAIN_FRAME))
    }

    /// True if the JobManager reports that its application has ended, which Flink 1.20 does not.
    pub async fn has_application_ended(&self) -> bool {
        let overview = self.get("/applications/overview").await.unwrap_or_default();
        ["FINISHED", "FAILED", "CANCELED"].iter().any(|state| overview["applications"][0]["status"] == *state)
    }

    /// Makes the JobManager delete its high availability data, and exit.
    pub async fn shut_down(&self) -> Result<(), ClusterError> {
        self.call_any(Method::DELETE, "/cluster").await.map(drop)
    }
}
