//! Decides from the output of etcd's `common` suite whether a shard (the tests of one process) passed. An *excluded*
//! test (a known failure) still runs, and must fail with an expected message. Every other test must pass, unless the
//! suite skips it for every server.

use std::collections::BTreeMap;
use std::iter::Sum;

use super::exclusions::is_always_skipped;
use super::shard::{Shard, is_subtest};

/// The results of one or more shards. A test that has subtests is counted only through them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SuiteVerdict {
    pub passed: usize,
    pub skipped: usize,
    pub excluded: usize,
    /// Unexpected failures, tests that did not run, and stale exclusions.
    pub problems: Vec<String>,
}

impl SuiteVerdict {
    pub(crate) fn problem(text: String) -> Self {
        Self { problems: vec![text], ..Self::default() }
    }

    /// Summarizes one shard for the progress output.
    pub(crate) fn label(&self) -> &'static str {
        match (self.problems.len(), self.excluded, self.passed) {
            (1.., ..) => "FAILED",
            (0, 1.., _) => "excluded",
            (0, 0, 0) => "skipped",
            (0, 0, 1..) => "ok",
        }
    }
}

impl Sum for SuiteVerdict {
    fn sum<I: Iterator<Item = Self>>(verdicts: I) -> Self {
        verdicts.fold(Self::default(), |mut total, verdict| {
            total.passed += verdict.passed;
            total.skipped += verdict.skipped;
            total.excluded += verdict.excluded;
            total.problems.extend(verdict.problems);
            total
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TestResult {
    /// The test started, but the process ended before it reported a result.
    Unfinished,
    Passed,
    Failed,
    Skipped,
}

/// Evaluates a shard by its output and by whether its process exited with 0.
pub(crate) fn evaluate(shard: &Shard, output: &str, succeeded: bool) -> SuiteVerdict {
    let results = parse_results(output);
    let test = &shard.test;
    match (shard.expected_failure, results.get(test.as_str())) {
        (None, None) => SuiteVerdict::problem(format!("{test} did not run")),
        (None, Some(_)) => count_results(shard, &results, succeeded),
        (Some(_), None) => SuiteVerdict::problem(format!("{test} is excluded, but did not run")),
        (Some(_), Some(TestResult::Passed | TestResult::Skipped)) => {
            SuiteVerdict::problem(format!("{test} is excluded, but does not fail: remove the exclusion"))
        }
        // After a timeout, the test's goroutine can crash the process before the result is printed.
        (Some(symptoms), Some(TestResult::Failed | TestResult::Unfinished)) => {
            if symptoms.iter().any(|text| output.contains(text)) {
                SuiteVerdict { excluded: 1, ..SuiteVerdict::default() }
            } else {
                SuiteVerdict::problem(format!("{test} is excluded, but failed without any of {symptoms:?}"))
            }
        }
    }
}

fn count_results(shard: &Shard, results: &BTreeMap<&str, TestResult>, succeeded: bool) -> SuiteVerdict {
    let mut verdict = SuiteVerdict::default();
    for (test, result) in results {
        let subtests: Vec<_> = results.iter().filter(|(name, _)| is_subtest(name, test)).collect();
        let is_parent =
            !subtests.is_empty() || shard.skipped_subtests.iter().any(|sub| is_subtest(sub, test));
        let caused_by_subtest = subtests.iter().any(|(_, subtest_result)| *subtest_result == result);
        match result {
            TestResult::Passed => verdict.passed += usize::from(!is_parent),
            TestResult::Skipped if is_always_skipped(test) => verdict.skipped += 1,
            TestResult::Skipped => verdict.problems.push(format!("{test} was skipped")),
            TestResult::Failed | TestResult::Unfinished if caused_by_subtest => {}
            TestResult::Failed => verdict.problems.push(format!("{test} failed")),
            TestResult::Unfinished => verdict.problems.push(format!("{test} did not finish")),
        }
    }
    if !succeeded && verdict.problems.is_empty() {
        verdict.problems.push(format!("the process of {} failed after its tests", shard.test));
    }
    verdict
}

/// Returns the result of every test that started.
fn parse_results(output: &str) -> BTreeMap<&str, TestResult> {
    let markers = [
        ("=== RUN ", TestResult::Unfinished),
        ("--- PASS: ", TestResult::Passed),
        ("--- FAIL: ", TestResult::Failed),
        ("--- SKIP: ", TestResult::Skipped),
    ];
    let mut results = BTreeMap::new();
    for line in output.lines().map(str::trim_start) {
        for (marker, result) in markers {
            // The name ends at the first space, because Go replaces the spaces within a name.
            if let Some(test) = line.strip_prefix(marker).and_then(|rest| rest.split_whitespace().next()) {
                results.insert(test, result);
            }
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(test: &str, expected_failure: Option<&'static [&'static str]>) -> Shard {
        Shard { test: test.into(), skipped_subtests: Vec::new(), expected_failure }
    }

    /// The output of `test` with one subtest.
    fn output(test: &str, test_result: &str, subtest: &str, subtest_result: &str) -> String {
        format!(
            "=== RUN   {test}\n=== RUN   {test}/{subtest}\n    a_test.go:7: boom\n--- {test_result}: {test} (1.00s)\n    \
             --- {subtest_result}: {test}/{subtest} (1.00s)\n"
        )
    }

    #[test]
    fn a_shard_passes_only_if_its_tests_pass_and_its_process_succeeds() {
        let passing = output("TestA", "PASS", "x", "PASS");
        assert_eq!(
            evaluate(&shard("TestA", None), &passing, true),
            SuiteVerdict { passed: 1, ..SuiteVerdict::default() }
        );
        for (output, succeeded, problem) in [
            (output("TestA", "FAIL", "x", "FAIL"), false, "TestA/x failed"),
            (output("TestA", "FAIL", "x", "PASS"), false, "TestA failed"),
            (output("TestA", "PASS", "x", "SKIP"), true, "TestA/x was skipped"),
            ("=== RUN   TestA\npanic: boom\n".into(), false, "TestA did not finish"),
            ("testing: warning: no tests to run\nPASS\n".into(), true, "TestA did not run"),
            (passing, false, "the process of TestA failed after its tests"),
        ] {
            assert_eq!(evaluate(&shard("TestA", None), &output, succeeded).problems, [problem]);
        }
    }

    #[test]
    fn a_skip_is_accepted_only_if_the_suite_always_skips_that_test() {
        let test = "TestKVGetStream";
        let label =
            |subtest| evaluate(&shard(test, None), &output(test, "PASS", subtest, "SKIP"), true).label();
        assert_eq!(label("NoTLS/sorted"), "skipped", "the suite may skip a single request");
        assert_eq!(label("NoTLS"), "FAILED", "a whole cluster config must not be skipped");
    }

    #[test]
    fn an_excluded_test_must_fail_in_the_expected_way() {
        let (failing, passing) = (output("TestA", "FAIL", "x", "FAIL"), output("TestA", "PASS", "x", "PASS"));
        let label = |test, symptoms, output| evaluate(&shard(test, Some(symptoms)), output, false).label();
        assert_eq!(label("TestA/x", &["boom"], &failing), "excluded");
        assert_eq!(label("TestA/x", &["timeout"], &failing), "FAILED");
        assert_eq!(label("TestA/x", &["boom"], &passing), "FAILED");
        assert_eq!(label("TestA/renamed", &["boom"], &failing), "FAILED");
    }
}
