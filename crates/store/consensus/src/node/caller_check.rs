//! Verifies that a caller's certificate names the member whose id its hello claims.
//!
//! The local membership may be behind: a joining replica has none, and a follower that was down does not know a leader
//! that was added meanwhile. Both must accept that leader, or they never catch up.
//!
//! | the claimed id | result |
//! |---|---|
//! | is listed with a name | accepted if the certificate has that name |
//! | is not, and a leader confirms that this replica is up to date | rejected |
//! | is not, otherwise | accepted if a peer lists the id under the certificate's name |

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use crate::bootstrap::discovery::Discovery;
use crate::leader::read_index::ReadQueue;
use crate::membership::admission::{self, AdmissionRequest, AdmissionResponse};
use crate::seams::net::MemberCertificate;
use crate::state::State;
use crate::transport::message::Purpose;
use crate::transport::peers::Peers;
use crate::types::status::RaftStatus;

/// Timeout for a leader's confirmation. The caller's connect timeout must also cover the requests to the peers.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a removed member keeps its connections, so that it receives the response to its own removal.
const REMOVAL_GRACE: Duration = Duration::from_secs(2);

/// Checks the callers of a running replica.
pub(crate) struct CallerCheck {
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) reads: Arc<ReadQueue>,
    pub(crate) state: Arc<State>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl CallerCheck {
    /// Returns the reason if the holder of `certificate` may not act as member `id`.
    pub(crate) async fn verify(&self, id: u64, certificate: &dyn MemberCertificate) -> Result<(), String> {
        let name = certificate.name();
        let mut listed = self.discovery.member_name(id);
        if listed.is_none() {
            if certificate.is_trusted() || (!self.is_up_to_date().await && self.a_peer_lists(id, name).await)
            {
                return Ok(());
            }
            listed = self.discovery.member_name(id);
        }
        match listed {
            Some(listed) if listed == name => Ok(()),
            Some(listed) => Err(format!("the certificate names {name:?}, but member {id:x} is {listed:?}")),
            None => Err(format!("the certificate names {name:?}, but {id:x} is not a member")),
        }
    }

    /// Returns when the membership has changed and does not list `id`. Subscribe to `changes` before [`Self::verify`].
    pub(crate) async fn removed(&self, id: u64, mut changes: watch::Receiver<()>) {
        while changes.changed().await.is_ok() {
            if self.discovery.member_name(id).is_none() {
                tokio::time::sleep(REMOVAL_GRACE).await;
                if self.discovery.member_name(id).is_none() {
                    return;
                }
            }
        }
    }

    async fn is_up_to_date(&self) -> bool {
        let serving = self.status.borrow().serving;
        serving && self.reads.read(self.state.applied(), CONFIRM_TIMEOUT).await.is_ok()
    }

    async fn a_peer_lists(&self, id: u64, name: &str) -> bool {
        let Peers { net, me, connect_timeout, .. } = &*self.peers;
        let request = AdmissionRequest::MemberName { cluster_id: me.cluster_id, id };
        let addresses = self.discovery.witnesses(me.member_id);
        let ask = |addr| {
            let hello = me.hello(Purpose::Discovery, 0);
            admission::call(net.as_ref(), hello, addr, *connect_timeout, &request)
        };
        let mut responses = FuturesUnordered::new();
        for addr in &addresses {
            responses.push(ask(addr));
        }
        while let Some(response) = responses.next().await {
            if matches!(response, Ok(AdmissionResponse::MemberName(Some(listed))) if listed == name) {
                return true;
            }
        }
        false
    }
}
