//! Lists what an operator must decide after a restore, because the snapshot cannot know what happened after it.

use kv_client::{TypedKey as _, record::from_bytes};
use records::keys::{JobKey, LoginProviderKey, LoginRuleKey, NodeKey, TeamKey};
use records::record::Node;
use replica::ReplicaOptions;
use replica::restore::Beginning;

/// Returns one line for each decision. `start-cluster.sh --restore` matches the words `was secured`.
pub(super) fn of(state: &Beginning<'_>, options: &ReplicaOptions) -> Vec<&'static str> {
    let is_secured = |value: &[u8]| from_bytes::<Node>(value).is_ok_and(|node| node.security.secured);
    let (is_open, has_tokens) = (!options.security.enable, super::fencing::has_tokens(state));
    let was_secured = state.any_value(NodeKey::PREFIX, is_secured);
    let decisions = [
        (
            is_open && was_secured,
            "the old cluster was secured, but this configuration lacks security.enable, so the data is open to every \
             client: use the old cluster directory, or create one with metactl cluster init",
        ),
        (
            is_open && !was_secured && has_tokens,
            "the snapshot has tokens, but this configuration lacks security.enable, so no port requires one: set it if \
             the old cluster did",
        ),
        (
            has_tokens,
            "tokens that were revoked after the snapshot are back, and none is accepted yet: review them with \
             metactl token list, and unfreeze with --keep-tokens or --revoke-tokens",
        ),
        (
            [TeamKey::PREFIX, LoginProviderKey::PREFIX, LoginRuleKey::PREFIX]
                .into_iter()
                .any(|prefix| state.has(prefix)),
            "all sessions have ended, and members of teams, roles and rules for pipelines that were removed after the \
             snapshot are back: list them with metactl cluster unfreeze --dry-run, repeat later transfers to teams, and \
             unfreeze with --keep-rights",
        ),
        (
            state.has_authentication(),
            "the store's users, passwords and roles are those of the snapshot: repeat every later change to them",
        ),
        (
            state.has(JobKey::PREFIX),
            "jobs may have ended since the snapshot, and later trigger ids are unknown: stop clients from retrying \
             those, and choose whether unfinished jobs resume or fail",
        ),
    ];
    decisions.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect()
}
