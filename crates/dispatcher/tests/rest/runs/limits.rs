//! How many runs are taken: in progress at all, and at once by one dispatcher.

use std::sync::Arc;

use dispatcher::DispatcherOptions;
use dispatcher::limits::MAX_STATED_BYTES;
use flink_rest::startable::MAX_ARGUMENT_BYTES;
use futures_util::future::join_all;
use jobmaster::CAUSE_BYTES;
use meta_types::limits::MAX_REQUEST_BYTES;
use records::UnitId;
use records::record::{Attempt, Job, NodeRef, PackageRef, StatedRequest};
use serde_json::{Value, json};

use crate::support::http::Part;
use crate::support::{Cluster, PATIENCE, hello_jar};

/// So many packages a job may have.
const PACKAGES: usize = 32;

async fn limited(change: impl Fn(&mut DispatcherOptions)) -> Cluster {
    let mut cluster = Cluster::start(0).await;
    for _ in 0..2 {
        let kv = Arc::new(cluster.kv.clone());
        cluster.add_dispatcher_with(kv, &change).await;
    }
    cluster
}

#[tokio::test]
async fn a_full_queue_is_429_for_new_runs_only_and_until_one_ends() {
    let cluster = limited(|options| options.run_queue_max = 2).await;
    let node = cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let body =
        |trigger: &str| json!({ "triggerId": trigger, "jarId": jar, "entryClass": "Block" }).to_string();
    for (dispatcher, trigger) in [(0, "T1"), (1, "T2")] {
        assert_eq!(cluster.post(dispatcher, "/run-async", &body(trigger)).await.status, 200);
    }
    cluster.until(|| async { (node.starts() == 2).then_some(()) }).await;
    for dispatcher in [0, 1] {
        let full = cluster.post(dispatcher, "/run-async", &body("T3")).await;
        assert_eq!((full.status, full.headers["retry-after"].to_str().unwrap()), (429, "1"));
        assert!(
            full.error().contains("2 runs are in progress, and the limit run.queue.max is reached"),
            "{}",
            full.text
        );
        // A retry asks for nothing new.
        assert_eq!(cluster.post(dispatcher, "/run-async", &body("T1")).await.status, 200);
    }
    let sync = cluster.post(0, &format!("/jars/{jar}/run"), "{}").await;
    assert_eq!((sync.status, sync.headers.contains_key("retry-after")), (429, true), "{}", sync.text);
    assert_eq!(cluster.get(0, "/run-async/T3").await.status, 404);
    let metrics = cluster.get(0, "/metrics").await.text;
    assert!(metrics.contains("run_requests_total{outcome=\"limited\"} 2"), "{metrics}");
    assert_eq!(cluster.delete(1, "/run-async/T1").await.status, 200);
    assert_eq!(cluster.post(0, "/run-async", &body("T3")).await.status, 200);
    cluster.stop().await;
}

/// The way of their JARs to a node lies between the look at the queue and the transaction.
#[tokio::test]
async fn runs_that_are_taken_at_once_do_not_go_beyond_the_queue() {
    let cluster = limited(|options| options.run_queue_max = 3).await;
    cluster.node("n1", 0).await;
    let jar = hello_jar();
    let parts = |trigger: String| [("triggerId", trigger), ("entryClass", "Block".to_owned())];
    let post = async |trigger: String| {
        let texts = parts(trigger);
        let texts = texts.iter().map(|(name, text)| Part::text(name, text));
        let parts: Vec<_> = texts.chain([Part::file("f", "h.jar", &jar)]).collect();
        cluster.post_multipart(0, "/run-async", &parts).await.status
    };
    let mut statuses = join_all((0..12).map(|i| post(format!("T{i}")))).await;
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![200; 3], vec![429; 9]].concat());
    assert_eq!((cluster.count("/run/"), cluster.count("/run-owner/")), (3, 3));
    cluster
        .until(|| async {
            let list = cluster.get(0, "/icp").await;
            let left = list.json["packages"].as_array().unwrap().clone();
            let needed = left.iter().filter(|package| package["status"] != "REMOVING").count();
            (needed == 3).then_some(())
        })
        .await;
    let taken = cluster.get(0, "/run-async").await.json[0]["request-id"].as_str().unwrap().to_owned();
    assert_eq!(cluster.delete(0, &format!("/run-async/{taken}")).await.status, 200);
    // Room for one, and all of these are it.
    let same = join_all((0..5).map(|_| post("same".to_owned()))).await;
    assert_eq!(same, [200; 5]);
    assert_eq!(cluster.count("/run-owner/"), 3);
    cluster.stop().await;
}

#[tokio::test]
async fn runs_beyond_what_a_dispatcher_takes_at_once_are_503() {
    let cluster = limited(|options| options.run_submit_concurrent = 1).await;
    let node = cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    // One that sends its first half and then waits for the test.
    let (half, rest) = body.split_at(10);
    let (more, stream) = tokio::sync::mpsc::channel::<String>(1);
    more.send(half.to_owned()).await.unwrap();
    let slow = crate::support::http::send_stream(&cluster.dispatchers[0].service, "/run-async", stream);
    let slow = tokio::spawn(slow);
    // Once there is room for the second half, the first is being read.
    let rest_goes = tokio::time::timeout(PATIENCE, more.reserve()).await.expect("it is read").unwrap();
    let other = json!({ "triggerId": "T2", "jarId": jar }).to_string();
    let refused = cluster.post(0, "/run-async", &other).await;
    assert_eq!(
        (refused.status, refused.headers["retry-after"].to_str().unwrap()),
        (503, "1"),
        "{}",
        refused.text
    );
    assert!(refused.error().contains("run.submit.concurrent"), "{}", refused.text);
    assert_eq!(cluster.post(1, "/run-async", &other).await.status, 200, "another dispatcher has room");
    rest_goes.send(rest.to_owned());
    drop(more);
    assert_eq!(slow.await.unwrap().status, 200);
    // There is room again, also after runs that were refused; waiting for main() takes none.
    for _ in 0..3 {
        assert_eq!(cluster.post(0, "/run-async", "nonsense").await.status, 400);
    }
    let path = format!("/jars/{jar}/run");
    let waiting = cluster.post(0, &path, r#"{"entryClass":"Block"}"#);
    tokio::select! {
        answer = waiting => panic!("{}", answer.text),
        () = cluster.until(|| async { (node.starts() == 3).then_some(()) }) => {}
    }
    let third = json!({ "triggerId": "T3", "jarId": jar }).to_string();
    assert_eq!(cluster.post(0, "/run-async", &third).await.status, 200);
    cluster.stop().await;
}

/// Arguments with which the request is as large as it may be; a single one may not be that long.
fn longest_arguments(jar: &str, digest: &str) -> Vec<String> {
    let mut arguments = vec!["x".repeat(MAX_ARGUMENT_BYTES); MAX_STATED_BYTES / (MAX_ARGUMENT_BYTES + 3)];
    arguments.push(String::new());
    let stated = StatedRequest {
        jar_id: Some(jar.to_owned()),
        jar_digest: Some(digest.to_owned()),
        program_args: Some(arguments.clone()),
        entry_class: Some("Finish".into()),
        ..StatedRequest::default()
    };
    let left = MAX_STATED_BYTES - serde_json::to_vec(&stated).unwrap().len();
    arguments.pop();
    arguments.insert(0, "x".repeat(left));
    arguments
}

#[tokio::test]
async fn a_run_of_the_largest_size_completes_and_one_byte_more_is_413() {
    let cluster = limited(|_| {}).await;
    cluster.node("n1", 2).await;
    let jar = cluster.upload().await;
    let record: Value = serde_json::from_str(&cluster.record(&format!("/jar/{jar}"))).unwrap();
    let arguments = longest_arguments(&jar, record["digest"].as_str().unwrap());
    let mut longer = arguments.clone();
    longer[0].push('x');
    let body = |trigger: &str, arguments: &[String]| {
        json!({ "triggerId": trigger, "jarId": jar, "entryClass": "Finish", "programArgsList": arguments })
            .to_string()
    };
    // The indexer writes its status once, soon after the start.
    cluster.until(async || (cluster.count("/job-index-status/") == 1).then_some(())).await;
    let before = cluster.kv.snapshot().revision();
    let refused = cluster.post(0, "/run-async", &body("T1", &longer)).await;
    assert_eq!(refused.status, 413, "{}", refused.text);
    for words in ["has 393217 bytes", "the limit of 393216", "programArgs"] {
        assert!(refused.error().contains(words), "{}", refused.text);
    }
    let sync = json!({ "entryClass": "Finish", "programArgsList": longer }).to_string();
    assert_eq!(cluster.post(0, &format!("/jars/{jar}/run"), &sync).await.status, 413);
    assert_eq!(cluster.kv.snapshot().revision(), before, "nothing is left of it");

    assert_eq!(cluster.post(0, "/run-async", &body("T1", &arguments)).await.status, 200);
    cluster.completed(1, "T1").await;
    assert_eq!(cluster.delete(0, "/run-async/T1").await.status, 200);
    cluster.stop().await;
}

/// What can be written of a run and its job in one transaction, with all that grows at its largest.
#[test]
fn the_largest_transaction_of_a_run_fits_into_the_store() {
    let largest = "x".repeat(MAX_STATED_BYTES);
    // The entry class is written as such by the run, and as such and as the name by the job.
    let stated = 3 * largest.len();
    let attempt = Attempt {
        number: u32::MAX,
        owner: NodeRef { node: "n".repeat(255), incarnation: i64::MAX },
        epoch: i64::MAX,
        started_at_ms: u64::MAX,
        not_started: true,
        job_manager: Some("j".repeat(64)),
    };
    let of = |value: &Value| value.to_string().len();
    let package =
        PackageRef { unit: UnitId::new(&"p".repeat(128), &"1".repeat(64)).unwrap(), op: "o".repeat(64) };
    let grown = of(&json!(attempt)) * Job::MAX_ATTEMPTS_KEPT
        + of(&json!(attempt.owner)) * Job::MAX_UNFIT_KEPT
        + of(&json!(package)) * PACKAGES * 4
        // The end of the output: the exit, the last failure, the result; quotes and line ends take two bytes each.
        + 3 * 2 * CAUSE_BYTES;
    assert!(stated + grown < MAX_REQUEST_BYTES, "{stated} + {grown}");
}
