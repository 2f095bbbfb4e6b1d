//! Tests `/run-async`: idempotent submission through any dispatcher, validation, failures, and deletion.
//!
//! A *run* is one submission, identified by its trigger id. It is *completed* once main() has created its job or has
//! failed, so the job of a completed run may still be running.

use futures_util::future::join_all;
use serde_json::json;

use crate::support::fake_node::{
    BLOCKS_IN_MAIN, FAILS_IN_TASK, FINISHES, IGNORES_CANCEL, RUNS_FOREVER, THROWS_IN_MAIN, run_body,
};
use crate::support::http::Part;
use crate::support::{Cluster, D1, D2, NO_BODY, Slots, hello_jar};

#[tokio::test]
async fn a_run_goes_from_post_to_finished_job() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar }).to_string();
    let response = cluster.post(D1, "/run-async", &body).await;
    assert_eq!((response.status, response.text.as_str()), (200, r#"{"request-id":"T1"}"#));
    let done = cluster.until_completed(D2, "T1").await;
    let job = done.json["operation"]["jobid"].as_str().unwrap().to_owned();
    assert_eq!(done.json["run"]["phase"], "COMPLETED");
    cluster
        .until_true(|| async {
            let status = cluster.get(D2, &format!("/jobs/{job}/status")).await;
            status.json["status"] == "FINISHED"
        })
        .await;
    let again = cluster.post(D2, "/run-async", &body).await;
    assert_eq!((again.status, again.text), (200, response.text));
    assert_eq!(node.starts(), 1);
    // Read the job's output, whole and in ranges.
    let output = cluster.get(D2, &format!("/jobs/{job}/attempts/latest/stdout")).await;
    assert_eq!(output.text, format!("stdout of attempt 1 of {job}\n"), "the node's chunks must be joined");
    let get_output = async |query: &str| cluster.get(D2, &format!("/jobs/{job}/attempts/1/{query}")).await;
    assert_eq!(get_output("stdout?offset=-5").await.text, output.text[output.text.len() - 5..]);
    let range = get_output("stdout?offset=7&limit=2").await;
    assert_eq!(range.text.as_str(), "of");
    assert_eq!(range.header("x-log-offset"), Some("7"));
    for (query, status, text) in
        [("since=yesterday", 400, "since: expected an age"), ("since=1h&offset=0", 400, "exclude each other")]
    {
        let response = get_output(&format!("stdout?{query}")).await;
        assert!(response.status == status && response.text.contains(text), "{query}: {}", response.text);
    }
    // A marker replaces the output that the node has dropped. The fake node drops bytes 25 to 35 of standard error.
    let line = format!("stderr of attempt 1 of {job}\n");
    assert_eq!(
        get_output("stderr").await.text,
        format!("{}\n[metastore: 10 bytes of output were dropped here]\n{}", &line[..25], &line[35..])
    );
    let list = cluster.get(D1, "/run-async").await;
    assert_eq!(list.json, json!([{ "request-id": "T1", "status": { "id": "COMPLETED" } }]));
    cluster.stop().await;
}

#[tokio::test]
async fn fifty_identical_posts_on_two_dispatchers_create_one_job() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "parallelism": 2 }).to_string();
    let posts = (0..50).map(|i| cluster.post(i % 2, "/v1/run-async", &body));
    for response in join_all(posts).await {
        assert_eq!((response.status, response.text.as_str()), (200, r#"{"request-id":"T1"}"#));
    }
    cluster.until_completed(D1, "T1").await;
    assert_eq!(node.starts(), 1);
    assert_eq!(cluster.count("/job/"), 1);
    assert_eq!(cluster.count("/run/"), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn fifty_posts_with_the_same_attached_jar_start_one_job_and_leak_no_package() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = hello_jar();
    let parts =
        || [Part::text("request", r#"{"triggerId":"T1"}"#), Part::file("anything", "hello.jar", &jar)];
    let parts: Vec<_> = (0..50).map(|_| parts()).collect();
    let posts = parts.iter().enumerate().map(|(i, parts)| cluster.post_multipart(i % 2, "/run-async", parts));
    for response in join_all(posts).await {
        assert_eq!((response.status, response.text.as_str()), (200, r#"{"request-id":"T1"}"#));
    }
    cluster.until_completed(D2, "T1").await;
    assert_eq!(node.starts(), 1);
    // The duplicates' packages are removed immediately, and the accepted one after its job has ended.
    cluster
        .until_true(|| async {
            let list = cluster.get(D1, "/icp").await;
            let left = list.json["packages"].as_array().unwrap().clone();
            left.iter().all(|package| package["status"] == "REMOVING")
        })
        .await;
    // A retry succeeds although the package is gone.
    let again = cluster.post_multipart(D1, "/run-async", &parts[0]).await;
    assert_eq!(again.status, 200, "{}", again.text);
    cluster.stop().await;
}

#[tokio::test]
async fn a_different_request_with_the_same_trigger_id_is_409_and_names_the_fields() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let first = json!({ "triggerId": "T1", "jarId": jar, "parallelism": 1 }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &first).await.status, 200);
    let other = json!({ "triggerId": "T1", "jarId": jar, "parallelism": 2, "entryClass": "X" }).to_string();
    let response = cluster.post(D2, "/run-async", &other).await;
    assert_eq!(response.status, 409);
    assert_eq!(response.headers["x-error-code"], "DIFFERENT");
    // Other routes set `x-error-code` too.
    assert_eq!(cluster.delete(D2, "/jars/gone.jar").await.headers["x-error-code"], "NO_SUCH_JAR");
    assert!(
        response.error().contains("parallelism") && response.error().contains("entryClass"),
        "{}",
        response.text
    );
    assert!(!response.error().contains("programArgs"), "{}", response.text);
    // The first request is the same request when it is sent as query parameters or with an `Idempotency-Key`.
    let query = format!("/run-async?triggerId=T1&jarId={jar}&parallelism=1");
    assert_eq!(cluster.post(D2, &query, NO_BODY).await.status, 200);
    let query = format!("/run-async?jarId={jar}&parallelism=1");
    let response = cluster.send(D2, "POST", &query, &[("idempotency-key", "\"T1\"")], Vec::new()).await;
    assert_eq!(response.text, r#"{"request-id":"T1"}"#);
    // It is also the same request when the same JAR is attached instead of named.
    let jar = hello_jar();
    let parts =
        [Part::text("triggerId", "T1"), Part::text("parallelism", "1"), Part::file("f", "h.jar", &jar)];
    let response = cluster.post_multipart(D1, "/run-async", &parts).await;
    assert_eq!(response.text, r#"{"request-id":"T1"}"#);
    assert_eq!(cluster.count("/run/"), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_requests_are_rejected_and_store_nothing() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let id = cluster.upload().await;
    let jar = hello_jar();
    // Invalid trigger ids, in the body and in the header. The maximum length is 64.
    let long = "t".repeat(65);
    for trigger in [long.as_str(), "", "\u{f6}", "../x", "a b", ".."] {
        let response =
            cluster.post(D1, "/run-async", &json!({ "triggerId": trigger, "jarId": id }).to_string()).await;
        assert_eq!(response.status, 400, "{trigger:?}: {}", response.text);
    }
    for key in [long.as_str(), "", "\"\"", "../x", "a b", "a\tb", "..", "a\", \"b c"] {
        let path = format!("/run-async?jarId={id}");
        let response = cluster.send(D1, "POST", &path, &[("idempotency-key", key)], Vec::new()).await;
        assert!(
            // The error names the trigger id, with either case of its first letter.
            response.status == 400 && response.error().contains("riggerId"),
            "{key:?}: {}",
            response.text
        );
    }
    // A JAR that is both named and attached, two JARs, and a file that is not a JAR.
    let named = json!({ "jarId": id }).to_string();
    let both = [Part::text("request", &named), Part::file("f", "h.jar", &jar)];
    assert_eq!(cluster.post_multipart(D1, "/run-async", &both).await.status, 400);
    let two = [Part::file("a", "a.jar", &jar), Part::file("b", "b.jar", &jar)];
    assert_eq!(cluster.post_multipart(D1, "/run-async", &two).await.status, 400);
    let not_a_jar = [Part::file("a", "a.jar", b"not a jar")];
    assert_eq!(cluster.post_multipart(D1, "/run-async", &not_a_jar).await.status, 400);
    // Invalid fields and query parameters.
    for (body, status, message) in [
        (json!({ "triggerId": "T" }), 400, "neither an attached JAR nor a jarId"),
        (json!({ "jarId": "none.jar" }), 404, "there is no JAR \"none.jar\""),
        (json!({ "jarId": id, "paralelism": 1 }), 400, "did you mean \"parallelism\""),
        (json!({ "jarId": id, "parallelism": 0 }), 400, "at least 1"),
        (json!({ "jarId": id, "jobId": "xyz" }), 400, "32 hexadecimal digits"),
        (json!({ "jarId": id, "packages": ["lib:1.0"] }), 404, "there is no package lib:1.0"),
        (json!({ "jarId": id, "restoreMode": "X" }), 400, "CLAIM, NO_CLAIM or LEGACY"),
        (
            json!({ "jarId": id, "programArgs": "a b\0" }),
            400,
            "programArgs, programArgsList: argument 2 contains a NUL",
        ),
        (
            json!({ "jarId": id, "programArgsList": ["\0"] }),
            400,
            "programArgs, programArgsList: argument 1 contains a NUL",
        ),
        (
            // One byte more than Linux allows for an argument.
            json!({ "jarId": id, "programArgsList": ["x".repeat(131_072)] }),
            400,
            "argument 1 has 131072 bytes",
        ),
        (json!({ "jarId": id, "savepointPath": "s3://\0" }), 400, "savepointPath: the value contains a NUL"),
        (json!({ "jarId": id, "entryClass": "A\0" }), 400, "entryClass: the value contains a NUL"),
    ] {
        let response = cluster.post(D1, "/run-async", &body.to_string()).await;
        assert_eq!(response.status, status, "{body}: {}", response.text);
        assert!(response.error().contains(message), "{body}: {}", response.text);
        // The synchronous route has the same limit on the length of an argument.
        if message == "argument 1 has 131072 bytes" {
            let sync = cluster.post(D1, &format!("/jars/{id}/run"), &body.to_string()).await;
            assert_eq!(sync.status, 400, "{body}: {}", sync.text);
            assert!(sync.text.contains(message), "{body}: {}", sync.text);
        }
    }
    for query in ["parallelism=abc", "allowNonRestoredState=abc", "parallelism=1&parallelism=2", "jobId=x"] {
        let response = cluster.post(D1, &format!("/run-async?jarId={id}&{query}"), NO_BODY).await;
        let name = query.split('=').next().unwrap();
        // The error names the parameter, and does not imitate Flink's Java exceptions.
        let is_named = response.error().contains(name) && !response.text.contains("org.apache");
        assert!(response.status == 400 && is_named, "{query}: {}", response.text);
    }
    // A valid JAR whose file name does not end in `.jar`.
    let wrong_name = [Part::file("f", "x.txt", &jar)];
    let response = cluster.post_multipart(D1, "/run-async", &wrong_name).await;
    assert_eq!((response.status, response.error()), (400, "Only Jar files are allowed."));
    // The error for an invalid job id does not imitate Flink's exceptions either.
    let response = cluster.get(D1, "/jobs/nothex/attempts/1/stdout").await;
    assert!(response.status == 400 && !response.text.contains("org.apache"), "{}", response.text);
    // Two different trigger ids in one request.
    let conflict = format!("/run-async?triggerId=A&jarId={id}");
    assert_eq!(cluster.post(D1, &conflict, r#"{"triggerId":"B"}"#).await.status, 400);
    let headers = [("idempotency-key", "C")];
    assert_eq!(cluster.send(D1, "POST", &conflict, &headers, Vec::new()).await.status, 400);
    assert_eq!(cluster.count("/run/"), 0);
    assert_eq!(cluster.count("/job/"), 0);
    cluster.stop().await;
}

#[tokio::test]
async fn a_second_run_with_the_same_job_id_is_409() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let job = "A424E6C44DE5FA6353759A9FC574B8B8";
    let body = |trigger: &str| json!({ "triggerId": trigger, "jarId": jar, "jobId": job }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body("T1")).await.status, 200);
    let response = cluster.post(D2, "/run-async", &body("T2")).await;
    assert_eq!(response.status, 409);
    assert!(response.error().contains("T1"), "{}", response.text);
    assert_eq!(cluster.get(D1, "/run-async/T2").await.status, 404);
    assert_eq!(cluster.until_completed(D1, "T1").await.json["operation"]["jobid"], job.to_lowercase());
    cluster.stop().await;
}

/// Like Flink's JobResultStore: while a job's record exists, its id cannot run again, however the job ended and on
/// whichever route. A rejected request does not change the record.
#[tokio::test]
async fn the_id_of_an_ended_job_cannot_be_reused() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(2)).await;
    let jar = cluster.upload().await;
    for (number, class, state) in [(1, FINISHES, "FINISHED"), (2, FAILS_IN_TASK, "FAILED")] {
        let job = format!("{number:032x}");
        let body = |trigger: &str| {
            json!({ "triggerId": trigger, "jarId": jar, "jobId": job, "entryClass": class }).to_string()
        };
        assert_eq!(cluster.post(D1, "/run-async", &body(class)).await.status, 200);
        cluster.until_completed(D1, class).await;
        let status = format!("/jobs/{job}/status");
        cluster.until_true(|| async { cluster.get(D2, &status).await.json["status"] == state }).await;
        let (before, starts) = (cluster.record(&format!("/job/{job}")), node.starts());
        for dispatcher in [D1, D2] {
            let again = cluster.post(dispatcher, "/run-async", &body("other")).await;
            // The error names the first run, whose trigger id is its entry class.
            assert_eq!(again.status, 409, "{}", again.text);
            assert!(again.error().contains(class), "{}", again.text);
            let sync = json!({ "jobId": job, "entryClass": class }).to_string();
            let sync = cluster.post(dispatcher, &format!("/jars/{jar}/run"), &sync).await;
            assert_eq!(sync.status, 400, "{}", sync.text);
            assert!(sync.text.contains("DuplicateJobSubmissionException"), "{}", sync.text);
        }
        // Deleting the run does not free the id, because the job's record stays.
        assert_eq!(cluster.delete(D1, &format!("/run-async/{class}")).await.status, 200);
        assert_eq!(cluster.post(D2, "/run-async", &body("other")).await.status, 409);
        assert_eq!(cluster.record(&format!("/job/{job}")), before);
        assert_eq!(node.starts(), starts);
        assert_eq!(cluster.get(D1, "/run-async/other").await.status, 404);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn an_exception_in_main_is_reported_as_the_failure_cause() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": THROWS_IN_MAIN }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    let done = cluster.until_completed(D1, "T1").await;
    let cause = &done.json["operation"]["failure-cause"];
    assert!(cause["stack-trace"].as_str().unwrap().contains("boom: main threw"), "{}", done.text);
    let sync = cluster.post(D1, &format!("/jars/{jar}/run"), &run_body(THROWS_IN_MAIN)).await;
    assert_eq!(sync.status, 400);
    assert!(sync.error().contains("Could not execute application."), "{}", sync.text);
    // Each error is a single line. The second gives the cause and the path of the full log.
    let cause = sync.json["errors"][1].as_str().unwrap();
    assert!(cause.starts_with("Caused by: MAIN_FAILED: exit code 1: boom: main threw"), "{}", sync.text);
    assert!(!sync.text.contains("\\n"), "{}", sync.text);
    let log = cause.split_once("see GET ").and_then(|(_, rest)| rest.split(')').next()).expect(cause);
    assert!(cluster.get(D1, log).await.text.starts_with("stderr of attempt 1 of "), "{log}");
    assert_eq!(
        cluster.get(D1, "/run-async").await.json.as_array().unwrap().len(),
        1,
        "the internal run of a synchronous submission is not listed"
    );
    cluster.stop().await;
}

/// DELETE kills a run in progress. Afterwards GET returns 404, and the trigger id cannot be used again.
#[tokio::test]
async fn a_deleted_run_is_killed_and_cannot_be_revived() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T9", "jarId": jar, "entryClass": BLOCKS_IN_MAIN }).to_string();
    assert_eq!(cluster.post(D1, "/run-async", &body).await.status, 200);
    cluster.until_true(|| async { node.starts() == 1 }).await;
    let response = cluster.delete(D2, "/run-async/T9").await;
    assert_eq!((response.status, response.text.as_str()), (200, "{}"));
    assert_eq!(cluster.get(D1, "/run-async/T9").await.status, 404);
    assert_eq!(cluster.count("/job-owner/"), 0, "no node may still own the job");
    assert_eq!(cluster.get(D1, "/jobs").await.json["jobs"][0]["status"], "CANCELED");
    let revived = cluster.post(D1, "/run-async", &body).await;
    assert_eq!(revived.status, 409);
    assert!(revived.error().contains("deleted"), "{}", revived.text);
    assert_eq!(
        cluster.delete(D1, "/run-async/T9").await.status,
        200,
        "DELETE is idempotent while the tombstone exists"
    );
    assert_eq!(cluster.delete(D1, "/run-async/unknown").await.status, 404);
    cluster.stop().await;
}

#[tokio::test]
async fn deleting_an_unkillable_run_is_202_until_its_nodes_lease_expires() {
    let cluster = Cluster::with_dispatchers(2).await;
    let node = cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": IGNORES_CANCEL }).to_string();
    cluster.post(D1, "/run-async", &body).await;
    cluster.until_true(|| async { node.starts() == 1 }).await;
    let response = cluster.delete(D1, "/run-async/T1?timeout_ms=100").await;
    assert_eq!((response.status, &response.json["status"]), (202, &json!("cancelling")), "{}", response.text);
    assert_eq!(cluster.get(D2, "/run-async/T1").await.status, 404);
    node.die();
    assert_eq!(cluster.delete(D2, "/run-async/T1").await.status, 200);
    cluster
        .until_true(|| async {
            let jobs = cluster.get(D1, "/jobs").await;
            jobs.json["jobs"][0]["status"] == "CANCELED"
        })
        .await;
    cluster.stop().await;
}

/// Whichever side wins the race, the run is gone and its job no longer runs.
#[tokio::test]
async fn a_delete_that_races_with_completion_leaves_the_job_finished_or_canceled() {
    let cluster = Cluster::with_dispatchers(2).await;
    cluster.add_fake_node("n1", Slots(4)).await;
    let jar = cluster.upload().await;
    for i in 0..20 {
        let trigger = format!("T{i}");
        let body = json!({ "triggerId": trigger, "jarId": jar, "entryClass": FINISHES }).to_string();
        cluster.post(D1, "/run-async", &body).await;
        // Vary the delay, so that the DELETE arrives at different stages of the run.
        tokio::time::sleep(std::time::Duration::from_millis(i * 5)).await;
        let path = format!("/run-async/{trigger}");
        assert_eq!(cluster.delete(i as usize % 2, &path).await.status, 200);
        assert_eq!(cluster.get(D1, &path).await.status, 404);
    }
    assert_eq!(cluster.count("/job-owner/"), 0);
    let jobs = cluster.get(D1, "/jobs").await;
    for job in jobs.json["jobs"].as_array().unwrap() {
        assert!(["FINISHED", "CANCELED"].contains(&job["status"].as_str().unwrap()), "{job}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn deleting_a_completed_run_keeps_its_job() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(1)).await;
    let jar = cluster.upload().await;
    let body = json!({ "triggerId": "T1", "jarId": jar, "entryClass": RUNS_FOREVER }).to_string();
    cluster.post(D1, "/run-async", &body).await;
    let job = cluster.until_completed(D1, "T1").await.json["operation"]["jobid"].as_str().unwrap().to_owned();
    assert_eq!(cluster.delete(D1, "/run-async/T1").await.status, 200);
    assert_eq!(cluster.get(D1, &format!("/jobs/{job}/status")).await.json["status"], "RUNNING");
    assert_eq!(cluster.send(D1, "PATCH", &format!("/jobs/{job}?mode=cancel"), &[], vec![]).await.status, 202);
    cluster
        .until_true(|| async {
            let status = cluster.get(D1, &format!("/jobs/{job}/status")).await;
            status.json["status"] == "CANCELED"
        })
        .await;
    cluster.stop().await;
}

#[tokio::test]
async fn without_a_free_slot_the_run_waits_and_says_why() {
    let cluster = Cluster::with_dispatchers(2).await;
    // The run `hold` occupies the only slot.
    let jar = {
        let node = cluster.add_fake_node("small", Slots(1)).await;
        let jar = cluster.upload().await;
        let body = json!({ "triggerId": "hold", "jarId": jar, "entryClass": RUNS_FOREVER }).to_string();
        cluster.post(D1, "/run-async", &body).await;
        cluster.until_completed(D1, "hold").await;
        assert_eq!(node.starts(), 1);
        jar
    };
    let wait_reason = |trigger: &'static str| {
        let cluster = &cluster;
        move || async move {
            let run = cluster.get(D2, &format!("/run-async/{trigger}")).await;
            assert_eq!(run.json["status"]["id"], "IN_PROGRESS");
            assert_eq!(run.json["operation"], serde_json::Value::Null);
            run.json["run"]["waiting"].as_str().map(str::to_owned)
        }
    };
    let body = |trigger: &str, slots: u32| {
        json!({ "triggerId": trigger, "jarId": jar, "parallelism": slots }).to_string()
    };
    cluster.post(D1, "/run-async", &body("one", 1)).await;
    cluster.post(D1, "/run-async", &body("eight", 8)).await;
    assert!(cluster.until(wait_reason("one")).await.contains("free slots"));
    assert!(cluster.until(wait_reason("eight")).await.contains("needs 8 slots, largest node has 1"));
    cluster.add_fake_node("big", Slots(8)).await;
    cluster.until_completed(D1, "eight").await;
    cluster.until_completed(D1, "one").await;
    cluster.stop().await;
}
