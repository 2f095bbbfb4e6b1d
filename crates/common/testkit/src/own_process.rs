//! Runs one test in a process of its own, for tests that change or inspect process-wide state.

use std::process::Command;

/// Set in the child process to the name of its test.
const CHILD: &str = "METASTORE_TEST_OWN_PROCESS";

/// Returns true in the child process, which runs the body of the test. In the parent it starts the child, asserts that
/// the test passed there, and returns false.
///
/// `test` is the test's path in its binary, such as `module::name`. `wrapper` is a command line to put before the test
/// binary, such as `["unshare", "--mount"]`; it may be empty.
pub fn in_own_process(test: &str, wrapper: &[&str]) -> bool {
    if std::env::var_os(CHILD).is_some_and(|name| name == test) {
        return true;
    }
    let binary = std::env::current_exe().expect("a test has an executable");
    let mut command = Command::new("env");
    command.args(wrapper).arg(binary).args(["--exact", test, "--nocapture"]).env(CHILD, test);
    let output = command.output().expect("the test binary can be started");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // A name that matches no test also exits with 0.
    let passed = output.status.success() && stdout.contains(" 1 passed;");
    assert!(passed, "{test} did not pass in its own process:\n{stdout}\n{stderr}");
    for skip in stderr.lines().filter(|line| line.starts_with("skipped ")) {
        // The harness would hide the output of `eprintln!`.
        let _ = std::io::Write::write_all(&mut std::io::stderr(), format!("{skip}\n").as_bytes());
    }
    false
}
