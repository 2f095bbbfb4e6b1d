//! Derives from the table the keys that the certificates of dispatchers and nodes may access in a secured cluster.

use std::sync::LazyLock;

use kv_types::{Access, KeyRange};

use crate::{FLINK_HA, Permission, Process, namespaces};

/// The key prefixes of one role. Each ends with `/`.
#[derive(Debug)]
pub struct Profile {
    read_write: Vec<&'static str>,
    read_only: Vec<&'static str>,
}

/// What a dispatcher may access.
pub static DISPATCHER: LazyLock<Profile> = LazyLock::new(|| Profile::of(Process::Dispatcher));
/// What a node may access.
pub static NODE: LazyLock<Profile> = LazyLock::new(|| Profile::of(Process::Node));

impl Profile {
    fn of(process: Process) -> Self {
        let with = |permission| namespaces(|kind| kind.permission(process) == permission);
        let mut read_write = with(Permission::Write);
        // A dispatcher deletes the keys of an application that has ended.
        read_write.extend((process == Process::Dispatcher).then_some(FLINK_HA));
        Self { read_write, read_only: with(Permission::Read) }
    }

    /// True if the range is contained in one prefix that allows `access`.
    pub fn allows(&self, range: &KeyRange, access: Access) -> bool {
        let covers = |prefix: &&str| is_within(range, prefix);
        self.read_write.iter().any(covers) || (access == Access::Read && self.read_only.iter().any(covers))
    }

    /// True if a watch may use the range: it starts and ends in readable prefixes. A watch cache needs one watch across
    /// several prefixes to see their changes in order. The events of other keys in between are filtered out.
    pub fn allows_filtered_watch(&self, range: &KeyRange) -> bool {
        self.can_read(&range.key)
            && (range.is_single() || self.readable().any(|prefix| ends_within(range, prefix)))
    }

    /// True if the role may read the key.
    pub fn can_read(&self, key: &[u8]) -> bool {
        self.readable().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Returns the prefixes that the role may read.
    pub fn readable(&self) -> impl Iterator<Item = &'static str> {
        self.read_write.iter().chain(&self.read_only).copied()
    }
}

/// True if the range lies within `prefix`, which ends with `/`.
pub fn is_within(range: &KeyRange, prefix: &str) -> bool {
    range.key.starts_with(prefix.as_bytes()) && (range.is_single() || ends_within(range, prefix))
}

/// True if the range ends inside `prefix` or exactly at its end. `0` is the byte after `/`.
fn ends_within(range: &KeyRange, prefix: &str) -> bool {
    let rest = range.end.strip_prefix(&prefix.as_bytes()[..prefix.len() - 1]);
    matches!(rest, Some([b'/', ..] | [b'0']))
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
            ("rw", "", "/run-schedule-deleted/"),
            ("rw", "r", "/node-drain/ /job-index-status/ /flink-leader/"),
            ("rw", "", "/run/ /run-owner/ /run-token/ /run-live/ /run-index/ /job-repeat/ /jar/"),
            ("rw", "", "/flink-job/ /flink-operation/ /flink-disposal/"),
            ("rw", "", "/flink-ha/ /job-application/ /flink-token/"),
            ("r", "r", "/cluster-frozen/"),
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
}
