//! Stops a test's servers if the test is killed, as it is at its time limit. No destructor runs then, and the start
//! scripts put servers into sessions of their own, which the signal does not reach.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A line on its input dismisses the script. The end of its input means that the test's process is gone.
const SCRIPT: &str = r#"
trap '' TERM PIPE
read -r _ && exit
echo "the test was killed; its servers' logs stay in $0, and end with:" >&2
tail -v -n 20 "$0"/*.log >&2
exec "$@" 2> /dev/null
"#;

/// Prints the ends of some logs and runs a command, if this process ends before the value is dropped.
#[derive(Debug)]
pub struct Cleanup(Child);

impl Cleanup {
    /// `logs` is a directory with files `*.log`. `stop` runs with its arguments and its environment.
    pub fn if_killed(logs: &Path, stop: &Command) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT]).arg(logs).arg(stop.get_program()).args(stop.get_args());
        for (name, value) in stop.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        Self(shell.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn().expect("sh starts"))
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let Some(input) = &mut self.0.stdin {
            let _ = input.write_all(b"\n");
        }
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_runs_only_if_the_value_was_not_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let stopped = directory.path().join("stopped");
        let mut stop = Command::new("touch");
        stop.arg(&stopped);
        drop(Cleanup::if_killed(directory.path(), &stop));
        assert!(!stopped.exists());

        let name = "cleanup::tests::the_command_runs_only_if_the_value_was_not_dropped";
        if let Some(directory) = std::env::var_os("CLEANUP_DIRECTORY").as_deref().map(Path::new) {
            let cleanup = Cleanup::if_killed(directory, Command::new("touch").arg(directory.join("stopped")));
            return std::mem::forget(cleanup);
        }
        std::fs::write(directory.path().join("replica-1.log"), "waiting for a leader\n").unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output =
            child.args(["--exact", name]).env("CLEANUP_DIRECTORY", directory.path()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("waiting for a leader"), "{output:?}");
        let has_run = || stopped.metadata().map_err(|error| error.to_string());
        crate::eventually(std::time::Duration::from_secs(120), "the command", has_run);
    }
}
