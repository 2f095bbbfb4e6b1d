//! Tests `metastored salvage`, and the restore that it recommends.

use std::fs;

use crate::etcd::cluster::put;
use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::support::{get, run};

/// Runs `metastored salvage`, and returns its exit code, stdout and stderr.
fn salvage(args: &[&str]) -> (i32, String, String) {
    let output = run(&[&["salvage"], args].concat());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn a_member_with_a_damaged_log_serves_again_after_a_salvage_and_a_restore() {
    let host = tempfile::tempdir().unwrap();
    let [data, wal, snapshot] =
        ["data", "wal", "snapshot"].map(|name| format!("{}/{name}", host.path().display()));
    let start = || {
        let dirs = [format!("--data-dir={data}"), format!("--wal-dir={wal}")];
        let mut member = Member::start(&[FREE_PORT_FLAGS, &[&dirs[0], &dirs[1]]].concat(), |_| ());
        let client = member.ready();
        (member, client)
    };
    let (mut member, client) = start();
    ["kept", "damaged", "after"].into_iter().for_each(|key| put(key, client.parse().unwrap()));
    // Salvage rejects a running replica and a wrong directory, and reports no loss for an intact log.
    let (code, _, error) = salvage(&[&data]);
    assert!(code == 1 && error.contains("needs a stopped replica"), "{error}");
    assert!(member.stop().success());
    let (code, _, error) = salvage(&[host.path().to_str().unwrap()]);
    assert!(code == 1 && error.contains("pass the replica's data-dir"), "{error}");
    let (code, losses, summary) = salvage(&[&data]);
    assert!(code == 0 && losses.is_empty() && summary.contains("keys salvaged: 3"), "{losses}{summary}");

    // It reports the loss for a truncated log.
    let segment = format!("{wal}/log/wal-0000000000000001.log");
    let mut log = fs::read(&segment).unwrap();
    let end = log.windows(14).position(|window| window == b"value of after").unwrap();
    fs::write(&segment, &log[..end]).unwrap();
    let (code, losses, summary) = salvage(&[&data]);
    assert!(code == 0 && losses.contains("any writes after revision 3"), "{losses}{summary}");
    // It reports a damaged entry, leaves the log unchanged, and does not overwrite an existing output file.
    let at = log.windows(16).position(|window| window == b"value of damaged").unwrap();
    log[at..at + 8].fill(b'!');
    fs::write(&segment, &log).unwrap();
    let (code, losses, summary) = salvage(&[&data, "--output", &snapshot]);
    assert!(
        code == 0 && losses.lines().count() == 1 && losses.contains("writes in log entries"),
        "{losses}{summary}"
    );
    assert!(fs::read(&segment).unwrap() == log);
    let (code, _, error) = salvage(&[&data, "--output", &snapshot]);
    assert!(code == 1 && error.contains("exists"), "{error}");

    // After a restore from its output, only the damaged write is missing.
    [&data, &wal].into_iter().for_each(|dir| fs::rename(dir, format!("{dir}.damaged")).unwrap());
    let sets = [format!("data-dir={data}"), format!("wal-dir={wal}")];
    let sets =
        [&sets[0], &sets[1], "node.name=default", "cluster.name=etcd-cluster"].map(|set| ["--set", set]);
    let restored = run(&[&["restore", &snapshot][..], sets.as_flattened()].concat());
    assert!(restored.status.success(), "{restored:?}");
    let (_member, client) = start();
    assert!(get(&client, "/kv/kept").1.contains("value of kept"));
    assert!(get(&client, "/kv/after").1.contains("value of after"));
    assert_eq!(get(&client, "/kv/damaged").0, 404);
}
