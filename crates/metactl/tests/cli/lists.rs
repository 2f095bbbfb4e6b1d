//! Tests the filters, limits and orders of `run list` and `job list`, from the store and through a dispatcher.

use meta_client::Kv;
use meta_types::{Op, PutRequest, Txn};
use serde_json::{Value, json};

use crate::{pty::Session, test_cluster::TestCluster, user::User};

/// More runs than fit into one page.
const RUNS: u64 = 1010;

fn put(key: String, record: &Value) -> Op {
    Op::Put(PutRequest { key: key.into(), value: record.to_string().into(), ..PutRequest::default() })
}

/// Returns the writes of a finished run that was accepted `number` seconds after 1970. Every 400th has failed.
fn finished_run(number: u64) -> [Op; 2] {
    let (trigger, id, has_failed) =
        (format!("t{number:04}"), format!("{number:032x}"), number.is_multiple_of(400));
    let package = json!({ "unit": { "name": "app", "version": "1" }, "op": "o" });
    let attempt =
        json!({ "number": 1, "owner": { "node": "n1", "incarnation": 1 }, "epoch": 1, "started_at_ms": 1 });
    let job = json!({
        "v": 1, "spec": { "name": "Main", "program": package, "jar_file": "a.jar", "parallelism": 1 },
        "trigger": trigger, "state": if has_failed { "FAILED" } else { "FINISHED" }, "admitted_at_ms": number * 1000,
        "attempt": 1, "attempts": [attempt], "exit": { "code": u8::from(has_failed), "text": "boom" },
        "labels": { "team": if number < 500 { "a" } else { "b" } }, "created_by": "alice",
    });
    let run = json!({
        "v": 1, "stated": {}, "program": package, "job": id, "phase": "COMPLETED", "accepted_at_ms": number * 1000,
    });
    [put(format!("/job/{id}"), &job), put(format!("/run/{trigger}"), &run)]
}

async fn write(kv: &dyn Kv, writes: &[Op]) {
    for writes in writes.chunks(128) {
        kv.txn(Txn { success: writes.to_vec(), ..Txn::default() }).await.unwrap();
    }
}

/// Checks the filters and limits. `source` has the flags that select the store or a dispatcher.
fn check_filters(source: &str) {
    let user = User::new();
    // Returns the numbers of the listed runs, such as 400 for `t0400`.
    let triggers = |line: &str| -> Vec<u64> {
        let rows: Vec<Value> =
            serde_json::from_str(&user.expect(&format!("{source} {line} -o json"), 0, "")).unwrap();
        rows.iter().map(|row| row["trigger"].as_str().unwrap()[1..].parse().unwrap()).collect()
    };
    assert_eq!(triggers("run list"), Vec::from_iter(0..RUNS));
    assert_eq!(triggers("job list --limit 1005"), Vec::from_iter((5..RUNS).rev()));
    assert_eq!(triggers("run list --state failed --label team=a --status completed"), [400, 0]);
    assert_eq!(
        triggers("job list --node n1 --submitter alice --since 1970-01-01T00:00:02Z --until 4000"),
        [3, 2]
    );
    assert_eq!(triggers("run list --since 1h --limit 1"), [0; 0]);
}

/// Checks that a pipe gets all rows and a terminal only the newest, and that invalid filters are rejected.
fn check_tables(store: &str) {
    let user = User::new();
    let piped = user.run(&format!("{store} run list"));
    assert_eq!((piped.stdout.lines().count() as u64, piped.stderr.as_str()), (RUNS + 1, ""));
    let row: Vec<_> = piped.stdout.lines().nth(210).unwrap().split_whitespace().collect();
    assert_eq!([row[0], row[4], row[5], row[7]], ["t0800", "FAILED", "n1", "team=b"]);
    assert!(row[6].contains('d') && row[8..].join(" ") == "exit code 1: boom", "{row:?}");
    assert_eq!(user.run(&format!("{store} job list --limit 1")).stderr, "", "a pipe gets no note");

    let shown = Session::on_terminal(&format!("{store} run list"), 200, 24)
        .through_line("showing the newest 50 runs");
    assert!(shown.contains("t0960") && !shown.contains("t0959"), "{shown}");
    user.expect(&format!("{store} run list --state done"), 2, "expected one of INITIALIZING");
    user.expect(&format!("{store} job list --since yesterday"), 2, "expected an age such as 2h");
    user.expect(&format!("{store} job list --since 1h --until 2h"), 2, "not before since");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_filtered_limited_and_complete_in_a_pipe() {
    let cluster = TestCluster::start().await;
    // The records below have no index entries. Registering a node of an earlier release makes the lists ignore the
    // indexes.
    write(&*cluster.kv, &[put("/node/old".into(), &json!({ "v": 1, "roles": ["jobmaster"], "boot": "b" }))])
        .await;
    write(&*cluster.kv, &(0..RUNS).flat_map(finished_run).collect::<Vec<_>>()).await;
    let store = cluster.via_store();
    let dispatcher = cluster.via_dispatcher();
    let checks = move || {
        check_filters(&store);
        check_filters(&dispatcher);
        check_tables(&store);
        let mut watch = Session::on_pipe(&format!("{store} run list --limit 1 --watch"));
        watch.through_line("t1009");
        watch
    };
    let mut watch = tokio::task::spawn_blocking(checks).await.unwrap();
    // A new run appears in the running `--watch`.
    write(&*cluster.kv, &finished_run(RUNS)).await;
    tokio::task::spawn_blocking(move || watch.through_line("t1010")).await.unwrap();
    cluster.stop().await;
}
