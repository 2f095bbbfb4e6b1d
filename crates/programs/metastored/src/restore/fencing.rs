//! Keeps a restored cluster from acting on stale records of nodes, packages, runs, jobs and rights.
//!
//! Such a cluster starts frozen, the leases of its nodes are revoked, and their jobs are evicted. A process that outlived
//! the old cluster must therefore register again, and cannot do so until the cluster is unfrozen.

use cluster_clock::now_ms;
use kv_client::record::from_bytes;
use kv_client::{TypedKey as _, to_bytes};
use kv_types::{Command, DeleteRangeRequest, KeyRange, PutRequest};
use records::keys::{
    FrozenKey, JobKey, JobOwnerKey, LoginProviderKey, LoginRuleKey, NodeKey, PackageKey, RunKey, SecretKey,
    SessionKey, TeamKey, TokenKey,
};
use records::record::{Frozen, JobOwner, Token};
use replica::restore::Beginning;
use serde_json::Value;

const PREFIXES: [&str; 4] = [NodeKey::PREFIX, PackageKey::PREFIX, RunKey::PREFIX, JobKey::PREFIX];

const PREFIXES_OF_RIGHTS: [&str; 4] =
    [LoginProviderKey::PREFIX, LoginRuleKey::PREFIX, TeamKey::PREFIX, SecretKey::PREFIX];

/// Returns a prefix for whose keys the new cluster is frozen.
pub(super) fn used_prefix(state: &Beginning<'_>) -> Option<&'static str> {
    PREFIXES.into_iter().find(|prefix| state.has(prefix)).or_else(|| prefix_with_rights(state))
}

/// Returns a prefix under which a value has the form of a record: a JSON object with a version.
pub(super) fn prefix_with_record(state: &Beginning<'_>) -> Option<&'static str> {
    PREFIXES
        .into_iter()
        .find(|prefix| state.any_value(prefix, is_record))
        .or_else(|| prefix_with_rights(state))
}

fn prefix_with_rights(state: &Beginning<'_>) -> Option<&'static str> {
    if has_tokens(state) {
        return Some(TokenKey::PREFIX);
    }
    PREFIXES_OF_RIGHTS.into_iter().find(|prefix| state.any_value(prefix, is_record))
}

/// True if the state has a token of the REST API. Another application may well use the same prefix.
pub(super) fn has_tokens(state: &Beginning<'_>) -> bool {
    state.any_value(TokenKey::PREFIX, |value| from_bytes::<Token>(value).is_ok())
}

fn is_record(value: &[u8]) -> bool {
    serde_json::from_slice::<Value>(value).is_ok_and(|json| json["v"].is_u64())
}

/// Returns the commands that freeze the new cluster.
pub(super) fn freeze_commands(beginning: &Beginning<'_>) -> Vec<Command> {
    let frozen = Frozen {
        since_ms: now_ms(),
        snapshot_revision: beginning.snapshot_revision,
        extra: Default::default(),
    };
    let key = FrozenKey::new(&format!("{:x}", beginning.cluster_id)).encode();
    let marker = PutRequest { key: key.into(), value: to_bytes(&frozen), ..PutRequest::default() };
    // The lease of a restarting node has owner keys, but no registration.
    let leases = &beginning.leases_of(NodeKey::PREFIX) | &beginning.leases_of(JobOwnerKey::PREFIX);
    let has_fence = |value: &[u8]| from_bytes::<JobOwner>(value).is_ok_and(|owner| owner.fence.is_some());
    let evictions = beginning.keys_where(JobOwnerKey::PREFIX, has_fence).into_iter();
    let evictions = evictions
        .map(|key| Command::DeleteRange(DeleteRangeRequest { range: KeyRange::one(key), prev_kv: false }));
    let revocations = leases.into_iter().map(|id| Command::LeaseRevoke { id });
    std::iter::once(Command::Put(marker))
        .chain(revocations)
        .chain(evictions)
        .chain(logout_commands(beginning))
        .collect()
}

/// Returns the commands that end every session, because the snapshot cannot know which have ended since.
pub(super) fn logout_commands(beginning: &Beginning<'_>) -> Vec<Command> {
    let sessions = beginning.keys_where(SessionKey::PREFIX, |value| from_bytes::<Token>(value).is_ok());
    let delete = |key| Command::DeleteRange(DeleteRangeRequest { range: KeyRange::one(key), prev_kv: false });
    sessions.into_iter().map(delete).collect()
}
