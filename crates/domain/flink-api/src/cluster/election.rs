//! Holds the address of the leading JobManager, for a cluster that is configured by its id.

use std::sync::{PoisonError, RwLock};

use tls_kit::Tls;

use super::{Address, Cluster, ClusterError};

#[derive(Debug)]
pub(super) struct Election {
    cluster_id: String,
    /// The leader, or why there is none.
    leader: RwLock<Result<Address, String>>,
}

impl Election {
    pub(crate) fn leader(&self) -> Result<Address, ClusterError> {
        let leader = self.leader.read().unwrap_or_else(PoisonError::into_inner).clone();
        leader.map_err(|reason| ClusterError::Silent(format!("cluster {}: {reason}", self.cluster_id)))
    }
}

impl Cluster {
    /// Creates a client of the cluster with that `high-availability.cluster-id`. Its requests fail until
    /// [`Self::set_leader`] names a JobManager.
    pub fn elected(cluster_id: &str, tls: Option<Tls>) -> Result<Self, String> {
        let leader = RwLock::new(Err("its leader has not been read from the store yet".to_owned()));
        Self::build(Vec::new(), Some(Election { cluster_id: cluster_id.to_owned(), leader }), tls)
    }

    /// Returns the id that was given to [`Self::elected`].
    pub fn cluster_id(&self) -> Option<&str> {
        self.election.as_ref().map(|election| election.cluster_id.as_str())
    }

    /// Sets the URL of the leader, or the reason why there is none. An old address is not kept, because another cluster
    /// may get its port, and would then report that all jobs are gone.
    pub fn set_leader(&self, url: Result<&str, String>) {
        let Some(election) = &self.election else { return };
        let leader = url.and_then(|url| match Address::parse(url) {
            Ok(address) if self.tls.is_some() && !address.is_https() => {
                Err(format!("its leader {address} does not use TLS; set security.ssl.rest.enabled in Flink"))
            }
            parsed => parsed.map_err(|reason| format!("the address of its leader is invalid: {reason}")),
        });
        *election.leader.write().unwrap_or_else(PoisonError::into_inner) = leader;
    }
}
