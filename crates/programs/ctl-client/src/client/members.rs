//! Reads the store's member list.

use etcd_api::pb::etcdserverpb as pb;

use crate::{cli::Globals, exit::Failure, store::Store};

/// The member list, with the connection that it was read through.
pub struct Members {
    /// The replica that served the list.
    pub store: Store,
    /// The members, ordered by id.
    pub all: Vec<pb::Member>,
    /// The header of the response.
    pub header: Option<pb::ResponseHeader>,
}

impl Members {
    /// Reads the member list linearizably, which needs a quorum.
    pub async fn load(globals: &Globals) -> Result<Self, Failure> {
        let store = Store::connect(globals).await?;
        let request = pb::MemberListRequest { linearizable: true };
        let reply = store.call("", store.cluster().member_list(request)).await?;
        store.keep(globals);
        Ok(Self { store, all: reply.members, header: reply.header })
    }

    /// The id of the cluster that served the list.
    pub fn cluster_id(&self) -> u64 {
        self.header.map_or(0, |header| header.cluster_id)
    }
}
