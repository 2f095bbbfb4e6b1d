//! Tests `.cargo/time-limit`, which runs each test binary, and `.ci/step`, which runs each step of CI. Both must kill a
//! command that hangs, name it, and keep its output. For `.cargo/time-limit`, that command is this test binary itself.

use std::process::Command;

use testkit::binaries::root;

/// Makes [`a_test_that_hangs_is_named`] hang, and [`a_failure_before_a_hang_keeps_its_log`] fail.
const HANG_VARIABLE: &str = "TIME_LIMITS_HANG";

/// Returns a command's exit code, stdout and stderr. Unsets `CI_TIMES`, the file in which `.ci/step` reports its timing.
fn run(command: &mut Command) -> (Option<i32>, String) {
    let output = command.env_remove("CI_TIMES").output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Returns a command that runs this test binary under `.cargo/time-limit`, as cargo does.
fn runner(args: &[&str]) -> Command {
    let mut runner = Command::new(root().join(".cargo/time-limit"));
    runner.arg(std::env::current_exe().unwrap()).args(args);
    runner
}

/// Asserts that a command times out, and prints the expected texts. On a slow machine, a short limit can expire before the
/// command has reached its hang, so the command is repeated with longer limits.
fn assert_times_out(expected: &[&str], with_limit: impl Fn(&str) -> Command) {
    for seconds in ["1", "8", "60"] {
        let (code, output) = run(&mut with_limit(seconds));
        println!("{output}");
        assert_eq!(code, Some(124), "expected the exit code of timeout(1)");
        if expected.iter().all(|text| output.contains(text)) {
            return;
        }
    }
    panic!("the output lacks one of {expected:?}");
}

#[test]
fn a_test_that_hangs_is_named() {
    // This branch runs only in the child process that the test starts below.
    if std::env::var_os(HANG_VARIABLE).is_some() {
        println!("waiting for a leader");
        // `sleep` inherits the output pipe, so the outer test hangs unless the runner kills `sleep` too.
        Command::new("sleep").arg("600").status().unwrap();
        return;
    }
    let name = "time_limits::a_test_that_hangs_is_named";
    assert_times_out(&[&format!("timed out: {name}"), "waiting for a leader"], |seconds| {
        let mut runner = runner(&["--test-threads=1", name]);
        runner.env(HANG_VARIABLE, "1").env("METASTORE_TEST_TIMEOUT", seconds);
        runner
    });
}

#[test]
fn a_failure_before_a_hang_keeps_its_log() {
    // Fails on purpose, but only in the child process that this test starts below.
    assert!(std::env::var_os(HANG_VARIABLE).is_none(), "the replica lost a write");
    let tests = ["a_failure_before_a_hang_keeps_its_log", "a_test_that_hangs_is_named"];
    assert_times_out(&["the replica lost a write", "waiting for a leader"], |seconds| {
        let mut runner = runner(&["--test-threads=1"]);
        runner.args(tests).env(HANG_VARIABLE, "1").env("METASTORE_TEST_TIMEOUT", seconds);
        runner
    });
}

#[test]
fn the_runner_keeps_the_output_and_the_exit_code() {
    let (code, output) = run(&mut runner(&["--list"]));
    assert!(code == Some(0) && output.contains("a_test_that_hangs_is_named: test\n"), "{code:?}: {output}");
    assert_eq!(run(&mut runner(&["--no-such-flag"])).0, Some(101), "the exit code of libtest's errors");
}

fn step(limit: &str, script: &str) -> Command {
    let mut step = Command::new(root().join(".ci/step"));
    step.args(["example", limit, "sh", "-c", script]);
    step
}

#[test]
fn a_step_that_hangs_is_named() {
    // The output must list the hanging process. The script spells 600 as a product, so only that process has "sleep 600".
    let expected = ["\nwaiting for a leader\n", "sleep 600", "== example timed out"];
    assert_times_out(&expected, |seconds| step(seconds, "echo waiting for a leader; sleep $((60 * 10))"));
}

#[test]
fn a_step_keeps_its_exit_code() {
    for status in [0, 3] {
        let (code, output) = run(&mut step("10m", &format!("exit {status}")));
        assert_eq!(code, Some(status), "{output}");
        assert!(output.contains(&format!("== example exited with {status}")), "{output}");
    }
}
