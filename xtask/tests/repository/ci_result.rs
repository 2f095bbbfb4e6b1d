//! Tests that the exit code of `.ci/run` follows from the results of its steps. The script runs in a temporary directory,
//! where stand-ins replace the installation and `xtask`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use testkit::binaries::root;

/// In its own PID namespace, a process can choose the next process id.
const UNSHARE: [&str; 5] = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc"];

/// `simulation` exits at once with `$PROVE_STATUS`. `site` then makes the kernel give the id of that step to a new child of
/// `.ci/run`, as happens when the ids wrap around in a long run. `$RUN_PID` is the id of `.ci/run`.
const XTASK: &str = r#"
if [ "$1" = prove ]; then
  # A step is the leader of its session.
  read -r _ _ _ _ _ session _ < /proc/self/stat
  echo "$session" > prove.pid
  exit "$PROVE_STATUS"
fi
for ((try = 0; try < 600; try++)); do
  sleep 0.1
  read -r pid < prove.pid || continue
  [ ! -e "/proc/$pid" ] || continue
  echo "$((pid - 1))" > /proc/sys/kernel/ns_last_pid
  # Only builtins, which take no process id.
  for ((deadline = SECONDS + 2; SECONDS < deadline; )); do
    read -r _ _ _ parent _ 2> /dev/null < "/proc/$pid/stat" || continue
    [ "$parent" != "$RUN_PID" ] || exit 0
    break
  done
done
echo "the process id was not reused" >&2
exit 1
"#;

fn write_script(path: &Path, body: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("#!/usr/bin/env bash\n{body}")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Runs the steps `simulation` and `site`, and returns the exit code and the output.
fn run_ci(prove_status: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    for (name, body) in [(".ci/install", ""), (".ci/fetch", ""), ("target/debug/xtask", XTASK)] {
        write_script(&dir.path().join(name), body);
    }
    for name in [".ci/run", ".ci/step"] {
        fs::copy(root().join(name), dir.path().join(name)).unwrap();
    }
    let output = Command::new(UNSHARE[0])
        .args(&UNSHARE[1..])
        .args(["sh", "-c", "export RUN_PID=$$ && exec bash .ci/run simulation site"])
        .current_dir(dir.path())
        .env("PROVE_STATUS", prove_status)
        .env_remove("CARGO_TARGET_DIR")
        // With binaries, the script builds nothing.
        .env("METASTORE_BIN", "target/debug")
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Bash forgets the exit code of a child when a later child gets the same process id.
#[test]
fn a_background_step_keeps_its_result_when_its_process_id_is_reused() {
    let choose_next_id = ["sh", "-c", "echo 100 > /proc/sys/kernel/ns_last_pid"];
    if testkit::lacks_namespaces(&[&UNSHARE[..], &choose_next_id].concat()) {
        return;
    }
    for (prove_status, expected_code, summary) in
        [("0", 0, "failed: nothing\n"), ("3", 1, "failed: simulation\n")]
    {
        let (code, output) = run_ci(prove_status);
        assert!(output.contains("== site exited with 0"), "{output}");
        assert!(code == Some(expected_code) && output.contains(summary), "{code:?}: {output}");
    }
}
