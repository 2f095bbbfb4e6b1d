//! Tests that the value of a secret is masked in a job's output and in its failure, however the job got it.

use std::fs::{self, File};
use std::path::Path;

use crate::process_cluster::{FakeJob, ProcessCluster, Submission, words};

#[test]
fn the_values_of_variables_and_files_are_in_no_output_and_no_record() {
    let cluster = ProcessCluster::start();
    // In hexadecimal, it does not fit into one variable of the job guard.
    let key: String = (0..2500).map(|line| format!("hunter-key-line-{line:06}\r\n")).collect();
    let secrets: [(&str, &[u8]); 3] = [
        ("url", b"jdbc:x://db?password=hunter\n"),
        ("key", key.as_bytes()),
        ("store", b"\xfe\xed\0\0hunter\xff"),
    ];
    for (name, value) in secrets {
        fs::write(cluster.path(name), value).unwrap();
        let mut put = cluster.ctl.command(&["secret", "put", name]);
        let output = put.stdin(File::open(cluster.path(name)).unwrap()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let prints_file = FakeJob::WaitsThenFails(Path::new("file"));
    for (run, job, flags, state) in [
        ("variable", FakeJob::PrintsVariable("URL"), ["--secret-env", "URL=url"], "FINISHED"),
        ("setting", FakeJob::PrintsVariable("URL"), ["--env", "URL=${secret:url}"], "FINISHED"),
        ("text", prints_file, ["--secret-file", "file=key"], "FAILED"),
        ("binary", prints_file, ["--secret-file", "file=store"], "FAILED"),
    ] {
        cluster.expect_submit(&Submission::new(run, job).flags(&flags), 0, "");
        cluster.wait_for_job_state(run, state);
        let shown =
            [format!("run logs {run}"), format!("run logs {run} --stderr"), format!("run describe {run}")]
                .map(|line| String::from_utf8_lossy(&cluster.run(&words(&line)).stdout).into_owned())
                .concat();
        assert!(shown.contains("******") && !shown.contains("hunter"), "{run}: {shown}");
    }
    let records = String::from_utf8_lossy(&cluster.run(&words("get --prefix /")).stdout).into_owned();
    assert!(records.contains("******") && !records.contains("hunter"), "{records}");
}
