//! What operators see of records that others wrote: states as REST says them, text that cannot steer the terminal, and a
//! quiet end when nobody reads any more.

use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::lone;

const JOB: &str = "0000000000000000000000000000000a";

struct Ctl(String);

impl Ctl {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.args(["--endpoints", &self.0]).args(args);
        command
    }

    fn says(&self, args: &[&str]) -> String {
        let Output { status, stdout, stderr } = self.command(args).output().unwrap();
        assert!(status.success(), "{args:?}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.says(&[&["-o", "json"], args].concat())).unwrap()
    }
}

fn write_records(ctl: &Ctl, name: &str) {
    let package = json!({ "unit": { "name": "app", "version": "1.0" }, "op": "o" });
    let spec = json!({ "name": name, "program": package, "jar_file": name, "parallelism": 1 });
    let job = json!({ "v": 1, "spec": spec, "trigger": "t", "state": "RUNNING", "admitted_at_ms": 1 });
    let run = json!({
        "v": 1, "stated": {}, "program": package, "job": JOB, "phase": "SUBMITTED", "accepted_at_ms": 1,
    });
    let wish = json!({ "v": 1, "reason": "cancel" });
    let keys =
        [(format!("/job/{JOB}"), job), ("/run/t".to_owned(), run), (format!("/job-cancel/{JOB}"), wish)];
    for (key, record) in keys {
        ctl.says(&["put", &key, &record.to_string()]);
    }
}

fn a_job_that_is_to_go_is_cancelling(ctl: &Ctl) {
    assert_eq!(ctl.json(&["job", "status", JOB])["state"], "CANCELLING");
    assert_eq!(ctl.json(&["job", "list"])[0]["state"], "CANCELLING");
    assert_eq!(ctl.json(&["run", "status", "t"])["jobState"], "CANCELLING");
    assert_eq!(ctl.json(&["run", "list"])[0]["jobState"], "CANCELLING");
    for args in
        [vec!["job", "list"], vec!["job", "status", JOB], vec!["run", "list"], vec!["run", "status", "t"]]
    {
        let said = ctl.says(&args);
        assert!(said.contains("CANCELLING") && !said.contains("RUNNING"), "{args:?}: {said}");
    }
}

fn control_characters_are_shown(ctl: &Ctl, name: &str) {
    for args in [vec!["job", "list"], vec!["job", "status", JOB], vec!["job", "describe", JOB]] {
        let said = ctl.says(&args);
        assert!(said.contains(r"Evil\u{1b}[2J\u{0}Main"), "{args:?}: {said:?}");
        assert!(!said.contains(|c: char| c.is_control() && c != '\n'), "{args:?}: {said:?}");
    }
    assert_eq!(ctl.json(&["job", "status", JOB])["name"], name, "data is as it is");
    ctl.says(&["put", "raw", name.trim_end_matches(|c| c != '[')]);
    assert_eq!(ctl.says(&["get", "raw", "--print-value-only"]), "Evil\u{1b}[\n");
}

fn nobody_reads(ctl: &Ctl) {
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
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), said.as_ref()), (Some(141), ""), "{args:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_shown_as_rest_has_them_and_harmless() {
    let (_dir, replica) = lone::replica().await;
    let ctl = Ctl(replica.client_addr().to_string());
    let session = move || {
        let name = "Evil\u{1b}[2J\0Main";
        write_records(&ctl, name);
        a_job_that_is_to_go_is_cancelling(&ctl);
        control_characters_are_shown(&ctl, name);
        nobody_reads(&ctl);
    };
    tokio::task::spawn_blocking(session).await.unwrap();
    replica.shutdown().await;
}
