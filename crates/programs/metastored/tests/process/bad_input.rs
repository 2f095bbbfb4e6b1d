//! Tests how `metastored` handles operator mistakes: it prints one clear error line, exits with the right code, and
//! leaves no partial state behind.

use std::{
    fs::File, io::Write as _, net::TcpListener, os::unix::fs::FileExt as _, path::Path, process::Output,
};

use crate::support::{EXIT_FAILURE, EXIT_USAGE, Standalone, run};

/// Asserts that the process exited with `code` and printed exactly one error line, and returns that line.
fn error_line(output: &Output, code: i32) -> String {
    let text = String::from_utf8(output.stderr.clone()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    let lines: Vec<_> = text.lines().filter(|line| line.starts_with("metastored: ")).collect();
    assert_eq!(lines.len(), 1, "{text}");
    lines[0].to_owned()
}

#[test]
fn an_unknown_config_key_is_reported_with_file_line_and_a_suggestion() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "# mine\nlisten.cleint = \"127.0.0.1:0\"").unwrap();
    let path = file.path().to_str().unwrap();
    let error = error_line(&run(&["replica", "--config", path]), EXIT_USAGE);
    assert_eq!(
        error,
        format!("metastored: {path}:2: unknown key listen.cleint; did you mean listen.client?")
    );
}

#[test]
fn an_unknown_flag_or_role_is_a_usage_error() {
    for args in [vec!["replica", "--nosuch"], vec!["leader"], vec![]] {
        assert_eq!(run(&args).status.code(), Some(EXIT_USAGE), "{args:?}");
    }
}

#[test]
fn a_port_in_use_is_reported_with_its_address_and_config_key() {
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = held.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let data = format!("data-dir={}", dir.path().join("r").display());
    let work = format!("work-dir={}", dir.path().join("w").display());
    let cases = [
        ("replica", "listen.client", vec![data.clone()]),
        ("replica", "listen.peer", vec![data, "listen.client=127.0.0.1:0".to_owned()]),
        ("dispatcher", "listen.rest", vec![work.clone()]),
        ("jobmaster", "listen.node", vec![work]),
    ];
    for (role, key, sets) in cases {
        let set = format!("{key}={address}");
        let mut args = vec![role, "--set", &set];
        sets.iter().for_each(|set| args.extend(["--set", set.as_str()]));
        let error = error_line(&run(&args), EXIT_FAILURE);
        assert!(error.contains(&address) && error.contains(key) && error.contains("in use"), "{error}");
    }
    assert!(!dir.path().join("r").exists(), "a failed start must not create the data directory");
}

#[test]
fn listening_on_all_interfaces_without_security_requires_an_explicit_opt_in() {
    let error = error_line(&run(&["dispatcher", "--set", "listen.rest=0.0.0.0:0"]), EXIT_FAILURE);
    // The error names the opt-in, and warns that anyone who reaches the port can upload code and run it.
    assert!(error.contains("security.insecure = true") && error.contains("run it"), "{error}");
}

#[test]
fn empty_store_endpoints_and_an_invalid_node_name_are_rejected() {
    let error = error_line(&run(&["jobmaster", "--set", "store.endpoints="]), EXIT_USAGE);
    assert!(error.contains("store.endpoints"), "{error}");
    let error = error_line(&run(&["jobmaster", "--set", "node.name=a/b"]), EXIT_FAILURE);
    assert!(error.contains("node.name"), "{error}");
}

/// Starts a replica of `cluster` on the data that a standalone process left in `dir`, and returns its error line.
fn start_error_on(dir: &Path, cluster: &str) -> String {
    let data = format!("data-dir={}", dir.join("replica").display());
    let cluster = format!("cluster.name={cluster}");
    let sets = [
        data.as_str(),
        "node.name=standalone",
        &cluster,
        "listen.client=127.0.0.1:0",
        "listen.peer=127.0.0.1:0",
    ];
    let args: Vec<_> = std::iter::once("replica").chain(sets.iter().flat_map(|set| ["--set", set])).collect();
    error_line(&run(&args), EXIT_FAILURE)
}

#[test]
fn a_data_directory_of_another_cluster_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Standalone::start(dir.path()).stop().success());
    let error = start_error_on(dir.path(), "other");
    // The error names both clusters. `metastore` is the default name.
    assert!(error.contains("other") && error.contains("metastore"), "{error}");
}

/// The replica must not treat the damage as a torn tail and truncate it, because acknowledged writes follow it.
#[test]
fn a_damaged_log_is_reported_with_its_offset_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Standalone::start(dir.path()).stop().success());
    let path = dir.path().join("replica/log/wal-0000000000000001.log");
    let log = File::options().read(true).write(true).open(&path).unwrap();
    let mut damaged = vec![0; 4096];
    log.read_exact_at(&mut damaged, 0).unwrap();
    // Flip one bit in an early log entry.
    damaged[1024] ^= 1;
    log.write_all_at(&damaged, 0).unwrap();
    let error = start_error_on(dir.path(), "metastore");
    assert!(error.contains(&format!("{} is damaged at offset ", path.display())), "{error}");
    let mut after = vec![0; 4096];
    log.read_exact_at(&mut after, 0).unwrap();
    assert!(after == damaged, "the log was changed");
}

/// If the configuration alone makes a start fail, `--check-config` fails with the same message and exit code.
#[test]
fn check_config_rejects_an_invalid_config_with_the_same_error_as_a_start() {
    let cases = [
        ("replica", "cluster.initial=r2=127.0.0.1:2380", "does not name this replica"),
        ("replica", "cluster.initial=r1", "is not name=host:port"),
        ("replica", "raft.heartbeat=10s", "timing"),
        ("replica", "limits.txn-ops=0", "limits.txn-ops"),
        ("replica", "listen.peer=0.0.0.0:2380", "security.insecure = true"),
        ("dispatcher", "store.endpoints=", "store.endpoints"),
        ("dispatcher", "parallelism.default=0", "parallelism.default"),
        ("dispatcher", "restart-strategy.type=often", "restart-strategy"),
        ("dispatcher", "listen.rest=0.0.0.0:8081", "security.insecure = true"),
        ("dispatcher", "node.keep-alive=1h", "node.lease"),
        ("jobmaster", "node.name=a/b", "node.name"),
        ("jobmaster", "store.endpoints=", "store.endpoints"),
        ("jobmaster", "listen.node=0.0.0.0:8092", "security.insecure = true"),
        ("jobmaster", "engine.process.created=never", "engine.process.created"),
        ("standalone", "listen.client=0.0.0.0:2379", "security.insecure"),
        ("standalone", "log.level=a=b=c", "log.level"),
    ];
    let dir = tempfile::tempdir().unwrap();
    let [data_dir, work_dir] =
        ["data-dir", "work-dir"].map(|key| format!("{key}={}", dir.path().join(key).display()));
    for (role, set, expected) in cases {
        let dir_setting = if role == "dispatcher" || role == "jobmaster" { &work_dir } else { &data_dir };
        let run_with = |more: &[&str]| run(&[&[role, "--set", dir_setting, "--set", set], more].concat());
        let checked = run_with(&["--check-config"]);
        let exit_code = checked.status.code().unwrap();
        let error = error_line(&checked, exit_code);
        assert!(!checked.status.success() && error.contains(expected), "{role} {set}: {error}");
        assert!(checked.stdout.is_empty(), "{role} {set}: a failed check printed to stdout");
        let started = run_with(&[]);
        assert_eq!(error_line(&started, exit_code), error);
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "no directory may be created");
    for role in ["replica", "dispatcher", "jobmaster", "standalone"] {
        let checked = run(&[role, "--check-config"]);
        assert_eq!(checked.status.code(), Some(0), "{role}");
        assert_eq!(checked.stdout.as_slice(), &b"config ok\n"[..], "{role}");
    }
}
