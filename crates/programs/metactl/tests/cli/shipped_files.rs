//! Tests what a job finds of its `--file` in its working directory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::exit;
use crate::process_cluster::{FakeJob, ProcessCluster, Submission};

/// Checks the kinds and the owner of the files, and then changes them.
const SCRIPT: &str = r#"
[ -z "$(find input ! -user "$(id -u)" -o -type l -o -type f -links +1)" ]
[ -d input/empty ]
[ ! -x input/data ]
[ "$(input/tool)" = ran ]
[ "$(cat input/data)" = original ]
echo changed > input/data
rm input/tool
"#;

#[test]
fn a_job_owns_regular_copies_of_its_files_and_leaves_its_package_unchanged() {
    for sandbox in ["auto", "off"] {
        let cluster = ProcessCluster::start_with(&[("job.sandbox.mode", sandbox)]);
        if sandbox == "off" {
            cluster.processes.faults().runs_without_sandbox("the files must be the same without it");
        }
        let input = cluster.path("tree/input");
        fs::create_dir_all(input.join("empty")).unwrap();
        fs::write(input.join("data"), "original").unwrap();
        fs::write(input.join("tool"), "#!/bin/sh\necho ran\n").unwrap();
        fs::set_permissions(input.join("tool"), fs::Permissions::from_mode(0o755)).unwrap();
        cluster.succeeds(&format!("icp create input:1 {}", cluster.path("tree").display()));
        let submission =
            Submission::new("files", FakeJob::Runs(SCRIPT)).flags(&["--wait", "--file", "input:1"]);
        cluster.expect_submit(&submission, exit::OK, "FINISHED");
        cluster.succeeds("icp check input:1");
    }
}
