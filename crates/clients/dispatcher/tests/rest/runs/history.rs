//! Tests the history routes, how retried requests are recorded, and the output of an attempt whose node is gone.

use kv_client::testing::faulty::Fault;
use records::history::with_output;
use records::jobs::{Ending, ended};
use records::keys::RunKey;
use records::record::{Exit, JobState, OutputTail, StreamTail, Usage};
use records::{JobId, Scope, View, commit};
use serde_json::{Value, json};

use crate::support::fake_node::{IGNORES_CANCEL, THROWS_IN_MAIN};
use crate::support::{Cluster, D1, D2, Slots};

fn kinds(timeline: &Value) -> Vec<&str> {
    timeline["events"].as_array().unwrap().iter().map(|event| event["kind"].as_str().unwrap()).collect()
}

/// Waits until the job of the run `a/b` is in `state`, and returns its timeline.
async fn until_state(cluster: &Cluster, state: &str) -> Value {
    let read = || async {
        let timeline = cluster.get(D1, "/run-async/a%2Fb/history").await.json;
        (timeline["state"] == state).then_some(timeline)
    };
    cluster.until(read).await
}

#[tokio::test]
async fn the_timeline_is_served_until_the_job_expires() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let body = json!({ "triggerId": "a/b", "jarId": cluster.upload().await, "entryClass": THROWS_IN_MAIN })
        .to_string();
    cluster.post(D2, "/run-async", &body).await;
    let timeline = until_state(&cluster, "FAILED").await;
    // The job waits first if the dispatcher has not seen the node yet.
    let kinds: Vec<_> = kinds(&timeline).into_iter().filter(|kind| *kind != "waiting").collect();
    assert!(kinds.ends_with(&["placed", "fetched", "started", "attempt-ended", "ended"]), "{timeline}");
    // d2 admitted the run, and n1 ran it.
    assert_eq!(timeline["events"][0]["node"], "d2");
    assert_eq!(timeline["attempts"][0]["node"], "n1");
    assert_eq!(timeline["failure"]["text"], "boom: main threw");
    let of_job = format!("/jobs/{}/history", timeline["jobid"].as_str().unwrap());
    assert_eq!(cluster.get(D2, &of_job).await.json, timeline);
    // A reverse proxy may decode `%2F`, so the id is also accepted with a plain slash.
    assert_eq!(cluster.get(D2, "/run-async/a/b/history").await.json, timeline, "a proxy decoded the id");

    // A retry of the request adds a `repeated` event. Recording it is best effort, so send retries until one appears.
    let repeated = || async {
        assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
        let events = cluster.get(D2, &of_job).await.json["events"].take();
        events.as_array().unwrap().iter().find(|event| event["kind"] == "repeated").cloned()
    };
    assert_eq!(cluster.until(repeated).await["node"], "d1");

    // The history outlives the run's details, if those expire first.
    cluster.until_completed(D1, "a%2Fb").await;
    assert_eq!(cluster.get(D1, "/run-async/other/history").await.status, 404);
    let expiry = kv_types::Op::delete(kv_client::TypedKey::encode(&RunKey::new(&"a/b".parse().unwrap())));
    cluster.kv.apply_txn(&kv_types::Txn { success: vec![expiry], ..Default::default() }).unwrap();
    assert_eq!(cluster.get(D1, "/run-async/a%2Fb").await.status, 410);
    assert_eq!(cluster.get(D1, "/run-async/a%2Fb/history").await.status, 200);
    // The history ends with the job's record. The fake node attaches no lease to that record, so delete it to simulate
    // expiry.
    let delete = kv_types::Op::delete(format!("/job/{}", timeline["jobid"].as_str().unwrap()));
    cluster.kv.apply_txn(&kv_types::Txn { success: vec![delete], ..Default::default() }).unwrap();
    assert_eq!(cluster.get(D1, "/run-async/a%2Fb/history").await.status, 410);
    assert_eq!(cluster.get(D1, &of_job).await.status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn a_retry_succeeds_when_the_store_is_out_of_space() {
    let mut cluster = Cluster::with_dispatchers(1).await;
    let full = cluster.faulty_store();
    cluster.add_dispatcher(full.clone()).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let body = json!({ "triggerId": "T1", "jarId": cluster.upload().await }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    let any_prefix = "";
    full.fail_writes(any_prefix, Fault::NoSpace, u32::MAX);
    let again = cluster.post(D2, "/run-async", &body).await;
    assert_eq!((again.status, again.header("idempotency-replayed")), (200, Some("true")), "{}", again.text);
    assert_eq!(cluster.count("/job-repeat/"), 0, "the retry could not be recorded");
    full.stop_failing_writes();
    cluster.stop().await;
}

#[tokio::test]
async fn the_stored_tail_is_served_when_the_node_is_gone() {
    let cluster = Cluster::with_dispatchers(1).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    // The fake node never ends an attempt of this class, so the test can end it.
    let body = json!({ "triggerId": "a/b", "jarId": cluster.upload().await, "entryClass": IGNORES_CANCEL });
    cluster.post(D1, "/run-async", &body.to_string()).await;
    let started = || async {
        let timeline = cluster.get(D1, "/run-async/a%2Fb/history").await.json;
        Some((timeline["jobid"].as_str()?.parse::<JobId>().ok()?, timeline["attempts"][0]["epoch"].as_i64()?))
    };
    let (id, epoch) = cluster.until(started).await;
    // End the attempt as a node would, with the last 10 of 110 bytes of standard error. A retention of 0, here
    // and in the last argument of `with_output`, means that the records get no lease.
    let ending =
        Ending { state: JobState::Failed, exit: Exit::default(), created: false, retention: 0, now_ms: 9 };
    let output = OutputTail::new(epoch, StreamTail::new(b"", 0), StreamTail::new(b"0123456789", 110));
    let planner = |view: &View| {
        let plan = ended(view, &id, epoch, &ending, Usage::default())?;
        Ok(with_output(view, &id, epoch, plan, Some(&output), 0))
    };
    commit(&cluster.kv, &Scope::default().and_job(&id), planner).await.unwrap();

    // While the node lives, it serves the whole output. Afterwards the dispatcher serves the stored tail.
    let path = format!("/jobs/{id}/attempts/latest");
    let whole = cluster.get(D1, &format!("{path}/stdout")).await;
    assert_eq!((whole.status, whole.header("x-log-tail-only")), (200, None));
    node.die();
    for (request, offset, text) in [
        ("stdout", "0", ""),
        ("stderr", "100", "0123456789"),
        ("stderr?offset=-3", "107", "789"),
        ("stderr?offset=102&limit=2", "102", "23"),
        ("stderr?offset=999", "110", ""),
    ] {
        let tail = cluster.get(D1, &format!("{path}/{request}")).await;
        assert_eq!(tail.status, 200, "{request}");
        assert_eq!(tail.header("x-log-offset"), Some(offset), "{request}");
        assert_eq!(&*tail.text, text, "{request}");
        assert_eq!(tail.header("x-log-tail-only"), Some("true"));
    }
    cluster.stop().await;
}
