//! Submits a JAR through `run-application`, which Flink has since 2.3.
//!
//! Flink responds before main() runs and reads the JAR afterwards, so the JAR must stay on the JobManager. It is
//! uploaded under a name that the caller derives from the JAR, reused by later submissions and deleted by that name.

use axum::body::Body;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{Method, Response};
use reqwest::multipart::Part;

use super::{About, Address, Cluster, ClusterError, IDLE_TIMEOUT, transfer, typed, version_of};
use crate::responses::Jars;

/// The first version with `POST /jars/:jarid/run-application`.
const SINCE: (u32, u32) = (2, 3);

impl About {
    /// Whether the cluster has `run-application`. An unreadable version is assumed to have it.
    pub fn has_applications(&self) -> bool {
        has_applications(&self.version)
    }
}

pub(super) fn has_applications(version: &str) -> bool {
    version_of(version).is_none_or(|version| version >= SINCE)
}

impl Cluster {
    /// Calls `run-application` for the JAR `name` and returns Flink's response. `jar` is read only if the JobManager
    /// does not have that JAR yet.
    pub async fn run_application(
        &self,
        name: &str,
        jar: Body,
        query: &str,
        request: Bytes,
    ) -> Result<Response<Body>, ClusterError> {
        // Only the JobManager that has the JAR can run it, so every step uses one address.
        self.call_any(Method::GET, "/config").await?;
        let address = &self.last_good()?;
        let id = match self.jars_named(address, name).await?.pop() {
            Some(id) => id,
            None => {
                let part = Part::stream(reqwest::Body::wrap_stream(jar.into_data_stream()));
                self.upload(address, part, name).await?
            }
        };
        let call = self.stream.post(address.url(&format!("/jars/{id}/run-application?{query}")));
        let call = call.header(CONTENT_TYPE, "application/json").header(CONTENT_LENGTH, request.len());
        match transfer::send(call.body(request), IDLE_TIMEOUT).await {
            Ok(response) => Ok(self.relay(response)),
            Err(reason) => Err(ClusterError::Silent(format!("{address}: {reason}"))),
        }
    }

    /// Deletes the JAR `name` from every JobManager. Tries all of them, and returns the last error.
    pub async fn delete_jar(&self, name: &str) -> Result<(), ClusterError> {
        let mut outcome = Ok(());
        for (_, address) in &self.candidates()? {
            let deleted = async {
                for id in self.jars_named(address, name).await? {
                    self.call_one(address, Method::DELETE, &format!("/jars/{id}")).await?;
                }
                Ok(())
            };
            outcome = deleted.await.and(outcome);
        }
        outcome
    }

    /// The ids of the JARs that were uploaded as `name`.
    async fn jars_named(&self, address: &Address, name: &str) -> Result<Vec<String>, ClusterError> {
        let list: Jars = typed(self.call_one(address, Method::GET, "/jars").await?)?;
        Ok(list.files.into_iter().filter(|file| file.name == name).map(|file| file.id).collect())
    }
}
