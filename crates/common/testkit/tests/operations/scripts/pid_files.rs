//! Tests missing and stale pid files in `run/`. The scripts must still find their own processes, and must never signal
//! an unrelated one.

use testkit::own_address;

use super::assert_each_reports;
use super::home::{Home, HostLists, JobMasters, is_metastored};

#[test]
fn a_running_process_is_found_despite_a_missing_or_stale_pid_file() {
    let a = own_address();
    let mut home = Home::new(
        JobMasters::Separate,
        HostLists { replicas: &format!("{a}\n"), dispatchers: "", jobmasters: "" },
    );
    home.secure();
    let file = home.path("run/replica-1.pid");
    assert_each_reports(&home.ok("start-cluster.sh"), &["replica-1"], "started");
    let pid = home.running_pid("replica-1");
    // First the pid file is missing. Then it has the pid of an unrelated live process: this test.
    let test_pid = std::process::id().to_string();
    for stale_pid in [None, Some(&test_pid)] {
        match stale_pid {
            None => std::fs::remove_file(&file).unwrap(),
            Some(other) => std::fs::write(&file, other).unwrap(),
        }
        assert_each_reports(&home.ok("start-cluster.sh"), &["replica-1"], "is already running");
        assert_eq!(home.running_pid("replica-1"), pid, "the pid file was repaired");
    }
    std::fs::remove_file(&file).unwrap();
    assert_eq!(home.ok("process.sh stop-all replica"), ["stopped replica-1"]);
    assert!(!is_metastored(pid));
    // The replica has stopped, and an unrelated process has reused its pid.
    std::fs::write(&file, &test_pid).unwrap();
    assert_eq!(home.ok("process.sh stop replica-1"), ["replica-1 is not running"]);
    assert_each_reports(&home.ok("start-cluster.sh"), &["replica-1"], "started");
}
