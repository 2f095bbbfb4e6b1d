//! Tests how `metactl` prints records that other clients wrote. Job states match those of the REST API, control
//! characters are escaped, and a closed stdout ends the command silently.

use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::{exit, lone};

const JOB: &str = "0000000000000000000000000000000a";

/// Runs `metactl` against one endpoint.
struct Ctl(String);

impl Ctl {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.args(["--endpoints", &self.0]).args(args);
        command
    }

    /// Runs a command, asserts that it succeeds, and returns its stdout.
    fn ok(&self, args: &[&str]) -> String {
        let Output { status, stdout, stderr } = self.command(args).output().unwrap();
        assert!(status.success(), "{args:?}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["-o", "json"], args].concat())).unwrap()
    }
}

/// Writes a run, its RUNNING job with this name, and a request to cancel that job.
fn write_records(ctl: &Ctl, name: &str) {
    let package = json!({ "unit": { "name": "app", "version": "1.0" }, "op": "o" });
    let spec = json!({ "name": name, "program": package, "jar_file": name, "parallelism": 1 });
    let job = json!({ "v": 1, "spec": spec, "trigger": "t", "state": "RUNNING", "admitted_at_ms": 1 });
    let run = json!({
        "v": 1, "stated": {}, "program": package, "job": JOB, "phase": "SUBMITTED", "accepted_at_ms": 1,
    });
    let cancel_request = json!({ "v": 1, "reason": "cancel" });
    let keys = [
        (format!("/job/{JOB}"), job),
        ("/run/t".to_owned(), run),
        (format!("/job-cancel/{JOB}"), cancel_request),
    ];
    for (key, record) in keys {
        ctl.ok(&["put", &key, &record.to_string()]);
    }
}

fn a_job_with_a_cancel_request_is_cancelling(ctl: &Ctl) {
    assert_eq!(ctl.json(&["job", "status", JOB])["state"], "CANCELLING");
    assert_eq!(ctl.json(&["job", "list"])[0]["state"], "CANCELLING");
    assert_eq!(ctl.json(&["run", "status", "t"])["jobState"], "CANCELLING");
    assert_eq!(ctl.json(&["run", "list"])[0]["jobState"], "CANCELLING");
    for args in
        [vec!["job", "list"], vec!["job", "status", JOB], vec!["run", "list"], vec!["run", "status", "t"]]
    {
        let printed = ctl.ok(&args);
        assert!(printed.contains("CANCELLING") && !printed.contains("RUNNING"), "{args:?}: {printed}");
    }
}

fn control_characters_are_escaped(ctl: &Ctl, name: &str) {
    for args in [vec!["job", "list"], vec!["job", "status", JOB], vec!["job", "describe", JOB]] {
        let printed = ctl.ok(&args);
        assert!(printed.contains(r"Evil\u{1b}[2J\u{0}Main"), "{args:?}: {printed:?}");
        assert!(!printed.contains(|c: char| c.is_control() && c != '\n'), "{args:?}: {printed:?}");
    }
    assert_eq!(ctl.json(&["job", "status", JOB])["name"], name, "JSON output has the original name");
    // `get` prints a value unchanged.
    ctl.ok(&["put", "raw", "Evil\u{1b}["]);
    assert_eq!(ctl.ok(&["get", "raw", "--print-value-only"]), "Evil\u{1b}[\n");
}

fn a_closed_stdout_ends_the_command_silently(ctl: &Ctl) {
    for args in [
        vec!["job", "list"],
        vec!["job", "status", JOB],
        vec!["run", "describe", "t"],
        vec!["-o", "json", "job", "list"],
        vec!["get", "/job/", "--prefix"],
        vec!["put", "k", "v"],
        vec!["doctor"],
        vec!["completion", "bash"],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = ctl.command(&args).stdout(Stdio::from(writer)).stderr(Stdio::piped()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), printed.as_ref()), (Some(exit::PIPE_CLOSED), ""), "{args:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_shows_rest_states_escapes_control_characters_and_handles_a_closed_pipe() {
    let (_dir, replica) = lone::replica().await;
    let ctl = Ctl(replica.client_addr().to_string());
    let checks = move || {
        // The job's name has the escape sequence that clears the screen, and a NUL.
        let name = "Evil\u{1b}[2J\0Main";
        write_records(&ctl, name);
        a_job_with_a_cancel_request_is_cancelling(&ctl);
        control_characters_are_escaped(&ctl, name);
        a_closed_stdout_ends_the_command_silently(&ctl);
    };
    tokio::task::spawn_blocking(checks).await.unwrap();
    replica.shutdown().await;
}
