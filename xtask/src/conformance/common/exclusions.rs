//! Lists the tests of etcd's `common` suite that must fail against Metastore, and those that the suite skips by itself.
//!
//! `TESTING.md` gives the reason for each exclusion.

/// A test that fails by design. It still runs, and must fail in the expected way.
#[derive(Debug, Clone)]
pub(crate) struct Exclusion {
    /// The full name of a test or subtest, as Go prints it.
    pub test: String,
    /// The test's output contains one of these texts.
    pub symptoms: &'static [&'static str],
}

/// Every exclusion. Line numbers refer to the version of the suite in `raft-tests/conformance/go.mod`.
pub(crate) fn all() -> Vec<Exclusion> {
    // The test overwrites one key until the quota is full. Metastore's quota does not count history, so the test times out.
    let alarm = Exclusion { test: "TestAlarm".into(), symptoms: &["alarm_test.go:50", "alarm_test.go:51"] };
    [alarm].into_iter().chain(early_membership_changes()).chain(authority_header_tests()).collect()
}

/// These tests expect a healthy cluster to reject membership changes for its first five seconds. Metastore accepts them.
fn early_membership_changes() -> impl Iterator<Item = Exclusion> {
    ["TestMemberAdd/NotLearner", "TestMemberAdd/Learner", "TestMemberRemove"].into_iter().flat_map(|test| {
        ["PeerTLS_and_ClientTLS", "PeerAutoTLS_and_ClientAutoTLS"].map(|cluster| Exclusion {
            test: format!("{test}/StrictReconfigCheck/NoWaitForQuorum/{cluster}"),
            symptoms: &["An error is expected but got nil."],
        })
    })
}

/// These tests pass their 100 puts, and then wait for a debug log line that only a server written in Go prints.
fn authority_header_tests() -> impl Iterator<Item = Exclusion> {
    let urls = [
        "unix:path",
        "unix://absolute_path",
        "unixs:absolute_path",
        "unixs://absolute_path",
        "http://domain[:port]",
        "http://address[:port]",
        "https://domain[:port]_insecure",
        "https://address[:port]_insecure",
        "https://domain[:port]",
        "https://address[:port]",
    ];
    urls.into_iter().flat_map(|url| {
        [1, 3].map(|size| Exclusion {
            test: format!("TestAuthority/Size:_{size},_Scenario:_\"{url}\""),
            symptoms: &["grpc_test.go:162"],
        })
    })
}

/// Returns true if the suite skips `test` with any server. Any other skip means that a feature is missing.
pub(crate) fn is_always_skipped(test: &str) -> bool {
    let stub_tests = ["TestDowngradeWith", "TestMoveLeaderWith", "TestSnapshotWith"];
    let needs_several_members = test.starts_with("TestVerifyHashKV") && test.ends_with("/NoTLS");
    // The suite skips single requests whose options etcd's RangeStream rejects. It must not skip a whole cluster config.
    let unsupported_options = test.starts_with("TestKVGetStream/") && test.matches('/').count() > 1;
    stub_tests.iter().any(|prefix| test.starts_with(prefix)) || needs_several_members || unsupported_options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_on_testing_names_every_excluded_test() {
        let page = std::fs::read_to_string(crate::tools::root().join("TESTING.md")).unwrap();
        for Exclusion { test, .. } in all() {
            let top_level = test.split('/').next().unwrap();
            assert!(page.contains(&format!("`{top_level}`")), "{test}");
        }
    }
}
