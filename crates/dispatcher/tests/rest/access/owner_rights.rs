//! Tests that deployments and schedules run with their owner's rights, including the migration of records from 0.3.0.
//! Also tests who owns a job's JAR and local files, and when a digest may replace an upload.

use std::sync::Arc;
use std::time::Duration;

use meta_types::{Op, Txn};
use records::packages::{content_version, owned_names};
use serde_json::{Value, json};

use super::secured::{Secured, assert_response};
use super::start_state::{ALICES_JOB, SAVEPOINT, Site};
use super::teams::record;
use crate::support::http::Part;
use crate::support::{TestResponse, WAIT_TIMEOUT, hello_jar, multipart};

const SCHEDULE: &str = "/run-schedule/s";

/// Waits until a field of the record at `key` equals `expected`.
async fn until_field_is(site: &Secured, key: &str, field: &str, expected: Value) {
    testkit::eventually_async(WAIT_TIMEOUT, &format!("{field} of {key} is {expected}"), || async {
        let found = record(site, key).await;
        if found[field] == expected { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// Returns the body of a schedule that runs `run` as an application.
fn schedule(mut run: Value) -> Value {
    run["mode"] = "application".into();
    json!({ "cron": "@yearly", "overlap": "allow", "run": run })
}

/// Creates or updates a schedule with an attached JAR.
async fn apply_with_jar(site: &Secured, user: &str, name: &str, run: Value, jar: &[u8]) -> TestResponse {
    let request = schedule(run).to_string();
    let (content_type, body) =
        multipart(&[Part::text("request", &request), Part::file("jarfile", "a.jar", jar)]);
    site.send(
        site.request(user, &format!("PUT /schedules/{name}")).header("content-type", content_type),
        body,
    )
    .await
}

fn hash(bytes: &[u8]) -> String {
    icp_store::Digest::of(bytes).to_string()
}

/// Uploads a job's local file as a private package with this name. Returns the first response and `NAME:VERSION`.
async fn upload(site: &Secured, user: &str, name: &str) -> (TestResponse, String) {
    let version = content_version("conf", &hash(b"1"));
    let path = format!("/icp/{name}/{version}");
    let list = json!({ "files": [{ "path": "conf", "size": 1, "blake3": hash(b"1") }] });
    let response = site.send_json(user, &format!("PUT {path}?private=true"), &list).await;
    if let Some(op) = response.json["op"].as_str().filter(|_| response.status == 202) {
        if response.json["missing"] != json!([]) {
            let sent =
                site.send(site.request(user, &format!("PUT {path}/files/{}?op={op}", hash(b"1"))), "1").await;
            assert!(sent.status < 300, "{}", sent.text);
        }
        until_field_is(site, &format!("/icp/unit/{name}/{version}"), "state", json!("READY")).await;
    }
    (response, format!("{name}:{version}"))
}

#[tokio::test]
async fn access_that_an_admin_applied_under_0_3_0_migrates_to_a_revocable_right() {
    let site = Secured::start().await;
    site.create_team("pay", true, &[]).await;
    site.send_file("admin/pay", "PUT /icp/models/1.0.0", "weights", b"1").await;
    let withdraw = async || site.send(site.request("admin/pay", "PUT /secrets/db?allow="), "x").await;
    assert_response(&withdraw().await, 200, "");
    let run = json!({ "secretEnv": { "DB": "db" }, "packages": ["models"] });
    assert_response(&apply_with_jar(&site, "admin", "s", run, &hello_jar()).await, 200, "");
    assert_response(&site.call("admin", "POST /schedules/s/trigger").await, 200, "");
    // Rewrite the record as 0.3.0 would have stored it: bob's schedule, to which an admin added a secret and a package.
    let mut old = record(&site, SCHEDULE).await;
    let grant = format!("/job-secrets/grant/{}", old["history"][0]["job"].as_str().unwrap());
    old["created_by"] = "bob".into();
    assert_eq!(old.as_object_mut().unwrap().remove("kept_packages"), Some(json!([])));
    site.put(SCHEDULE, &old).await;

    // The migration gives bob explicit rights to both.
    until_field_is(&site, &grant, "restricted_to", json!("bob")).await;
    assert_eq!(record(&site, "/run-secret/db").await["allowed"], json!(["bob"]));
    assert_eq!(record(&site, SCHEDULE).await["kept_packages"], old["run"]["spec"]["class_path"]);
    assert_response(&site.call("bob", "POST /schedules/s/trigger").await, 200, "");

    // The right to the secret can now be revoked.
    assert_response(&withdraw().await, 200, "");
    assert_response(&site.call("bob", "POST /schedules/s/pause").await, 200, "");
    assert_response(&site.call("admin", "POST /schedules/s/resume").await, 403, "bob may not use secret db");
    site.stop().await;
}

#[tokio::test]
async fn changing_a_secrets_allow_list_warns_about_the_jobs_that_lose_access() {
    let site = Secured::start().await;
    site.create_team("pay", true, &[]).await;
    let put = async |query: &str| {
        let response = site.send(site.request("alice", &format!("PUT /secrets/db{query}")), "x").await;
        assert_response(&response, 200, "");
        Vec::from_iter(
            response.headers.get_all("warning").iter().map(|text| text.to_str().unwrap().to_owned()),
        )
    };
    assert!(put("?allow=bob,team:pay").await.is_empty());
    let run = json!({ "secretEnv": { "DB": "db" } });
    for (user, name) in [("alice", "own"), ("bob", "nightly"), ("admin/pay", "hidden")] {
        assert_response(&apply_with_jar(&site, user, name, run.clone(), &hello_jar()).await, 200, "");
    }
    let waiting = json!({ "secretEnv": { "DB": "db" } });
    assert_response(&site.submit("bob", "once", &site.upload("bob").await, waiting).await, 200, "");
    assert!(put("").await.is_empty());

    let warnings = put("?allow=").await;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(
        warnings[0].contains("user bob may not use secret db, so schedule nightly, run once cannot"),
        "{warnings:?}"
    );
    assert!(warnings[1].contains("team pay may not use secret db, so its jobs cannot"), "{warnings:?}");
    site.stop().await;
}

#[tokio::test]
async fn a_retry_with_the_same_files_under_other_package_names_is_the_same_request() {
    let site = Secured::start().await;
    let jar = site.upload("alice").await;
    let (_, shared) = upload(&site, "alice", "cp-conf").await;
    let version = shared.split_once(':').unwrap().1;
    let renamed = format!("{}:{version}", owned_names("cp-conf", "alice")[0]);
    for field in ["packages", "files"] {
        let submit =
            async |package: &str| site.submit("alice", field, &jar, json!({ field: [package] })).await;
        assert_response(&submit(&shared).await, 200, "");
        assert_eq!(submit(&renamed).await.header("idempotency-replayed"), Some("true"));
        for other in [format!("cp-conf:{}", content_version("conf", &hash(b"2"))), format!("lib:{version}")] {
            assert_response(&submit(&other).await, 409, &format!("differ: {field}"));
        }
    }
    site.stop().await;
}

#[tokio::test]
async fn a_stub_may_replace_its_jar_only_in_a_dry_run_without_a_plan() {
    let site = Secured::start().await;
    let real = hash(b"the real JAR");
    let jar = hello_jar();
    let send =
        async |query: &str| apply_with_jar(&site, "alice", &format!("s?{query}"), json!({}), &jar).await;
    assert_response(&send(&format!("dry-run&stub-of={real},{real}")).await, 200, &real[..32]);
    assert_response(&send("dry-run&stub-of=abc").await, 400, "64 hex digits");
    for query in ["", "dry-run&plan&"] {
        assert_response(&send(&format!("{query}stub-of={real}")).await, 400, "attach the whole JAR");
    }
    site.stop().await;
}

#[tokio::test]
async fn uploading_a_local_file_again_restarts_its_grace_period() {
    let mut site = Secured::new().await;
    site.add(Arc::new(site.kv.clone()), |options| {
        options.single_enable = false;
        options.icp_grace = Duration::from_millis(100);
    })
    .await;
    let (_, package) = upload(&site, "alice", "cp-conf").await;
    let (_, used_once) = upload(&site, "alice", "cp-once").await;
    // Simulate a job that uses `cp-once` by writing its pin. A real run's JAR might not survive this short grace period.
    let pin = format!("/icp/pin/{}/{ALICES_JOB}", used_once.replace(':', "/"));
    site.put(&pin, &json!({ "v": 1, "op": "", "trigger": "t" })).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    site.kv.apply_txn(&Txn { success: vec![Op::delete(pin)], ..Txn::default() }).unwrap();
    let once_path = format!("GET /icp/{}", used_once.replace(':', "/"));
    let path = package.replace(':', "/");
    let key = format!("/icp/unit/{}", package.replace(':', "/"));
    let op = record(&site, &key).await["op"].take();
    // A local file's grace period is 6 s. Uploading it every second keeps the same package for longer than that.
    for second in 1..=8 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if second == 5 {
            assert_ne!(
                site.call("alice", &once_path).await.json["status"],
                "READY",
                "a file is removed once its job has ended"
            );
        }
        upload(&site, "alice", "cp-conf").await;
        assert_eq!(record(&site, &key).await["op"], op);
    }
    testkit::eventually_async(WAIT_TIMEOUT, "the file is removed", || async {
        let response = site.call("alice", &format!("GET /icp/{path}")).await;
        if response.status == 404 { Ok(()) } else { Err(response.text) }
    })
    .await;
    site.stop().await;
}

#[tokio::test]
async fn a_jobs_files_belong_to_its_owner_and_are_transferred_unless_another_job_uses_them() {
    let site = Secured::start().await;
    site.create_team("pay", true, &[]).await;
    let (_, shared) = upload(&site, "alice", "cp-conf").await;
    for user in ["alice", "bob"] {
        assert_response(
            &apply_with_jar(&site, user, user, json!({ "packages": [shared] }), &hello_jar()).await,
            200,
            "",
        );
    }
    let path = |package: &str| format!("/icp/{}", package.replace(':', "/"));
    assert_response(
        &site.call("alice", &format!("DELETE {}", path(&shared))).await,
        409,
        "local file of a job",
    );

    // A name that is reserved for alice's files is hers, even if an admin uploads the file.
    let name = owned_names("cp-conf", "alice").remove(0);
    assert!(upload(&site, "bob", &name).await.0.text.contains("reserved for a file of another"));
    let (_, own) = upload(&site, "admin", &name).await;
    let run = json!({ "packages": [shared, own] });
    assert_response(&apply_with_jar(&site, "admin", "alice", run, &hello_jar()).await, 200, "");
    assert_eq!(record(&site, &format!("/icp/unit/{}", own.replace(':', "/"))).await["owned_by"], "alice");

    // The transfer moves her own file to the private team. Bob can still use the shared one.
    assert_response(&site.call("admin", "POST /teams/pay/transfer?from=alice").await, 200, "");
    assert_response(&site.call("bob", &format!("GET {}", path(&own))).await, 403, "private team");
    assert_response(&site.call("bob", "POST /schedules/bob/trigger").await, 200, "");
    site.stop().await;
}

#[tokio::test]
async fn an_upload_is_deduplicated_only_against_versions_of_the_same_package() {
    let site = Secured::start().await;
    site.send_file("alice", "PUT /icp/models/1.0.0", "weights", b"sesame").await;
    let list = json!({ "files": [{ "path": "copy", "size": 6, "blake3": hash(b"sesame") }] });
    for (user, package, missing) in [("bob", "copy/1.0.0", 1), ("alice", "models/2.0.0", 0)] {
        let response = site.send_json(user, &format!("PUT /icp/{package}?request={user}"), &list).await;
        assert_eq!(response.json["missing"].as_array().map(Vec::len), Some(missing), "{}", response.text);
    }
    site.stop().await;
}

#[tokio::test]
async fn a_digest_replaces_an_upload_only_for_a_jar_of_the_same_schedule() {
    let site = Secured::start().await;
    let mut jar = hello_jar();
    let digest = hash(&jar);
    let by_digest = async |name: &str| {
        site.send_json(
            "alice",
            &format!("PUT /schedules/{name}?jar-digest=00,{digest}"),
            &schedule(json!({})),
        )
        .await
    };
    assert_response(&apply_with_jar(&site, "alice", "s", json!({}), &jar).await, 200, "");
    assert_response(&by_digest("s").await, 200, r#""differences":[]"#);
    assert_response(&by_digest("other").await, 404, "attach the JAR");
    // Change the timestamp of the first ZIP entry. A rebuilt JAR with the same content is no difference.
    jar[10] ^= 1;
    assert_response(&apply_with_jar(&site, "alice", "s", json!({}), &jar).await, 200, r#""differences":[]"#);
    site.stop().await;
}

#[tokio::test]
async fn a_member_can_upload_a_local_file_for_the_team() {
    let site = Secured::start().await;
    site.create_team("pay", true, &["alice=submitter"]).await;
    let (response, _) = upload(&site, "alice/pay", &owned_names("cp-conf", "team:pay")[0]).await;
    assert!(response.status < 300, "{}", response.text);
    site.stop().await;
}

#[tokio::test]
async fn a_transfer_never_costs_a_job_its_access_to_a_secret_or_package() {
    let site = Secured::start().await;
    site.create_team("pay", true, &[]).await;
    site.create_team("ads", false, &[]).await;
    site.send_file("admin/pay", "PUT /icp/models/1.0.0", "weights", b"1").await;
    assert_response(&site.send(site.request("bob", "PUT /secrets/db"), "x").await, 200, "");
    let run = json!({ "secretEnv": { "DB": "db" }, "packages": ["models"] });
    assert_response(&apply_with_jar(&site, "admin", "s", run, &hello_jar()).await, 200, "");
    assert_response(
        &site.call("admin", "POST /teams/ads/transfer?from=admin").await,
        409,
        "uses package models",
    );
    assert_response(&site.call("admin", "POST /teams/pay/transfer?from=admin").await, 200, "");
    assert_response(&site.call("admin", "POST /schedules/s/trigger").await, 200, "");
    site.stop().await;
}

#[tokio::test]
async fn the_right_to_read_a_savepoint_ends_when_its_job_moves_to_another_team() {
    let site = Site::start().await;
    let secured = &site.secured;
    let directory = format!("runs/{ALICES_JOB}/{SAVEPOINT}");
    let run = site.run(json!({ "savepointPath": format!("/state/{directory}") }));
    assert_response(
        &secured.send_json("alice/ads", "PUT /schedules/s", &schedule(run.clone())).await,
        200,
        "",
    );
    assert_response(&site.apply("alice/ads", "d", run).await, 200, "");
    for (from, has_right) in [("bob", true), ("alice", false)] {
        assert_response(
            &secured.call("admin", &format!("POST /teams/pay/transfer?from={from}")).await,
            200,
            "",
        );
        for (key, field) in [(SCHEDULE, "readable_state"), ("/run-deployment/d", "state_grants")] {
            assert_eq!(
                record(secured, key).await[field].to_string().contains(&directory),
                has_right,
                "{key}"
            );
        }
    }
    site.secured.stop().await;
}
