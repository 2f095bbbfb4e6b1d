//! Divides etcd's `common` test suite into shards. A shard is the set of tests that one process runs.
//!
//! Every top-level test is a shard. An *excluded* test or subtest is one that is expected to fail against Metastore. It
//! still runs, in a shard of its own, because it can crash its process.

use super::exclusions::Exclusion;

#[derive(Debug)]
pub(crate) struct Shard {
    /// The full name of a test, which runs with its subtests.
    pub test: String,
    pub skipped_subtests: Vec<String>, // Excluded subtests, which have shards of their own.
    /// For an excluded test, the texts that identify its expected failure.
    pub expected_failure: Option<&'static [&'static str]>,
}

pub(crate) fn plan(tests: &[String], exclusions: &[Exclusion]) -> Vec<Shard> {
    let excluded = || exclusions.iter().map(|exclusion| &exclusion.test);
    let regular = tests.iter().filter(|test| excluded().all(|name| name != *test)).map(|test| Shard {
        test: test.clone(),
        skipped_subtests: excluded().filter(|name| is_subtest(name, test)).cloned().collect(),
        expected_failure: None,
    });
    let failing = exclusions.iter().map(|exclusion| Shard {
        test: exclusion.test.clone(),
        skipped_subtests: Vec::new(),
        expected_failure: Some(exclusion.symptoms),
    });
    regular.chain(failing).collect()
}

pub(crate) fn is_subtest(name: &str, parent: &str) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}

impl Shard {
    /// The flags of a Go test binary that select exactly this shard.
    pub(crate) fn selection_flags(&self) -> [String; 2] {
        let skipped_subtests: Vec<_> = self.skipped_subtests.iter().map(|name| pattern(name)).collect();
        [format!("-test.run={}", pattern(&self.test)), format!("-test.skip={}", skipped_subtests.join("|"))]
    }

    pub(crate) fn log_name(&self) -> String {
        self.test.replace(|c: char| !c.is_ascii_alphanumeric(), "_") + ".log"
    }
}

/// Returns the pattern that matches exactly this test. Go takes one regular expression for each part between slashes.
fn pattern(name: &str) -> String {
    let escape = |c: char| c.is_ascii_punctuation().then_some('\\').into_iter().chain([c]);
    let parts =
        name.split('/').map(|part| format!("^{}$", part.chars().flat_map(escape).collect::<String>()));
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_test_is_in_exactly_one_shard() {
        let exclusions = ["TestA", "TestB/x[1]"].map(|test| Exclusion { test: test.into(), symptoms: &[] });
        let shards = plan(&["TestA", "TestB", "TestBB"].map(String::from), &exclusions);
        let selections: Vec<_> = shards.iter().map(|shard| shard.selection_flags().join(" ")).collect();
        let expected = [
            r"-test.run=^TestB$ -test.skip=^TestB$/^x\[1\]$",
            "-test.run=^TestBB$ -test.skip=",
            "-test.run=^TestA$ -test.skip=",
            r"-test.run=^TestB$/^x\[1\]$ -test.skip=",
        ];
        assert_eq!(selections, expected);
    }

    #[test]
    fn excluded_tests_have_distinct_logs() {
        let shards = plan(&[], &super::super::exclusions::all());
        assert_eq!(shards.iter().map(Shard::log_name).collect::<BTreeSet<_>>().len(), shards.len());
    }
}
