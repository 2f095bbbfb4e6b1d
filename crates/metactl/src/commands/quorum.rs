//! Determines whether the cluster has a quorum, for `endpoint health` and `cluster status`.

use std::{collections::BTreeMap, fmt};

use futures_util::future::join_all;
use meta_api::pb::etcdserverpb as pb;
use records::record::SecurityStatus;
use tonic::Response;

use crate::{cli::Globals, exit::Failure, store::Store};

/// The metadata of a status response that holds the replica's [`SecurityStatus`] as JSON.
const SECURITY_HEADER: &str = "metastore-security";

/// The members, and which of them respond. Needs no quorum.
pub struct Census {
    /// Each member with its status, by name.
    pub members: Vec<(pb::Member, Result<pb::StatusResponse, Failure>)>,
    /// The security of each member that responded, by id. A real etcd does not report it.
    pub security: BTreeMap<u64, SecurityStatus>,
}

impl Census {
    /// Reads one replica's own member list and asks all members concurrently.
    pub async fn take(globals: &Globals) -> Result<Self, Failure> {
        let mut members = local_members(globals).await?;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let ask = async |member: pb::Member| {
            let status = match member.client_ur_ls.first() {
                Some(url) => request_status(globals, &globals.member_endpoint(url)).await,
                None => Err(Failure::unavailable("the member has not started yet")),
            };
            (member, status)
        };
        let mut census = Self { members: Vec::new(), security: BTreeMap::new() };
        for (member, response) in join_all(members.into_iter().map(ask)).await {
            census
                .security
                .extend(response.as_ref().ok().and_then(security_of).map(|status| (member.id, status)));
            census.members.push((member, response.map(Response::into_inner)));
        }
        Ok(census)
    }

    /// Returns the cluster's health. `serves` is whether a linearizable read succeeded.
    pub fn verdict(&self, serves: bool) -> Verdict {
        let voters = self.members.iter().filter(|(member, _)| !member.is_learner);
        // A member that rejects the request, for example for lack of a login, is up.
        let is_up =
            |status: &Result<_, Failure>| status.as_ref().err().is_none_or(|it| !it.is_server_specific());
        Verdict {
            serves,
            voters: voters.clone().count(),
            up: voters.filter(|(_, status)| is_up(status)).count(),
        }
    }
}

/// Requests one replica's status, which needs no quorum.
pub async fn status_of(globals: &Globals, endpoint: &str) -> Result<pb::StatusResponse, Failure> {
    request_status(globals, endpoint).await.map(Response::into_inner)
}

async fn request_status(globals: &Globals, endpoint: &str) -> Result<Response<pb::StatusResponse>, Failure> {
    let store = Store::connect_to(endpoint, globals).await?;
    match store.maintenance().status(pb::StatusRequest {}).await {
        Ok(response) => Ok(response),
        Err(status) => Err(store.diagnosed(globals, &status).await),
    }
}

fn security_of(response: &Response<pb::StatusResponse>) -> Option<SecurityStatus> {
    match response.metadata().get(SECURITY_HEADER) {
        Some(header) => serde_json::from_slice(header.as_bytes()).ok(),
        // A replica of an earlier release has no TLS.
        None => (!response.get_ref().program_version.is_empty()).then(SecurityStatus::default),
    }
}

/// Returns one replica's local member list, which needs no quorum and may be stale.
pub async fn local_members(globals: &Globals) -> Result<Vec<pb::Member>, Failure> {
    let store = Store::connect(globals).await?;
    let reply = store.cluster().member_list(pb::MemberListRequest { linearizable: false }).await;
    Ok(reply.map_err(|status| store.failure(&status, ""))?.into_inner().members)
}

/// The health of the cluster as a whole.
#[derive(Debug, Clone, Copy)]
pub struct Verdict {
    /// A linearizable read succeeded, which proves a quorum even if this client cannot reach all of it.
    serves: bool,
    voters: usize,
    /// Voters that responded.
    up: usize,
}

impl Verdict {
    /// `healthy`, `degraded`, `no quorum`, or `unavailable` if a majority responds but no read succeeded.
    pub fn as_str(self) -> &'static str {
        match (self.serves, self.up) {
            (true, up) if up == self.voters => "healthy",
            (true, _) => "degraded",
            (false, up) if up < self.quorum() => "no quorum",
            (false, _) => "unavailable",
        }
    }

    /// True if the cluster serves and every voter responds.
    pub fn is_healthy(self) -> bool {
        self.serves && self.up == self.voters
    }

    fn quorum(self) -> usize {
        self.voters / 2 + 1
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { serves, voters, up }, quorum) = (*self, self.quorum());
        write!(f, "{}: {up} of {voters} voting members respond and {quorum} are required; ", self.as_str())?;
        match (serves, up.checked_sub(quorum)) {
            (true, Some(0)) => f.write_str("the cluster serves requests but tolerates no further failure"),
            (true, Some(1)) => f.write_str("the cluster serves requests and tolerates 1 more failure"),
            (true, Some(spare)) => {
                write!(f, "the cluster serves requests and tolerates {spare} more failures")
            }
            (true, None) => {
                f.write_str("the cluster serves requests, so this client cannot reach some live members")
            }
            (false, None) => f.write_str("the cluster cannot serve writes or linearizable reads"),
            (false, Some(_)) => {
                f.write_str("no endpoint served a linearizable read: check the election and the peer network")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degraded_and_no_quorum_have_different_verdicts() {
        for (serves, up, voters, word, detail) in [
            (true, 3, 3, "healthy", "tolerates 1 more failure"),
            (true, 2, 3, "degraded", "no further failure"),
            (false, 1, 3, "no quorum", "1 of 3 voting members respond and 2 are required"),
            (true, 4, 5, "degraded", "tolerates 1 more failure"),
            (true, 3, 5, "degraded", "no further failure"),
            (false, 2, 5, "no quorum", "3 are required"),
            (false, 2, 4, "no quorum", "3 are required"),
            (false, 3, 3, "unavailable", "peer network"),
            (true, 1, 3, "degraded", "cannot reach"),
        ] {
            let text = Verdict { serves, voters, up }.to_string();
            assert!(text.starts_with(word) && text.contains(detail), "{text}");
        }
    }
}
