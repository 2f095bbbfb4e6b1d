//! Compares the exact output of a sequence of commands against a real replica, because scripts parse that output.

use std::{
    io::Write as _,
    process::{Command, Stdio},
    time::Duration,
};

use meta_replica::{Replica, ReplicaOptions};
use process_kit::Shutdown;

use crate::lone;

/// Each command line with its stdin, its expected exit code and its expected stdout. `{lease}` stands for a lease that
/// is granted first. `#` and `~` stand for the numbers that [`masked`] replaces.
const TRANSCRIPT: &[(&str, &str, i32, &str)] = &[
    ("put /app/color blue", "", 0, "OK\n"),
    ("put /app/size", "large", 0, "OK\n"),
    ("put /app/color green --prev-kv", "", 0, "OK\n/app/color\nblue\n"),
    ("get /app/color", "", 0, "/app/color\ngreen\n"),
    ("get /app/ --prefix --keys-only", "", 0, "/app/color\n/app/size\n"),
    ("get /app/ --prefix --count-only", "", 0, "2\n"),
    ("get /app/ --prefix --order descend --print-value-only", "", 0, "large\ngreen\n"),
    ("get /app/color --rev 2 --print-value-only", "", 0, "blue\n"),
    ("get /app/color --consistency s --print-value-only", "", 0, "green\n"),
    ("get /app/a /app/d --keys-only", "", 0, "/app/color\n"),
    ("get nosuch", "", 0, ""),
    ("get nosuch --fail", "", 5, ""),
    ("get /app/color --rev 99", "", 1, ""),
    (
        "get /app/size -o json",
        "",
        0,
        "{\"count\":1,\"header\":{\"cluster_id\":#,\"member_id\":#,\"raft_term\":1,\"revision\":4},\
         \"kvs\":[{\"create_revision\":3,\"key\":\"L2FwcC9zaXpl\",\"mod_revision\":3,\"value\":\"bGFyZ2U=\",\"version\":1}]}\n",
    ),
    (
        "txn",
        "mod(\"/app/color\") > \"0\"\n\nput /app/color red\nget /app/color\n\nput never 1\n",
        0,
        "SUCCESS\n\nOK\n\n/app/color\nred\n",
    ),
    ("txn", "val(\"/app/color\") = \"blue\"\n\n\ndel /app/size\n", 0, "FAILURE\n\n1\n"),
    ("txn", "nonsense\n", 2, ""),
    ("put /app/alive yes --lease {lease}", "", 0, "OK\n"),
    (
        "lease timetolive {lease} --keys",
        "",
        0,
        "lease {lease} granted with TTL(600s), remaining(~s), attached keys([/app/alive])\n",
    ),
    ("lease keep-alive {lease} --once", "", 0, "lease {lease} keepalived with TTL(600)\n"),
    ("lease list", "", 0, "found 1 leases\n{lease}\n"),
    ("lease revoke {lease}", "", 0, "lease {lease} revoked\n"),
    ("lease revoke {lease}", "", 5, ""),
    ("lease timetolive {lease}", "", 0, "lease {lease} already expired\n"),
    ("get /app/alive", "", 0, ""),
    ("put /app/x y --lease 7b", "", 5, ""),
    ("del /app/ --prefix", "", 0, "1\n"),
    ("del /app/ --prefix --fail", "", 5, "0\n"),
    ("compact 8", "", 0, "compacted revision 8\n"),
    ("compact 8", "", 1, ""),
    ("put /last v", "", 0, "OK\n"),
    ("compact", "", 0, "compacted revision 10\n"),
    ("del /last", "", 0, "1\n"),
    ("alarm list", "", 0, ""),
    ("alarm disarm", "", 0, ""),
    ("move-leader nobody", "", 5, ""),
    ("member remove r1", "", 4, ""),
    ("member promote r1", "", 4, ""),
    ("member add r1 --peer 127.0.0.1:1", "", 2, ""),
    ("member add r2 --peer nowhere", "", 1, ""),
    ("snapshot status nosuch", "", 1, ""),
    (
        "node list",
        "",
        0,
        "NODE  ROLES  REST  ADDRESS  SLOTS  USED  DRAIN  VERSION  CAPABILITIES  STATE  AGE  MEMORY  CPUS  ENFORCEMENT  LABELS\n",
    ),
    ("run list", "", 0, "TRIGGER  STATUS  PHASE  JOB  JOB-STATE  NODE  AGE  LABELS  REASON\n"),
    ("run status t1", "", 5, ""),
    ("job status 00000000000000000000000000000001", "", 5, ""),
    ("icp status lib:1.0", "", 5, ""),
    ("icp status lib", "", 5, ""),
    ("icp refs lib:1.0", "", 5, ""),
    ("icp wait lib:1.0", "", 5, ""),
    ("icp remove lib:1.0 --dry-run", "", 5, ""),
    ("icp check lib:1.0", "", 3, ""),
    ("icp pull lib:1.0 --node n1", "", 3, ""),
    ("icp status --node n1", "", 3, ""),
    ("icp list -o json", "", 0, "[]\n"),
    ("icp register lib:1.0", "", 3, ""),
    ("run submit --trigger-id t1 nosuch-jar", "", 3, ""),
    ("doctor", "", 0, "revision 11: 0 violations\n"),
];

/// Returns the exit code, stdout and stderr.
fn metactl(endpoint: &str, line: &str, stdin: &str) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    command.args(["--endpoints", endpoint]).args(line.split(' '));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that does not read stdin may have exited already.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Replaces the numbers that differ between runs: cluster and member ids with `#`, and a lease's remaining seconds with
/// `~`.
fn masked(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(end) =
        ["_id\":", "remaining("].iter().filter_map(|mark| Some(rest.find(mark)? + mark.len())).min()
    {
        out.push_str(&rest[..end]);
        out.push(if rest[..end].ends_with('(') { '~' } else { '#' });
        rest = rest[end..].trim_start_matches(|c: char| c.is_ascii_digit());
    }
    out + rest
}

fn check_transcript(endpoint: &str) {
    let (code, granted, _) = metactl(endpoint, "lease grant 600", "");
    assert_eq!(code, 0);
    let lease = granted.split(' ').nth(1).unwrap().to_owned();
    assert_eq!(granted, format!("lease {lease} granted with TTL(600s)\n"));
    for (line, stdin, code, expected) in TRANSCRIPT {
        let fill = |text: &str| text.replace("{lease}", &lease);
        let (actual_code, stdout, stderr) = metactl(endpoint, &fill(line), stdin);
        assert_eq!(actual_code, *code, "{line}: {stdout}{stderr}");
        assert_eq!(masked(&stdout), fill(expected), "{line}");
        // A failure prints one line on stderr, unless it prints a result or comes from `--fail`. A success prints none.
        let lines = stderr.lines().count();
        assert_eq!(
            lines,
            usize::from(*code != 0 && stdout.is_empty() && !line.ends_with("--fail")),
            "{line}: {stderr}"
        );
    }
    let (code, status, _) = metactl(endpoint, "endpoint status", "");
    let (header, row) = status.split_once('\n').unwrap();
    assert!(code == 0 && header.starts_with("ENDPOINT") && row.starts_with(endpoint), "{status}");
    let column = header.split_whitespace().position(|name| name == "LEADER").unwrap();
    assert_eq!(row.split_whitespace().nth(column), Some("true"), "scripts parse this column: {status}");
    let (code, members, _) = metactl(endpoint, "member list", "");
    assert!(code == 0 && members.contains("started  r1 "), "{members}");
    assert_eq!(metactl(endpoint, "endpoint health --cluster", "").0, 0);
    let (code, cluster_status, _) = metactl(endpoint, "cluster status", "");
    assert!(
        code == 0 && cluster_status.contains("leader") && cluster_status.contains("dispatchers: 0"),
        "{cluster_status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_command_prints_exactly_the_expected_output() {
    let (_dir, replica) = lone::replica().await;
    let endpoint = replica.client_addr().to_string();
    tokio::task::spawn_blocking(move || check_transcript(&endpoint)).await.unwrap();
    replica.shutdown().await;
}

/// A replica that is still forming its cluster accepts connections, but cannot serve requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_fails_over_from_a_replica_that_is_still_starting() {
    let (dir, replica) = lone::replica().await;
    let address = testkit::own_address();
    let options = ReplicaOptions {
        data_dir: dir.path().join("r2"),
        listen_client: (address, 2379).into(),
        listen_peer: (address, 2380).into(),
        // The second initial member never starts, so this cluster never forms.
        initial: vec![format!("r1={address}:2380"), format!("r2={address}:1")],
        ..ReplicaOptions::default()
    };
    let shutdown = Shutdown::new();
    let replica_shutdown = shutdown.clone();
    let starting = tokio::spawn(async move { Replica::start(options, &replica_shutdown).await.map(drop) });
    let endpoints = format!("{address}:2379,{}", replica.client_addr());
    let check_failover = move || {
        testkit::eventually(Duration::from_secs(30), "the starting replica listens", || {
            std::net::TcpStream::connect((address, 2379)).map_err(|error| error.to_string())
        });
        assert_eq!(metactl(&endpoints, "put k v", ""), (0, "OK\n".to_owned(), String::new()));
    };
    tokio::task::spawn_blocking(check_failover).await.unwrap();
    shutdown.finish(Duration::from_secs(30)).await;
    assert!(starting.await.unwrap().is_err(), "the replica must never have finished starting");
    replica.shutdown().await;
}
