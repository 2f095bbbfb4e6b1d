//! Recreates the source's leases in the target under the same ids, and renews them while they exist in the source. When
//! one expires, the source deletes its keys, and those deletes are mirrored like any other change.
//!
//! Each lease has its own renewal task, so that a long copy or a steady stream of changes cannot let it expire.

use std::{collections::BTreeSet, time::Duration};

use ctl_client::{cli::Globals, exit::Failure, store::Store};
use etcd_api::pb::etcdserverpb::LeaseTimeToLiveRequest;
use kv_client::{EtcdKv, Kv as _, KvError};
use kv_types::LeaseId;
use tokio::{task::JoinSet, time::sleep};

use super::fault::Fault;

/// The gRPC code (FAILED_PRECONDITION) for a lease that already exists.
const EXISTS: i32 = 9;
/// The minimum TTL of a lease.
const MIN_TTL: Duration = Duration::from_secs(2);

/// The leases that the mirror keeps alive in the target.
pub(crate) struct Leases {
    globals: Globals,
    source: EtcdKv,
    target: EtcdKv,
    /// The leases that have a renewal task.
    known: BTreeSet<LeaseId>,
    /// A task ends when its lease expires in the source. Dropping the set aborts all of them.
    renewals: JoinSet<LeaseId>,
}

impl Leases {
    /// Creates an empty set. `globals` are the connection settings of the source.
    pub(crate) fn new(globals: Globals, source: EtcdKv, target: EtcdKv) -> Self {
        Self { globals, source, target, known: BTreeSet::new(), renewals: JoinSet::new() }
    }

    /// Makes sure that lease `id` exists in the target and returns `id`. Returns 0 if it has expired in the source.
    pub(crate) async fn ensure(&mut self, id: LeaseId) -> Result<LeaseId, Fault> {
        while let Some(ended) = self.renewals.try_join_next() {
            if let Ok(ended) = ended {
                self.known.remove(&ended);
            }
        }
        if id == 0 || self.known.contains(&id) {
            return Ok(id);
        }
        let Some(ttl) = self.granted(id).await.map_err(Fault::Source)? else { return Ok(0) };
        match self.target.lease_grant(id, ttl).await {
            Ok(_) => {}
            // An earlier mirror created the lease, which may be about to expire.
            Err(KvError::Rejected { code: EXISTS, .. }) => {
                self.target.lease_keep_alive(id).await.map_err(Fault::Target)?;
            }
            Err(error) => return Err(Fault::Target(error)),
        }
        self.known.insert(id);
        self.renewals.spawn(renew(id, ttl, self.source.clone(), self.target.clone()));
        Ok(id)
    }

    /// Returns the lease's granted TTL in the source, or `None` if it has expired.
    async fn granted(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        let unavailable = |failure: Failure| KvError::NotSent(failure.to_string());
        let store = Store::connect(&self.globals).await.map_err(unavailable)?;
        let result = store.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await;
        let response = result.map_err(|status| unavailable(store.failure(&status, "")))?.into_inner();
        Ok(u64::try_from(response.ttl).ok().map(|_| {
            Duration::from_secs(u64::try_from(response.granted_ttl).unwrap_or_default()).max(MIN_TTL)
        }))
    }
}

/// Renews a lease in the target until it expires in the source. A failed renewal is retried at the next interval.
async fn renew(id: LeaseId, ttl: Duration, source: EtcdKv, target: EtcdKv) -> LeaseId {
    loop {
        sleep(ttl / 3).await;
        // The lease is also renewed while the source is unavailable, so that it does not expire by mistake.
        if matches!(source.lease_time_to_live(id).await, Ok(None)) {
            return id;
        }
        let _ = target.lease_keep_alive(id).await;
    }
}
