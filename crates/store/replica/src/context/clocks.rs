//! Passes the clocks of this replica and of its clients to the leader. `cluster_clock` has the protocol.

use cluster_clock::{Ballot, ClusterClock, METADATA_KEY, Query, Role, Verdict};
use consensus::ReadError;
use futures_util::TryFutureExt as _;
use kv_types::{Op, PutRequest, Txn};
use tonic::metadata::BinaryMetadataValue;
use tonic::{Request, Status};

use super::Context;
use crate::auth::caller::Caller;
use crate::auth::need::Need;

impl Context {
    /// Keeps this process's calendar current, and votes with its clock as the member `name`.
    pub(crate) async fn follow_clock(&self, name: &str) {
        let ask = |query| self.compare_clocks(query).map_ok(Some);
        ClusterClock::voting(Role::Replica, name).follow(ask).await;
    }

    /// Returns the verdict for the metadata of a `Status` response, if the request has a query.
    pub(crate) async fn clock_verdict<T>(
        &self,
        request: &Request<T>,
    ) -> Result<Option<BinaryMetadataValue>, Status> {
        let Some(query) = request.metadata().get_bin(METADATA_KEY) else { return Ok(None) };
        let query = query.to_bytes().ok().and_then(|json| serde_json::from_slice::<Query>(&json).ok());
        let invalid = || Status::invalid_argument(format!("metastore: invalid {METADATA_KEY}"));
        let mut query = query.ok_or_else(invalid)?;
        query.ballot.take_if(|ballot| !self.may_cast(&Caller::of(request), ballot));
        let no_leader = |_| Status::unavailable(etcd_api::status::NO_LEADER);
        let verdict = self.compare_clocks(query).await.map_err(no_leader)?;
        let json = serde_json::to_vec(&verdict).ok();
        Ok(json.map(|json| BinaryMetadataValue::from_bytes(&json)))
    }

    /// The calendar expires tokens and certificates, so a client votes only under a name that it may register.
    fn may_cast(&self, caller: &Caller, ballot: &Ballot) -> bool {
        let key = format!("/node/{}", ballot.voter.name).into();
        let register =
            Txn { success: vec![Op::Put(PutRequest { key, ..PutRequest::default() })], ..Txn::default() };
        let roles = if self.policy.confined_node(caller).is_some() {
            &[Role::Node][..]
        } else {
            &[Role::Node, Role::Dispatcher]
        };
        roles.contains(&ballot.voter.role)
            && self.policy.check(&self.core.read(), caller, Need::Txn(&register)).is_ok()
    }

    async fn compare_clocks(&self, query: Query) -> Result<Verdict, ReadError> {
        // A leader without a quorum hears only of the hosts on its side of a partition.
        if !*self.has_leader.borrow() {
            return Err(ReadError::Timeout);
        }
        self.consensus.compare_clocks(query).await
    }
}
