//! Tests the unit files in `deploy/systemd`: `systemd-analyze` accepts them, a stop signals only the main process, and a killed
//! process has its lease released. Also tests the drop-in file that `prepare-host.sh` writes.

use std::{path::Path, process::Command};

/// Jobs run inside their node's unit. A job that got SIGTERM from systemd would fail instead of moving to another node.
#[test]
fn a_stop_signals_only_the_main_process_and_a_restart_keeps_the_jobs() {
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/systemd");
    for role in ["jobmaster", "dispatcher"] {
        let text = std::fs::read_to_string(units.join(format!("metastore-{role}.service"))).unwrap();
        let modes: Vec<&str> = text.lines().filter(|line| line.starts_with("KillMode=")).collect();
        assert_eq!(modes, ["KillMode=process"], "{role}");
        assert!(text.contains("\nRestartKillSignal=SIGUSR2\n"), "{role} keeps its jobs only on SIGUSR2");
        assert!(text.contains("\nDelegate=yes\n"), "{role} may make a control group for each job");
    }
}

/// `systemctl kill` also kills the supervisor process that would release the node's lease, so the unit must release it.
#[test]
fn exec_stop_post_releases_the_lease_with_the_flags_of_exec_start() {
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/systemd");
    for role in ["jobmaster", "dispatcher"] {
        let text = std::fs::read_to_string(units.join(format!("metastore-{role}.service"))).unwrap();
        let value = |key| text.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        let (program, flags) = value("ExecStart=").split_once(' ').unwrap();
        assert_eq!(value("ExecStopPost="), format!("-{program} release {flags}")); // `-` ignores a failure.
    }
}

#[test]
fn systemd_accepts_the_units() {
    if testkit::lacks_program("systemd-analyze") {
        return;
    }
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/systemd");
    let dir = tempfile::tempdir().unwrap();
    let mut verify = Command::new("systemd-analyze");
    verify.arg("verify").arg("--man=no");
    let files = std::fs::read_dir(units).unwrap().map(Result::unwrap);
    for unit in files.filter(|file| file.file_name().to_string_lossy().starts_with("metastore-")) {
        // The program is not installed where the test runs; everything else is verified as it stands.
        let text = std::fs::read_to_string(unit.path()).unwrap();
        assert!(text.contains("ExecStart=/opt/metastore/bin/meta") || text.contains("[Timer]"));
        let copy = dir.path().join(unit.file_name());
        let text = text.replace("/opt/metastore/bin/metastored", "/bin/true");
        std::fs::write(&copy, text.replace("/opt/metastore/bin/metactl", "/bin/true")).unwrap();
        verify.arg(copy);
    }
    let output = verify.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !stderr.contains("metastore-"), "{stderr}");
}

/// Before 254, systemd warns about `DelegateSubgroup`. After 257, it fails to start a unit with that key while jobs remain.
/// Runs `prepare-host.sh` on a temporary directory in place of `/`, with a fake `systemctl` that reports each version in turn.
#[test]
fn delegate_subgroup_is_set_only_for_systemd_254_to_257() {
    let root = tempfile::tempdir().unwrap();
    let mut script = include_str!("../../../deploy/systemd/prepare-host.sh").to_owned();
    for directory in ["/etc/", "/var/", "/run/"] {
        script = script.replace(directory, &format!("{}{directory}", root.path().display()));
    }
    for (version, has_key) in [
        ("252 (252.39-1)", false),
        ("254 (254.5-1)", true),
        ("257~rc1", true),
        ("253", false),
        ("258", false),
    ] {
        // Shell functions shadow the commands, so that the script creates no users and sets no owners.
        let fake =
            format!("getent() {{ :; }}; install() {{ :; }}; systemctl() {{ echo 'systemd {version}'; }}");
        assert!(Command::new("sh").args(["-c", &format!("{fake}\n{script}")]).status().unwrap().success());
        for role in ["dispatcher", "jobmaster"] {
            let drop_in = format!("etc/systemd/system/metastore-{role}.service.d/delegate-subgroup.conf");
            let text = std::fs::read_to_string(root.path().join(drop_in)).unwrap_or_default();
            assert_eq!(
                text.ends_with("[Service]\nDelegateSubgroup=metastore\n"),
                has_key,
                "{version}: {text}"
            );
        }
    }
}
