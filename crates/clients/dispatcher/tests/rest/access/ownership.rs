//! Tests that objects record their creator, and that a submitter changes only their own.

use futures_util::FutureExt as _;
use records::record::UserRole;
use serde_json::json;
use tls_kit::Role;

use super::secured::{
    ANONYMOUS, FOREIGN_JOB, SUBMITTED_JOB, SecuredCluster, assert_ok, assert_response, assert_status,
};
use crate::support::{WAIT_TIMEOUT, hello_jar};

const JOB: &str = "11111111111111111111111111111111";
const BY_ALICE: &str = r#""created-by":"alice""#;

#[tokio::test]
async fn a_run_and_its_job_belong_to_the_name_that_submitted_them() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("bob").await;
    let with_id = json!({ "jobId": JOB });
    assert_ok(&cluster.submit("alice", "t", &jar, with_id.clone()).await);
    for path in ["/run-async/t", "/run-async", &format!("/jobs/{JOB}/creator")] {
        assert_response(&cluster.call("viewer", &format!("GET {path}")).await, 200, BY_ALICE);
    }
    // An identical and a different replay get the same error, so another user cannot probe the request's content.
    for fields in [with_id.clone(), json!({})] {
        assert_response(&cluster.submit("bob", "t", &jar, fields).await, 403, "run t belongs to user alice");
    }
    assert_response(
        &cluster.submit("bob", "other", &jar, with_id.clone()).await,
        403,
        "belongs to user alice",
    );
    for user in ["alice", "admin"] {
        let replayed = cluster.submit(user, "t", &jar, with_id.clone()).await;
        assert_eq!(replayed.header("idempotency-replayed"), Some("true"), "{}", replayed.text);
    }
    // Percent-encoding the id does not evade the check: `%74` is `t`, and `%31` is `1`.
    for line in ["DELETE /run-async/%74".to_owned(), format!("PATCH /jobs/%31{}", &JOB[1..])] {
        assert_response(&cluster.call("bob", &line).await, 403, "belongs to user alice");
    }

    // Ownership follows the user name, not the credential: a new token and a certificate both work.
    cluster.revoke("alice").await;
    let rotated = cluster.create_token("alice", UserRole::Submitter, None).await;
    assert_status(&cluster.call(&rotated, &format!("PATCH /jobs/{JOB}")).await, 202);
    let by_certificate = cluster.request(ANONYMOUS, "DELETE /run-async/t");
    let by_certificate = by_certificate.extension(cluster.peer_with("alice", Some(Role::Submitter)));
    assert_ok(&cluster.send(by_certificate, ()).await);
    assert_response(&cluster.call("bob", "DELETE /run-async/t").await, 403, "belongs to user alice");
    cluster.stop().await;
}

#[tokio::test]
async fn a_flink_job_belongs_to_its_submitter_and_no_run_takes_it_over() {
    let cluster = SecuredCluster::start().await;
    // Flink's client puts the job id and a random number into this file name, and the dispatcher parses the id from it.
    let graph = format!("flink-jobgraph-{SUBMITTED_JOB}1.bin");
    // Poll the request once and drop it, like a client that disconnects while the request is on its way to Flink.
    let _ = tokio::task::unconstrained(cluster.send_file("alice", "POST /jobs", &graph, b"x")).now_or_never();
    testkit::eventually_async(WAIT_TIMEOUT, "the owner is recorded", || async {
        let key = format!("/flink-job/{SUBMITTED_JOB}");
        if cluster.kv.snapshot().get(key.as_bytes()).is_some() { Ok(()) } else { Err(String::new()) }
    })
    .await;
    // The owner's retry succeeds, although Flink rejects it as a duplicate.
    assert_response(&cluster.send_file("alice", "POST /jobs", &graph, b"x").await, 202, SUBMITTED_JOB);
    assert_response(
        &cluster.send_file("bob", "POST /jobs", &graph, b"x").await,
        403,
        "belongs to user alice",
    );
    assert_response(
        &cluster.call("viewer", &format!("GET /jobs/{SUBMITTED_JOB}/creator")).await,
        200,
        BY_ALICE,
    );
    // A submitter's run cannot take the id of a job that exists on Flink, with or without a recorded owner.
    let jar = cluster.upload("bob").await;
    for job in [SUBMITTED_JOB, FOREIGN_JOB] {
        assert_response(&cluster.submit("bob", "t", &jar, json!({ "jobId": job })).await, 403, "role admin");
    }
    let cancel = format!("PATCH /jobs/{FOREIGN_JOB}");
    assert_response(&cluster.call("alice", &cancel).await, 403, "no recorded owner");
    assert_ok(&cluster.call("admin", &cancel).await);
    cluster.stop().await;
}

#[tokio::test]
async fn the_owner_record_of_a_flink_job_expires_only_after_flink_forgets_the_job() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    let key = |job: &str| format!("/flink-job/{job}");
    let stale = cluster.kv.grant(std::time::Duration::from_secs(60)).id;
    let no_lease = 0;
    let record = r#"{"v":1,"submitted_at_ms":1,"created_by":"alice"}"#;
    // A record with a lease expires. The Flink mock lists only FOREIGN_JOB, so both records start out wrong: the listed
    // job's record has a lease, and the forgotten job's record has none.
    let puts = [(FOREIGN_JOB, stale), (SUBMITTED_JOB, no_lease)]
        .map(|(job, lease)| kv_types::Op::put_leased(key(job), record, lease));
    cluster.kv.apply_txn(&kv_types::Txn { success: puts.into(), ..Default::default() }).unwrap();
    cluster.add_dispatcher(std::sync::Arc::new(cluster.kv.clone())).await;
    let has_lease = |job| cluster.kv.snapshot().get(key(job).as_bytes()).unwrap().lease != no_lease;
    testkit::eventually_async(WAIT_TIMEOUT, "only the job that Flink lacks has a lease", || async {
        if has_lease(SUBMITTED_JOB) && !has_lease(FOREIGN_JOB) { Ok(()) } else { Err(String::new()) }
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_package_and_its_name_belong_to_their_creator() {
    let cluster = SecuredCluster::start().await;
    let put = async |user: &str, version: &str, content: &[u8]| {
        cluster.send_file(user, &format!("PUT /icp/lib/{version}"), "a", content).await
    };
    assert_response(&put("alice", "1.0.0", b"x").await, 200, "READY");
    assert_response(&put("bob", "9.0.0", b"y").await, 403, "name lib belongs to user alice");
    assert_response(&put("bob", "1.0.0", b"y").await, 409, "other content");
    // Repeating an existing version with the same content changes nothing, so any submitter may do it.
    assert_response(&put("bob", "1.0.0", b"x").await, 200, "READY");
    // A query parameter cannot change the caller.
    assert_response(&put("bob", "9.0.0?user=alice", b"y").await, 403, "alice");
    assert_response(
        &cluster.send_file("bob", "PUT /icp/own/1?admin=true", "a", b"y").await,
        400,
        "unknown query",
    );
    for path in ["/icp", "/icp/lib", "/icp/lib/1.0.0"] {
        assert_response(&cluster.call("viewer", &format!("GET {path}")).await, 200, BY_ALICE);
    }

    // Only the creator can send the files of an upload in progress.
    let hash = blake3::hash(b"z").to_hex().to_string();
    let list = json!({ "files": [{ "path": "b", "size": 1, "blake3": hash }] });
    let begun = cluster.send_json("alice", "PUT /icp/lib/2.0.0", &list).await;
    assert_response(&begun, 202, "CREATING");
    let op = begun.json["op"].as_str().unwrap();
    let push = cluster.request("bob", &format!("PUT /icp/lib/2.0.0/files/{hash}?op={op}"));
    assert_response(&cluster.send(push, "z").await, 403, "belongs to user alice");
    assert_response(
        &cluster.call("alice", &format!("DELETE /icp/lib/2.0.0?mode=force&op={op}")).await,
        200,
        "PURGING",
    );

    // Once another user's job uses the package, only an admin can force its removal.
    // No node has 99 slots, so bob's job keeps waiting. Its attached JAR becomes a package that bob has created.
    let request =
        "POST /run-async?parallelism=99&packages=lib&flinkConfiguration=%7B%22engine%22:%22process%22%7D";
    assert_response(&cluster.send_file("bob", request, "hello.jar", &hello_jar()).await, 200, "request-id");
    assert_response(&cluster.call("viewer", "GET /icp").await, 200, r#""created-by":"bob""#);
    assert_response(
        &cluster.call("alice", "DELETE /icp/lib/1.0.0?mode=force").await,
        403,
        "is in use: removing it by force requires the role admin",
    );
    assert_response(&cluster.call("alice", "DELETE /icp/lib/1.0.0").await, 200, "REMOVING");
    assert_response(&cluster.call("admin", "DELETE /icp/lib/1.0.0?mode=force").await, 200, "PURGING");
    cluster.stop().await;
}

#[tokio::test]
async fn only_users_who_may_change_a_run_see_its_code() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    assert_eq!(cluster.submit("alice", "t", &jar, json!({})).await.status, 200);
    let digest = blake3::hash(&crate::support::hello_jar()).to_string();
    let run = cluster.call("alice", "GET /run-async/t").await.json["run"].take();
    assert_eq!(run["code"], json!({ "jar": { "name": "hello.jar", "digest": digest } }));
    let job = format!("GET /records?select=/job/{}", run["jobid"].as_str().unwrap());
    for (user, sees) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
        for route in ["GET /run-async/t", "GET /ui/runs/t", "GET /records?select=/run/t", &job] {
            let response = cluster.call(user, route).await;
            assert_eq!(response.status, 200, "{user} {route}");
            assert_eq!(response.text.contains(&digest), sees, "{user} {route}");
        }
    }
    cluster.stop().await;
}
