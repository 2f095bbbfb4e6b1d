//! Derives the keys that the certificates of dispatchers, server nodes and Flink clusters may access in a secured
//! cluster from the table in [`record_kinds`].

use std::sync::LazyLock;

use meta_core::Core;
use meta_types::{Access, KeyRange, RangeRequest};
use record_kinds::{FLINK_HA, Permission, Process, namespaces};

/// The prefix of the REST API's tokens.
const TOKENS: &str = "/token/";

/// The prefix of the Flink clusters' leader keys.
const FLINK_LEADERS: &str = "/flink-leader/";

/// The start of the token of a Flink application. No token of a store user has it.
pub(crate) const APPLICATION_TOKEN: &str = "flink.";

/// The key prefixes of one role. Each ends with `/`.
#[derive(Debug)]
pub(crate) struct Profile {
    read_write: Vec<&'static str>,
    read_only: Vec<&'static str>,
}

pub(crate) static DISPATCHER: LazyLock<Profile> = LazyLock::new(|| Profile::of(Process::Dispatcher));
pub(crate) static NODE: LazyLock<Profile> = LazyLock::new(|| Profile::of(Process::Node));

impl Profile {
    fn of(process: Process) -> Self {
        let with = |permission| namespaces(|kind| kind.permission(process) == permission);
        let mut read_write = with(Permission::Write);
        // A dispatcher deletes the keys of an application that has ended.
        read_write.extend((process == Process::Dispatcher).then_some(FLINK_HA));
        Self { read_write, read_only: with(Permission::Read) }
    }

    /// True if the range is contained in one prefix that allows `access`.
    pub(crate) fn allows(&self, range: &KeyRange, access: Access) -> bool {
        let covers = |prefix: &&str| is_within(range, prefix);
        self.read_write.iter().any(covers) || (access == Access::Read && self.read_only.iter().any(covers))
    }

    /// True if a watch may use the range: it starts and ends in readable prefixes. A watch cache needs one watch across
    /// several prefixes to see their changes in order. The events of other keys in between are filtered out.
    pub(crate) fn allows_filtered_watch(&self, range: &KeyRange) -> bool {
        self.can_read(&range.key)
            && (range.is_single() || self.readable().any(|prefix| ends_within(range, prefix)))
    }

    pub(crate) fn can_read(&self, key: &[u8]) -> bool {
        self.readable().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    fn readable(&self) -> impl Iterator<Item = &'static str> {
        self.read_write.iter().chain(&self.read_only).copied()
    }
}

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
    let key = format!("/flink-token/{job}/{}", blake3::hash(token.as_bytes()).to_hex());
    let request = RangeRequest { range: KeyRange::one(key), count_only: true, ..RangeRequest::default() };
    core.range(&request).is_ok_and(|found| found.count > 0).then(|| job.to_owned())
}

fn is_within(range: &KeyRange, prefix: &str) -> bool {
    range.key.starts_with(prefix.as_bytes()) && (range.is_single() || ends_within(range, prefix))
}

/// True if the range ends inside `prefix` or exactly at its end. `0` is the byte after `/`.
fn ends_within(range: &KeyRange, prefix: &str) -> bool {
    let rest = range.end.strip_prefix(&prefix.as_bytes()[..prefix.len() - 1]);
    matches!(rest, Some([b'/', ..] | [b'0']))
}

/// True if the range contains a key under [`TOKENS`].
pub(crate) fn touches_tokens(range: &KeyRange) -> bool {
    range.key.starts_with(TOKENS.as_bytes()) || range.contains(TOKENS.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change to this table changes what a certificate that is already issued may do.
    #[test]
    fn the_permissions_of_the_roles_are_pinned() {
        let pinned = [
            ("rw", "rw", "/icp/ /icp/unit/ /icp/other/ /node/ /node-seen/"),
            ("rw", "rw", "/job/ /job-owner/ /job-cancel/ /job-live/ /job-assigned/ /job-index/ /job-output/"),
            ("rw", "rw", "/job-secrets/ /job-secrets/grant/ /job-secrets/sealed/"),
            ("rw", "", "/run-secret/ /run-quota/ /run-deployment/ /run-schedule/ /run-team/ /login/"),
            ("rw", "r", "/node-drain/ /job-index-status/"),
            ("rw", "", "/run/ /run-owner/ /run-token/ /run-live/ /run-index/ /job-repeat/ /jar/"),
            ("rw", "", "/flink-job/ /flink-operation/ /flink-disposal/"),
            ("rw", "", "/flink-ha/ /job-application/ /flink-token/"),
            ("r", "r", "/cluster-frozen/ /flink-leader/"),
            ("r", "", "/token/"),
            ("", "", "/ /secret/ /quota/ /icp /job /job- /jobs/ /node-other/  /registry/"),
        ];
        for (dispatcher, node, prefixes) in pinned {
            for prefix in prefixes.split(' ') {
                for (profile, expected) in [(&DISPATCHER, dispatcher), (&NODE, node)] {
                    let (read, write) = (expected.contains('r'), expected.contains('w'));
                    for range in [KeyRange::prefix(prefix), KeyRange::one(format!("{prefix}a"))] {
                        let allowed = [Access::Read, Access::Write, Access::ReadWrite]
                            .map(|access| profile.allows(&range, access));
                        assert_eq!(allowed, [read, write, write], "{prefix}");
                        assert_eq!(profile.allows_filtered_watch(&range), read, "{prefix}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_range_must_stay_within_one_prefix() {
        for (key, end) in [("/job/a", ""), ("/job/", "/job0"), ("/job/a", "/job/b")] {
            assert!(NODE.allows(&KeyRange::between(key, end), Access::ReadWrite), "{key} {end}");
        }
        let outside = [
            ("/job", ""),
            ("/job0", ""),
            ("", ""),
            ("/job/", "\0"),
            ("/job/", "/job0\0"),
            ("/job/", "/jobs"),
            ("/job-owner/", "/job0"),
            ("/icp/", "/node0"),
        ];
        for (key, end) in outside {
            assert!(!NODE.allows(&KeyRange::between(key, end), Access::Read), "{key} {end}");
        }
    }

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
