//! Tests the limits on runs: the queue length, concurrent submissions to one dispatcher, and the size of a request.

use std::sync::Arc;

use dispatcher::DispatcherOptions;
use dispatcher::limits::MAX_STATED_BYTES;
use flink_api::startable::MAX_ARGUMENT_BYTES;
use futures_util::future::join_all;
use jobmaster::CAUSE_BYTES;
use kv_types::limits::MAX_REQUEST_BYTES;
use records::PackageId;
use records::record::{Attempt, Job, NodeRef, PackageRef, StatedRequest};
use serde_json::{Value, json};

use crate::support::fake_node::{BLOCKS_IN_MAIN, FINISHES, run_body};
use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, Slots, WAIT_TIMEOUT, hello_jar};

/// The maximum number of packages of a job.
const MAX_PACKAGES: usize = 32;

/// Starts two dispatchers whose options `change` has modified.
async fn start_with(change: impl Fn(&mut DispatcherOptions)) -> Cluster {
    let mut cluster = Cluster::without_dispatchers();
    for _ in 0..2 {
        let kv = Arc::new(cluster.kv.clone());
        cluster.add_dispatcher_with(kv, &change).await;
    }
    cluster
}

#[tokio::test]
async fn a_full_queue_rejects_only_new_runs_with_429_until_one_ends() {
    let cluster = start_with(|options| options.run_queue_max = 2).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = |trigger: &str| {
        json!({ "triggerId": trigger, "jarId": jar, "entryClass": BLOCKS_IN_MAIN }).to_string()
    };
    for (dispatcher, trigger) in [(D1, "T1"), (D2, "T2")] {
        assert_eq!(cluster.post(dispatcher, "/run-async", &body(trigger)).await.status, 200);
    }
    cluster.until_true(|| async { node.starts() == 2 }).await;
    for dispatcher in [D1, D2] {
        let full = cluster.post(dispatcher, "/run-async", &body("T3")).await;
        assert_eq!((full.status, full.headers["retry-after"].to_str().unwrap()), (429, "1"));
        assert!(
            full.error().contains("2 runs are in progress, and the limit run.queue.max is reached"),
            "{}",
            full.text
        );
        // A retry succeeds, because it adds no run.
        assert_eq!(cluster.post(dispatcher, "/run-async", &body("T1")).await.status, 200);
    }
    let sync = cluster.post(D1, &format!("/jars/{jar}/run"), "{}").await;
    assert_eq!(sync.status, 429, "{}", sync.text);
    assert!(sync.headers.contains_key("retry-after"), "{}", sync.text);
    assert_eq!(cluster.get(D1, "/run-async/T3").await.status, 404);
    let metrics = cluster.get(D1, "/metrics").await.text;
    // d1 has rejected T3 and the synchronous run.
    assert!(metrics.contains("run_requests_total{outcome=\"limited\"} 2"), "{metrics}");
    // A submission with local files begins with a preview, and ends at its 429.
    assert_eq!(cluster.post(D1, "/run-preview", &body("T3")).await.status, 429);
    let metrics = cluster.get(D1, "/metrics").await.text;
    assert!(metrics.contains("run_requests_total{outcome=\"limited\"} 3"), "{metrics}");
    assert_eq!(cluster.delete(D2, "/run-async/T1").await.status, 200);
    assert_eq!(cluster.post(D1, "/run-async", &body("T3")).await.status, 200);
    cluster.stop().await;
}

/// Each submission uploads its JAR to a node between the check of the queue and the admission, so the checks race.
#[tokio::test]
async fn concurrent_submissions_do_not_exceed_the_queue_limit() {
    let cluster = start_with(|options| options.run_queue_max = 3).await;
    cluster.add_fake_node("n1", Slots(0)).await;
    let jar = hello_jar();
    let parts = |trigger: String| [("triggerId", trigger), ("entryClass", BLOCKS_IN_MAIN.to_owned())];
    let post = async |trigger: String| {
        let texts = parts(trigger);
        let texts = texts.iter().map(|(name, text)| Part::text(name, text));
        let parts: Vec<_> = texts.chain([Part::file("f", "h.jar", &jar)]).collect();
        cluster.post_multipart(D1, "/run-async", &parts).await.status
    };
    let mut statuses = join_all((0..12).map(|i| post(format!("T{i}")))).await;
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![200; 3], vec![429; 9]].concat());
    assert_eq!(cluster.count("/run/"), 3);
    // Each run in progress has one owner key.
    assert_eq!(cluster.count("/run-owner/"), 3);
    // The JARs of the rejected submissions are removed.
    cluster
        .until_true(|| async {
            let list = cluster.get(D1, "/icp").await;
            let left = list.json["packages"].as_array().unwrap().clone();
            let needed = left.iter().filter(|package| package["status"] != "REMOVING").count();
            needed == 3
        })
        .await;
    let accepted = cluster.get(D1, "/run-async").await.json[0]["request-id"].as_str().unwrap().to_owned();
    assert_eq!(cluster.delete(D1, &format!("/run-async/{accepted}")).await.status, 200);
    // The queue has capacity for one run, and these five requests are all the same run.
    let same = join_all((0..5).map(|_| post("same".to_owned()))).await;
    assert_eq!(same, [200; 5]);
    // Only the nine responses with 429 count as throttled.
    let metrics = cluster.get(D1, "/metrics").await.text;
    assert!(metrics.contains("run_requests_total{outcome=\"limited\"} 9\n"), "{metrics}");
    assert_eq!(cluster.count("/run-owner/"), 3);
    cluster.stop().await;
}

#[tokio::test]
async fn submissions_beyond_a_dispatchers_concurrency_limit_are_503() {
    let cluster = start_with(|options| options.run_submit_concurrent = 1).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    // Occupy the only permit with a request that sends the first part of its body and then stalls.
    let (half, rest) = body.split_at(10);
    let (more, stream) = tokio::sync::mpsc::channel::<String>(1);
    more.send(half.to_owned()).await.unwrap();
    let slow = crate::support::http::send_stream(&cluster.dispatchers[0].service, "/run-async", stream);
    let slow = tokio::spawn(slow);
    // The channel has capacity again once the dispatcher has read the first part.
    let rest_sender = tokio::time::timeout(WAIT_TIMEOUT, more.reserve())
        .await
        .expect("the dispatcher reads the body")
        .unwrap();
    let other = json!({ "triggerId": "T2", "jarId": jar }).to_string();
    let rejected = cluster.post(D1, "/run-async", &other).await;
    assert_eq!(
        (rejected.status, rejected.headers["retry-after"].to_str().unwrap()),
        (503, "1"),
        "{}",
        rejected.text
    );
    assert!(rejected.error().contains("run.submit.concurrent"), "{}", rejected.text);
    assert_eq!(cluster.post(D2, "/run-async", &other).await.status, 200, "the limit is per dispatcher");
    rest_sender.send(rest.to_owned());
    drop(more);
    assert_eq!(slow.await.unwrap().status, 200);
    // A rejected request releases its permit, and a request that waits for main() holds none.
    for _ in 0..3 {
        assert_eq!(cluster.post(D1, "/run-async", "nonsense").await.status, 400);
    }
    let path = format!("/jars/{jar}/run");
    let blocking = run_body(BLOCKS_IN_MAIN);
    // The request must stay open while T3 is submitted. Dropping it would release any permit that it holds.
    let mut waiting = Box::pin(cluster.post(D1, &path, &blocking));
    tokio::select! {
        response = &mut waiting => panic!("{}", response.text),
        // T1, T2 and the synchronous run.
        () = cluster.until_true(|| async { node.starts() == 3 }) => {}
    }
    let third = json!({ "triggerId": "T3", "jarId": jar }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &third).await.status, 200);
    drop(waiting);
    cluster.stop().await;
}

/// Returns arguments that make the request exactly as large as allowed. It takes several, because each has its own limit.
fn longest_arguments(jar: &str, digest: &str) -> Vec<String> {
    // In JSON, each argument takes three more bytes: two quotes and a comma.
    let mut arguments = vec!["x".repeat(MAX_ARGUMENT_BYTES); MAX_STATED_BYTES / (MAX_ARGUMENT_BYTES + 3)];
    arguments.push(String::new());
    let stated = StatedRequest {
        jar_id: Some(jar.to_owned()),
        jar_digest: Some(digest.to_owned()),
        program_args: Some(arguments.clone()),
        entry_class: Some(FINISHES.into()),
        ..StatedRequest::default()
    };
    let left = MAX_STATED_BYTES - serde_json::to_vec(&stated).unwrap().len();
    arguments.pop();
    arguments.insert(0, "x".repeat(left));
    arguments
}

#[tokio::test]
async fn a_run_of_the_largest_size_completes_and_one_byte_more_is_413() {
    let cluster = start_with(|_| {}).await;
    cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let record: Value = serde_json::from_str(&cluster.record(&format!("/jar/{jar}"))).unwrap();
    let arguments = longest_arguments(&jar, record["digest"].as_str().unwrap());
    let mut longer = arguments.clone();
    longer[0].push('x');
    let body = |trigger: &str, arguments: &[String]| {
        json!({ "triggerId": trigger, "jarId": jar, "entryClass": FINISHES, "programArgsList": arguments })
            .to_string()
    };
    // The indexer writes its status once, soon after the start. Wait for that write, so that the revision stays constant.
    cluster.until_true(|| async { cluster.count("/job-index-status/") == 1 }).await;
    let before = cluster.kv.snapshot().revision();
    let rejected = cluster.post(D1, "/run-async", &body("T1", &longer)).await;
    assert_eq!(rejected.status, 413, "{}", rejected.text);
    for words in ["has 393217 bytes", "the limit of 393216", "programArgs"] {
        assert!(rejected.error().contains(words), "{}", rejected.text);
    }
    let sync = json!({ "entryClass": FINISHES, "programArgsList": longer }).to_string();
    assert_eq!(cluster.post(D1, &format!("/jars/{jar}/run"), &sync).await.status, 413);
    assert_eq!(cluster.kv.snapshot().revision(), before, "a rejected request writes nothing");

    assert_eq!(cluster.post(D1, "/run-async", &body("T1", &arguments)).await.status, 200);
    cluster.until_completed(D2, "T1").await;
    assert_eq!(cluster.delete(D1, "/run-async/T1").await.status, 200);
    cluster.stop().await;
}

/// Estimates the largest transaction that writes a run and its job, with every variable field at its maximum.
#[test]
fn the_largest_transaction_of_a_run_fits_into_the_store() {
    let largest = "x".repeat(MAX_STATED_BYTES);
    // The entry class is stored three times: in the run, in the job, and as the job's name.
    let stated = 3 * largest.len();
    let attempt = Attempt {
        number: u32::MAX,
        owner: NodeRef::new("n".repeat(255), i64::MAX),
        epoch: i64::MAX,
        started_at_ms: u64::MAX,
        not_started: true,
        job_manager: Some("j".repeat(64)),
        extra: Default::default(),
    };
    let json_len = |value: &Value| value.to_string().len();
    let package = PackageRef::new(PackageId::new(&"p".repeat(128), &"1".repeat(64)).unwrap(), "o".repeat(64));
    let variable_fields = json_len(&json!(attempt)) * Job::MAX_ATTEMPTS_KEPT
        + json_len(&json!(attempt.owner)) * Job::MAX_UNFIT_KEPT
        // Each package is named in the run, in the job, in a precondition and in its pin.
        + json_len(&json!(package)) * MAX_PACKAGES * 4
        // The output's tail is stored in the exit, the last failure and the result. JSON escaping can double its size.
        + 3 * 2 * CAUSE_BYTES;
    assert!(stated + variable_fields < MAX_REQUEST_BYTES, "{stated} + {variable_fields}");
}
