//! Calls the routes that only the owner of a whole cluster uses: watching main(), and shutdown.

use http::Method;

use super::{Cluster, ClusterError};
use crate::responses::{Applications, JobStatus};

/// The frame that is on a stack of the JobManager while main() runs.
const MAIN_FRAME: &str = "PackagedProgram.callMainMethod";

impl Cluster {
    /// True while the JobManager runs the main() of its application. No route before Flink 2.3 reports that.
    pub async fn runs_main(&self) -> Result<bool, ClusterError> {
        Ok(self.get("/jobmanager/thread-dump").await?.to_string().contains(MAIN_FRAME))
    }

    /// Returns the status of the JobManager's application. Flink reports none before 2.3.
    pub async fn application_status(&self) -> Result<Option<JobStatus>, ClusterError> {
        let overview: Option<Applications> = self.find("/applications/overview").await?;
        Ok(overview.and_then(|overview| overview.applications.first().map(|application| application.status)))
    }

    /// True if the JobManager reports that its application has ended. False is no proof that it has not.
    pub async fn has_application_ended(&self) -> bool {
        self.application_status().await.is_ok_and(|status| status.is_some_and(|status| status.is_terminal()))
    }

    /// Makes the JobManager delete its high availability data, and exit.
    pub async fn shut_down(&self) -> Result<(), ClusterError> {
        self.call_any(Method::DELETE, "/cluster").await.map(drop)
    }
}
