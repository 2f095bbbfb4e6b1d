//! Names and deletes the copies of JARs that `run-application` leaves on the Flink cluster.

use crate::state::AppState;

/// The file name of a JAR's copy. It has only the UUID of the id, because the client's file name may be too long.
pub(crate) fn name_on_flink(jar_id: &str) -> String {
    format!("metastore-{}.jar", jar_id.split('_').next().unwrap_or(jar_id))
}

/// Deletes the copies of a JAR in the background. A missed copy is deleted with the JobManager's upload directory.
pub(crate) fn delete_copies(app: &AppState, jar_id: &str) {
    let Some(flink) = app.flink.clone() else { return };
    let name = name_on_flink(jar_id);
    tokio::spawn(async move {
        if let Err(error) = flink.delete_jar(&name).await {
            tracing::debug!(name, %error, "failed to delete the JAR's copies on the Flink cluster");
        }
    });
}
