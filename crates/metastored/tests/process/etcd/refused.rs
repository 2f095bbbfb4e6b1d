//! What cannot be honoured ends the start with one line that names the flag.

use std::net::TcpListener;

use crate::support::run;

pub fn refused(flags: &[&str], code: i32) -> String {
    let output = run(&[&["etcd"], flags].concat());
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{flags:?}: {text}");
    let lines: Vec<_> = text.lines().filter(|line| line.starts_with("metastored: ")).collect();
    assert_eq!(lines.len(), 1, "{flags:?}: {text}");
    lines[0].to_owned()
}

#[test]
fn each_by_name_with_what_to_do_instead() {
    for (flag, value, said) in [
        ("--listen-client-urls", "https://127.0.0.1:2379", "needs --cert-file"),
        ("--listen-peer-urls", "unix:///run/etcd.sock", "http://HOST:PORT"),
        ("--auth-token", "jwt,pub-key=a,priv-key=b", "sign-method=METHOD"),
        ("--discovery-token", "token", "--initial-cluster"),
        ("--enable-log-rotation", "true", "--log-outputs"),
        ("--max-request-bytes", "many", "whole number"),
        ("--initial-cluster-state", "old", "new, existing"),
        ("--listen-client-urls", "http://0.0.0.0:0", "--advertise-client-urls"),
    ] {
        let line = refused(&[&format!("{flag}={value}")], 2);
        assert!(line.contains(flag) || line.contains(said), "{line}");
        assert!(line.contains(said), "{flag}: {line}");
    }
}

#[test]
fn errors_of_the_replica_speak_of_flags_too() {
    let dir = tempfile::tempdir().unwrap();
    let data = format!("--data-dir={}", dir.path().join("data").display());
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--listen-client-urls=http://{}", held.local_addr().unwrap());
    let line = refused(&[&data, &url], 1);
    assert!(line.contains("--listen-client-urls = ") && line.contains("in use"), "{line}");
    let free = ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"];
    let line = refused(&[&free[..], &[&data, "--initial-cluster=other=http://127.0.0.1:1"]].concat(), 1);
    assert!(line.contains("--initial-cluster does not name this replica"), "{line}");
    let line = refused(&[&free[..], &[&data, "--max-request-bytes=0"]].concat(), 1);
    assert!(line.contains("--max-request-bytes"), "{line}");
}

/// It would look as if all keys were lost.
#[test]
fn the_data_of_an_etcd_is_not_taken_for_an_empty_directory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("member/wal")).unwrap();
    let line = refused(&[&format!("--data-dir={}", dir.path().display())], 2);
    assert!(line.contains("--data-dir") && line.contains("contains etcd's data"), "{line}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was written beside it");
}
