//! Implements `metactl move-leader`: transfers Raft leadership.

use clap::Args;
use ctl_client::{
    cli::Globals,
    client::{members::Members, quorum::status_of},
    exit::{CommandResult, Failure},
    show,
    store::Store,
};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::socket_url::preferred_url;
use serde_json::json;

use super::member;

/// Transfer leadership to another member. The endpoints need not include the current leader.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  metactl move-leader r2")]
pub(crate) struct MoveLeader {
    /// Name or hexadecimal id of the new leader.
    to: String,
}

impl MoveLeader {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let members = Members::load(globals).await?;
        let to = member::find(&members, &self.to)?;
        let status_response = status_of(globals, &members.store.endpoint).await?;
        let leader = members.all.iter().find(|member| member.id == status_response.leader);
        let Some(address) = leader.and_then(|leader| preferred_url(&leader.client_ur_ls)) else {
            return Err(Failure::unavailable(
                "no leader is known; check the cluster with metactl endpoint health --cluster",
            ));
        };
        let store = Store::connect_to(&globals.member_endpoint(address), globals).await?;
        let request = pb::MoveLeaderRequest { target_id: to.id };
        store.call("endpoint status --cluster", store.maintenance().move_leader(request)).await?;
        let text = format!("leadership moved from {:x} to {:x}", status_response.leader, to.id);
        show::result(globals, &json!({ "from": status_response.leader, "to": to.id }), text)
    }
}
