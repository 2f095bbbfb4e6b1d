//! Revokes expired leases. Each lease that has keys takes one revision.
//!
//! The proposing leader may have been deposed, or the lease renewed, since the proposal. A lease is therefore revoked
//! only if it has expired at this entry's lease time and the entry was appended in the proposing leader's term.

use kv_types::controls::{Control, active};
use kv_types::{LeaseId, Response};

use super::{Effect, lease_revoke};
use crate::core::{Core, EntryPosition};

pub(super) fn apply(core: &mut Core, at: EntryPosition, term: u64, ids: &[LeaseId]) -> Effect {
    let mut written = Vec::new();
    // Injected bug: revoke the lease regardless of the proposer's term and of later renewals.
    let unconditional = active(Control::RevokeByDeposedLeader);
    if term == at.term || unconditional {
        for id in ids {
            if core.leases.is_due(*id) || (unconditional && core.leases.exists(*id)) {
                written.extend(lease_revoke::revoke(core, *id));
            }
        }
    }
    Effect::new(Response::Done, written)
}
