//! Tests `metastored salvage`, and the restore that it recommends.

use std::fs;

use crate::etcd::cluster::put;
use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::support::{EXIT_FAILURE, get, run};

/// What `metastored salvage` prints.
#[derive(Debug)]
struct Report {
    /// Stdout, with one line for each loss.
    losses: String,
    /// Stderr.
    summary: String,
}

/// Runs `metastored salvage`, and asserts that it exits with `code`.
fn salvage_with_exit_code(args: &[&str], code: i32) -> Report {
    let output = run(&[&["salvage"], args].concat());
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Report { losses: text(output.stdout), summary: text(output.stderr) }
}

fn salvage(args: &[&str]) -> Report {
    salvage_with_exit_code(args, 0)
}

/// Runs a `metastored salvage` that must fail, and returns its stderr.
fn salvage_error(args: &[&str]) -> String {
    salvage_with_exit_code(args, EXIT_FAILURE).summary
}

#[test]
fn a_member_with_a_damaged_log_serves_again_after_a_salvage_and_a_restore() {
    let host = tempfile::tempdir().unwrap();
    let [data, wal, snapshot] =
        ["data", "wal", "snapshot"].map(|name| format!("{}/{name}", host.path().display()));
    let start = || {
        let dirs = [format!("--data-dir={data}"), format!("--wal-dir={wal}")];
        let mut member = Member::start(&[FREE_PORT_FLAGS, &[&dirs[0], &dirs[1]]].concat());
        let client = member.ready();
        (member, client)
    };
    let (mut member, client) = start();
    ["kept", "damaged", "after"].into_iter().for_each(|key| put(key, client.parse().unwrap()));
    // Salvage rejects a running replica and a wrong directory, and reports no loss for an intact log.
    let error = salvage_error(&[&data]);
    assert!(error.contains("needs a stopped replica"), "{error}");
    assert!(member.stop().success());
    let error = salvage_error(&[host.path().to_str().unwrap()]);
    assert!(error.contains("pass the replica's data-dir"), "{error}");
    let Report { losses, summary } = salvage(&[&data]);
    assert!(losses.is_empty() && summary.contains("keys salvaged: 3"), "{losses}{summary}");

    // It reports the loss for a log that is cut off in the third put. The first two have the revisions 2 and 3.
    let segment = format!("{wal}/log/wal-0000000000000001.log");
    let mut log = fs::read(&segment).unwrap();
    let offset_of = |log: &[u8], text: &str| {
        log.windows(text.len()).position(|window| window == text.as_bytes()).unwrap()
    };
    let end = offset_of(&log, "value of after");
    fs::write(&segment, &log[..end]).unwrap();
    let Report { losses, summary } = salvage(&[&data]);
    assert!(losses.contains("any writes after revision 3"), "{losses}{summary}");
    // Write the whole log back, with the second put damaged. Salvage reports the damaged entry, leaves the log
    // unchanged, and does not overwrite an existing output file.
    let at = offset_of(&log, "value of damaged");
    log[at..at + 8].fill(b'!');
    fs::write(&segment, &log).unwrap();
    let Report { losses, summary } = salvage(&[&data, "--output", &snapshot]);
    assert!(losses.lines().count() == 1 && losses.contains("writes in log entries"), "{losses}{summary}");
    assert!(fs::read(&segment).unwrap() == log);
    let error = salvage_error(&[&data, "--output", &snapshot]);
    assert!(error.contains("exists"), "{error}");

    // After a restore from its output, only the damaged write is missing.
    [&data, &wal].into_iter().for_each(|dir| fs::rename(dir, format!("{dir}.damaged")).unwrap());
    let sets = [format!("data-dir={data}"), format!("wal-dir={wal}")];
    let sets =
        [&sets[0], &sets[1], "node.name=default", "cluster.name=etcd-cluster"].map(|set| ["--set", set]);
    let restored = run(&[&["restore", &snapshot][..], sets.as_flattened()].concat());
    assert!(restored.status.success(), "{restored:?}");
    let (_member, client) = start();
    assert!(get(&client, "/kv/kept").body.contains("value of kept"));
    assert!(get(&client, "/kv/after").body.contains("value of after"));
    assert_eq!(get(&client, "/kv/damaged").status, 404);
}
