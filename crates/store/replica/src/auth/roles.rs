//! Decides which keys a Flink cluster may access in a secured cluster, and reads the records on which access depends.
//! [`reserved_keys::profile`] has the permissions of dispatchers and nodes.

use kv_types::{Event, EventKind, KeyRange, RangeRequest};
use reserved_keys::FLINK_HA;
use reserved_keys::profile::is_within;
use state_machine::Core;

/// The prefix of the REST API's tokens.
const TOKENS: &str = "/token/";

/// The prefix of the Flink clusters' leader keys.
const FLINK_LEADERS: &str = "/flink-leader/";

/// The prefix of the keys that make the tokens of Flink applications valid.
const APPLICATION_TOKEN_KEYS: &str = "/flink-token/";

/// The prefix of the marker that a restore writes, and that `metactl cluster unfreeze` deletes.
const FREEZE_MARKERS: &str = "/cluster-frozen/";

/// The start of the token of a Flink application. No token of a store user has it.
pub(crate) const APPLICATION_TOKEN: &str = "flink.";

/// True if the range is a Flink cluster's leader key, or is within its own prefix.
pub(crate) fn belongs_to_flink(cluster: &str, range: &KeyRange) -> bool {
    // With a slash, the name would select a part of another cluster's keys.
    let is_cluster_id = !cluster.is_empty() && !cluster.contains('/');
    let is_leader =
        range.is_single() && range.key.strip_prefix(FLINK_LEADERS.as_bytes()) == Some(cluster.as_bytes());
    is_cluster_id && (is_leader || is_within(range, &format!("{FLINK_HA}{cluster}/")))
}

/// Returns the application whose token this is. A token has the form `flink.JOB.SECRET`, and is valid while a key with
/// its hash exists.
pub(crate) fn application_of(core: &Core, token: &str) -> Option<String> {
    let (job, _) = token.strip_prefix(APPLICATION_TOKEN)?.split_once('.')?;
    let key = format!("{APPLICATION_TOKEN_KEYS}{job}/{}", blake3::hash(token.as_bytes()).to_hex());
    let request = RangeRequest { range: KeyRange::one(key), count_only: true, ..RangeRequest::default() };
    core.range(&request).is_ok_and(|found| found.count > 0).then(|| job.to_owned())
}

/// True if the store was restored, and no operator has confirmed its users since.
pub(crate) fn is_frozen(core: &Core) -> bool {
    let request = RangeRequest { count_only: true, ..RangeRequest::prefix(FREEZE_MARKERS) };
    core.range(&request).is_ok_and(|found| found.count > 0)
}

/// True if the event makes the token of a Flink application invalid.
pub(crate) fn revokes_application_token(event: &Event) -> bool {
    event.kind == EventKind::Delete && event.kv.key.starts_with(APPLICATION_TOKEN_KEYS.as_bytes())
}

/// True if the range contains a key under [`TOKENS`].
pub(crate) fn touches_tokens(range: &KeyRange) -> bool {
    range.key.starts_with(TOKENS.as_bytes()) || range.contains(TOKENS.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flink_cluster_reaches_only_its_own_keys() {
        for (cluster, key, end, allowed) in [
            ("a", "/flink-leader/a", "", true),
            ("a", "/flink-ha/a/plans/1", "", true),
            ("a", "/flink-ha/a/", "/flink-ha/a0", true),
            ("a", "/flink-leader/ab", "", false),
            ("a", "/flink-leader/a", "/flink-leader/b", false),
            ("a", "/flink-ha/ab/plans/1", "", false),
            ("a", "/flink-ha/a/", "/flink-ha/b", false),
            ("a", "/flink-ha/a/", "\0", false),
            ("a", "/job/a", "", false),
            ("a/plans", "/flink-ha/a/plans/1", "", false),
            ("", "/flink-leader/", "", false),
        ] {
            assert_eq!(
                belongs_to_flink(cluster, &KeyRange::between(key, end)),
                allowed,
                "{cluster} {key} {end}"
            );
        }
    }

    #[test]
    fn ranges_that_overlap_the_tokens_are_detected() {
        for (key, end, touches) in [
            ("/token/a", "", true),
            ("/t", "/u", true),
            ("\0", "\0", true),
            ("/a", "/token/", false),
            ("/token0", "\0", false),
        ] {
            assert_eq!(touches_tokens(&KeyRange::between(key, end)), touches, "{key} {end}");
        }
    }
}
