//! Skips a test that this machine cannot run, and makes every skip visible.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

/// Set by CI to an existing file, to which each skip appends a line. An avoidable skip then fails its test.
const LIST: &str = "METASTORE_TEST_SKIPS";

/// Why a test cannot run.
#[derive(Debug, Clone, Copy)]
pub enum Missing<'a> {
    /// A program. It fails the test in CI, where `.ci/install` must provide it.
    Program(&'a str),
    /// Root privileges. It fails the test in CI, which runs as root.
    Root,
    /// A feature of the kernel or the file system. Probe it without the code under test, so that a defect cannot pass
    /// for a limit of the machine.
    Feature(&'a str),
    /// A running service, by the environment variable that gives its address.
    Service(&'a str),
}

/// Reports that the calling test skips all or part of its body. Panics in CI if CI should provide what is missing.
pub fn skip(missing: Missing) {
    report(missing, std::env::var_os(LIST).as_deref().map(Path::new));
}

/// Returns true, after a [`skip`], if `program` is not on `PATH`.
#[must_use]
pub fn lacks_program(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let lacks = !std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if lacks {
        skip(Missing::Program(program));
    }
    lacks
}

/// Returns true, after a [`skip`], if the command line `unshare`, such as `["unshare", "--mount"]`, cannot run a program.
#[must_use]
pub fn lacks_namespaces(unshare: &[&str]) -> bool {
    if lacks_program(unshare[0]) {
        return true;
    }
    let probe = Command::new(unshare[0]).args(&unshare[1..]).arg("true").output().expect("unshare starts");
    if !probe.status.success() {
        skip(Missing::Feature(&format!("namespaces ({})", String::from_utf8_lossy(&probe.stderr).trim())));
    }
    !probe.status.success()
}

fn report(missing: Missing, list: Option<&Path>) {
    let (reason, is_avoidable) = match missing {
        Missing::Program(program) => (format!("{program} is not installed"), true),
        Missing::Root => ("needs root".to_owned(), true),
        Missing::Feature(feature) => (format!("this machine lacks {feature}"), false),
        Missing::Service(variable) => (format!("{variable} is not set"), false),
    };
    // The test harness names each thread after its test.
    let line = format!("skipped {}: {reason}\n", std::thread::current().name().unwrap_or_default());
    let Some(list) = list else {
        // Unlike `eprint!`, this bypasses the harness, which hides the output of a test that passes.
        let _ = std::io::stderr().write_all(line.as_bytes());
        return;
    };
    assert!(!is_avoidable, "CI must run this test, but: {reason}");
    // One write, so that the lines of concurrent tests do not interleave.
    let appended =
        OpenOptions::new().append(true).open(list).and_then(|mut it| it.write_all(line.as_bytes()));
    appended.unwrap_or_else(|error| panic!("failed to append to {}: {error}", list.display()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_lists_unavoidable_skips_and_fails_the_others() {
        let list = tempfile::NamedTempFile::new().unwrap();
        let passes = |missing| std::panic::catch_unwind(|| report(missing, Some(list.path()))).is_ok();
        assert!(passes(Missing::Feature("Landlock")) && passes(Missing::Service("FLINK_REST")));
        assert!(!passes(Missing::Program("java")) && !passes(Missing::Root));
        let test = std::thread::current().name().unwrap().to_owned();
        assert_eq!(
            std::fs::read_to_string(list.path()).unwrap(),
            format!("skipped {test}: this machine lacks Landlock\nskipped {test}: FLINK_REST is not set\n")
        );
    }
}
