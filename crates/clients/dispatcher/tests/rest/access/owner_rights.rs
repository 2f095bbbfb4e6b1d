//! Tests that deployments and schedules run with their owner's rights, including the migration of records from 0.3.0.
//! Also tests who owns a job's JAR and local files, and when a digest may replace an upload. A *local file* is a file
//! that `metactl` uploads with a run, as a package named `cp-FILE` whose version is a hash of the content.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

use std::sync::Arc;
use std::time::Duration;

use kv_types::{Op, Txn};
use records::packages::{content_version, owned_names};
use serde_json::{Value, json};

use super::secured::{SecuredCluster, assert_ok, assert_response, enable_node};
use super::start_state::{ALICES_JOB, SAVEPOINT, StateFixture};
use super::teams::record;
use crate::support::http::Part;
use crate::support::{TestResponse, WAIT_TIMEOUT, hello_jar, multipart};

const SCHEDULE: &str = "/run-schedule/s";

/// Waits until a field of the record at `key` equals `expected`.
async fn until_field_is(cluster: &SecuredCluster, key: &str, field: &str, expected: Value) {
    testkit::eventually_async(WAIT_TIMEOUT, &format!("{field} of {key} is {expected}"), || async {
        let found = record(cluster, key).await;
        if found[field] == expected { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// Returns the body of a schedule that runs `run` as an application.
fn schedule(mut run: Value) -> Value {
    run["mode"] = "application".into();
    json!({ "cron": "@yearly", "overlap": "allow", "run": run })
}

/// Creates or updates the schedule `name` with an attached JAR.
async fn apply_with_jar(
    cluster: &SecuredCluster,
    user: &str,
    name: &str,
    run: Value,
    jar: &[u8],
) -> TestResponse {
    let request = schedule(run).to_string();
    let (content_type, body) =
        multipart(&[Part::text("request", &request), Part::file("jarfile", "a.jar", jar)]);
    cluster
        .send(
            cluster.request(user, &format!("PUT /schedules/{name}")).header("content-type", content_type),
            body,
        )
        .await
}

fn hash(bytes: &[u8]) -> String {
    package_files::Digest::of(bytes).to_string()
}

/// Uploads a job's local file as a private package with this name. The content, and so the version, is always the same.
/// Returns the response to the file list, and `NAME:VERSION`.
async fn upload(cluster: &SecuredCluster, user: &str, name: &str) -> (TestResponse, String) {
    let version = content_version("conf", &hash(b"1"));
    let path = format!("/icp/{name}/{version}");
    let list = json!({ "files": [{ "path": "conf", "size": 1, "blake3": hash(b"1") }] });
    let response = cluster.send_json(user, &format!("PUT {path}?private=true"), &list).await;
    if response.status == 202
        && let Some(op) = response.json["op"].as_str()
    {
        if response.json["missing"] != json!([]) {
            let sent = cluster
                .send(cluster.request(user, &format!("PUT {path}/files/{}?op={op}", hash(b"1"))), "1")
                .await;
            assert!(sent.status < 300, "{}", sent.text);
        }
        until_field_is(cluster, &format!("/icp/unit/{name}/{version}"), "state", json!("READY")).await;
    }
    (response, format!("{name}:{version}"))
}

#[tokio::test]
async fn access_that_an_admin_applied_under_0_3_0_migrates_to_a_revocable_right() {
    let cluster = SecuredCluster::start().await;
    cluster.create_private_team("pay", &[]).await;
    cluster.send_file("admin/pay", "PUT /icp/models/1.0.0", "weights", b"1").await;
    let clear_allow_list =
        async || cluster.send(cluster.request("admin/pay", "PUT /secrets/db?allow="), "x").await;
    assert_ok(&clear_allow_list().await);
    let run = json!({ "secretEnv": { "DB": "db" }, "packages": ["models"] });
    assert_ok(&apply_with_jar(&cluster, "admin", "s", run, &hello_jar()).await);
    assert_ok(&cluster.call("admin", "POST /schedules/s/trigger").await);
    // Rewrite the record as 0.3.0 would have stored it: bob's schedule, to which an admin added a secret and a package.
    let mut old = record(&cluster, SCHEDULE).await;
    // The grant record of the triggered job says with whose rights the job reads secrets.
    let grant = format!("/job-secrets/grant/{}", old["history"][0]["job"].as_str().unwrap());
    old["created_by"] = "bob".into();
    // The field `kept_packages` marks a record as migrated, so removing it starts the migration.
    assert_eq!(old.as_object_mut().unwrap().remove("kept_packages"), Some(json!([])));
    cluster.put(SCHEDULE, &old).await;

    // The migration gives bob explicit rights to both.
    until_field_is(&cluster, &grant, "restricted_to", json!("bob")).await;
    assert_eq!(record(&cluster, "/run-secret/db").await["allowed"], json!(["bob"]));
    assert_eq!(record(&cluster, SCHEDULE).await["kept_packages"], old["run"]["spec"]["class_path"]);
    assert_ok(&cluster.call("bob", "POST /schedules/s/trigger").await);

    // The right to the secret can now be revoked.
    assert_ok(&clear_allow_list().await);
    assert_ok(&cluster.call("bob", "POST /schedules/s/pause").await);
    assert_response(
        &cluster.call("admin", "POST /schedules/s/resume").await,
        403,
        "bob may not use secret db",
    );
    cluster.stop().await;
}

#[tokio::test]
async fn changing_a_secrets_allow_list_warns_about_the_jobs_that_lose_access() {
    let cluster = SecuredCluster::start().await;
    cluster.create_private_team("pay", &[]).await;
    // Stores the secret and returns the warnings of the response.
    let put = async |query: &str| {
        let response = cluster.send(cluster.request("alice", &format!("PUT /secrets/db{query}")), "x").await;
        assert_ok(&response);
        Vec::from_iter(
            response.headers.get_all("warning").iter().map(|text| text.to_str().unwrap().to_owned()),
        )
    };
    assert!(put("?allow=bob,team:pay").await.is_empty());
    let run = json!({ "secretEnv": { "DB": "db" } });
    for (user, name) in [("alice", "own"), ("bob", "nightly"), ("admin/pay", "hidden")] {
        assert_ok(&apply_with_jar(&cluster, user, name, run.clone(), &hello_jar()).await);
    }
    let waiting = json!({ "secretEnv": { "DB": "db" } });
    assert_ok(&cluster.submit("bob", "once", &cluster.upload("bob").await, waiting).await);
    // Without `allow`, the list stays as it is. An empty `allow` clears it.
    assert!(put("").await.is_empty());

    let warnings = put("?allow=").await;
    // Alice owns the secret, so her schedule is unaffected. She is not in the private team, so `hidden` is not named.
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(
        warnings[0].contains("user bob may not use secret db, so schedule nightly, run once cannot"),
        "{warnings:?}"
    );
    assert!(warnings[1].contains("team pay may not use secret db, so its jobs cannot"), "{warnings:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_retry_with_the_same_files_under_other_package_names_is_the_same_request() {
    let cluster = SecuredCluster::start().await;
    let jar = cluster.upload("alice").await;
    let (_, shared) = upload(&cluster, "alice", "cp-conf").await;
    let version = shared.split_once(':').unwrap().1;
    // The same content under the package name that is reserved for alice.
    let renamed = format!("{}:{version}", owned_names("cp-conf", "alice")[0]);
    for field in ["packages", "files"] {
        // The name of the field doubles as the trigger id, so each field gets its own run.
        let submit =
            async |package: &str| cluster.submit("alice", field, &jar, json!({ field: [package] })).await;
        assert_ok(&submit(&shared).await);
        assert_eq!(submit(&renamed).await.header("idempotency-replayed"), Some("true"));
        for other in [format!("cp-conf:{}", content_version("conf", &hash(b"2"))), format!("lib:{version}")] {
            assert_response(&submit(&other).await, 409, &format!("differ: {field}"));
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_stub_may_replace_its_jar_only_in_a_dry_run_without_a_plan() {
    let cluster = SecuredCluster::start().await;
    let real = hash(b"the real JAR");
    let jar = hello_jar();
    let send =
        async |query: &str| apply_with_jar(&cluster, "alice", &format!("s?{query}"), json!({}), &jar).await;
    // A stub is a JAR with only a manifest, which a client sends in place of the real JAR; any small JAR serves here.
    // `stub-of` gives the digests of the bytes and of the entries of the real JAR.
    assert_response(&send(&format!("dry-run&stub-of={real},{real}")).await, 200, &real[..32]);
    assert_response(&send("dry-run&stub-of=abc").await, 400, "64 hex digits");
    for query in ["", "dry-run&plan&"] {
        assert_response(&send(&format!("{query}stub-of={real}")).await, 400, "attach the whole JAR");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn uploading_a_local_file_again_restarts_its_grace_period() {
    let mut cluster = SecuredCluster::without_dispatchers().await;
    cluster
        .add_dispatcher_with(Arc::new(cluster.kv.clone()), |options| {
            enable_node(options);
            options.icp_grace = Duration::from_millis(100);
        })
        .await;
    let (_, package) = upload(&cluster, "alice", "cp-conf").await;
    let (_, used_once) = upload(&cluster, "alice", "cp-once").await;
    // Simulate a job that uses `cp-once` by writing its pin. A real run's JAR might not survive this short grace period.
    let pin = format!("/icp/pin/{}/{ALICES_JOB}", used_once.replace(':', "/"));
    cluster.put(&pin, &json!({ "v": 1, "op": "", "trigger": "t" })).await;
    // Give the package reconciler time to see the pin. Deleting the pin then simulates the end of the job.
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.kv.apply_txn(&Txn { success: vec![Op::delete(pin)], ..Txn::default() }).unwrap();
    let once_path = format!("GET /icp/{}", used_once.replace(':', "/"));
    let path = package.replace(':', "/");
    let key = format!("/icp/unit/{}", package.replace(':', "/"));
    // A package that was removed and uploaded again would have another operation id.
    let op = record(&cluster, &key).await["op"].take();
    // A local file's grace period is 60 times `icp_grace`, here 6 s. Uploading it every second keeps it for longer.
    for second in 1..=8 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // A file that was uploaded once and then used gets only `icp_grace`, so its removal starts before the 6 s are over.
        if second == 5 {
            assert_ne!(
                cluster.call("alice", &once_path).await.json["status"],
                "READY",
                "a file is removed once its job has ended"
            );
        }
        upload(&cluster, "alice", "cp-conf").await;
        assert_eq!(record(&cluster, &key).await["op"], op);
    }
    testkit::eventually_async(WAIT_TIMEOUT, "the file is removed", || async {
        let response = cluster.call("alice", &format!("GET /icp/{path}")).await;
        if response.status == 404 { Ok(()) } else { Err(response.text) }
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_jobs_files_belong_to_its_owner_and_are_transferred_unless_another_job_uses_them() {
    let cluster = SecuredCluster::start().await;
    cluster.create_private_team("pay", &[]).await;
    let (_, shared) = upload(&cluster, "alice", "cp-conf").await;
    // Alice and bob each have a schedule, named after its owner, that uses the same local file.
    // Only an admin can give it to bob's.
    assert_ok(&apply_with_jar(&cluster, "bob", "bob", json!({}), &hello_jar()).await);
    for (user, name) in [("alice", "alice"), ("admin", "bob")] {
        assert_ok(&apply_with_jar(&cluster, user, name, json!({ "packages": [shared] }), &hello_jar()).await);
    }
    let path = |package: &str| format!("/icp/{}", package.replace(':', "/"));
    assert_response(
        &cluster.call("alice", &format!("DELETE {}", path(&shared))).await,
        409,
        "local file of a job",
    );

    // A name that is reserved for alice's files is hers, even if an admin uploads the file.
    let name = owned_names("cp-conf", "alice").remove(0);
    let (rejected, _) = upload(&cluster, "bob", &name).await;
    assert!(rejected.text.contains("reserved for a file of another"));
    let (_, own) = upload(&cluster, "admin", &name).await;
    let run = json!({ "packages": [shared, own] });
    assert_ok(&apply_with_jar(&cluster, "admin", "alice", run, &hello_jar()).await);
    assert_eq!(record(&cluster, &format!("/icp/unit/{}", own.replace(':', "/"))).await["owned_by"], "alice");

    // The transfer moves her own file to the private team. Bob can still use the shared one.
    assert_ok(&cluster.call("admin", "POST /teams/pay/transfer?from=alice").await);
    assert_response(&cluster.call("bob", &format!("GET {}", path(&own))).await, 403, "private team");
    assert_ok(&cluster.call("bob", "POST /schedules/bob/trigger").await);
    cluster.stop().await;
}

#[tokio::test]
async fn a_local_file_is_read_and_used_only_by_those_who_may_change_its_job() {
    let cluster = SecuredCluster::start().await;
    let (_, file) = upload(&cluster, "alice", &owned_names("cp-conf", "alice")[0]).await;
    let uses_file = json!({ "files": [file] });
    assert_ok(&apply_with_jar(&cluster, "alice", "s", uses_file.clone(), &hello_jar()).await);
    let download = format!("GET /icp/{}/files/{}", file.replace(':', "/"), hash(b"1"));
    for (user, status) in [("viewer", 403), ("bob", 403), ("alice", 200), ("admin", 200)] {
        assert_eq!(cluster.call(user, &download).await.status, status, "{user}");
        let (batch, wanted) =
            (format!("POST /icp/{}/files", file.replace(':', "/")), json!({ "hashes": [hash(b"1")] }));
        assert_eq!(cluster.send_json(user, &batch, &wanted).await.status, status, "{user}");
    }

    // Bob's job could print the file. A deployment with the name of alice's schedule gives him no right either.
    let jar = cluster.upload("bob").await;
    let run = json!({ "jarId": jar, "mode": "application" });
    assert_ok(
        &cluster.send_json("bob", "PUT /deployments/s?without-state=true", &json!({ "run": run })).await,
    );
    for fields in [uses_file.clone(), json!({ "packages": [file] })] {
        let rejections = [
            cluster.submit("bob", "t", &jar, fields.clone()).await,
            apply_with_jar(&cluster, "bob", "own", fields, &hello_jar()).await,
        ];
        rejections.iter().for_each(|response| assert_response(response, 403, "is private to user alice"));
    }

    // Once an admin has given the file to bob's schedule, he reads it, and can apply that schedule again.
    assert_ok(&apply_with_jar(&cluster, "bob", "own", json!({}), &hello_jar()).await);
    assert_ok(&apply_with_jar(&cluster, "admin", "own", uses_file.clone(), &hello_jar()).await);
    testkit::eventually_async(WAIT_TIMEOUT, "bob reads the file", || async {
        let response = cluster.call("bob", &download).await;
        if response.status == 200 { Ok(()) } else { Err(response.text) }
    })
    .await;
    assert_ok(&apply_with_jar(&cluster, "bob", "own", uses_file, &hello_jar()).await);
    cluster.stop().await;
}

#[tokio::test]
async fn an_upload_is_deduplicated_only_against_versions_of_the_same_package() {
    let cluster = SecuredCluster::start().await;
    cluster.send_file("alice", "PUT /icp/models/1.0.0", "weights", b"sesame").await;
    let list = json!({ "files": [{ "path": "copy", "size": 6, "blake3": hash(b"sesame") }] });
    // Both uploads list content that `models:1.0.0` already has. `missing` lists the files that the client must still send.
    for (user, package, missing_files) in [("bob", "copy/1.0.0", 1), ("alice", "models/2.0.0", 0)] {
        let response = cluster.send_json(user, &format!("PUT /icp/{package}?request={user}"), &list).await;
        assert_eq!(
            response.json["missing"].as_array().map(Vec::len),
            Some(missing_files),
            "{}",
            response.text
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_digest_replaces_an_upload_only_for_a_jar_of_the_same_schedule() {
    let cluster = SecuredCluster::start().await;
    let mut jar = hello_jar();
    let digest = hash(&jar);
    // Applies the schedule without a JAR. `jar-digest` lists candidates, of which `00` matches no JAR.
    let by_digest = async |name: &str| {
        cluster
            .send_json(
                "alice",
                &format!("PUT /schedules/{name}?jar-digest=00,{digest}"),
                &schedule(json!({})),
            )
            .await
    };
    assert_ok(&apply_with_jar(&cluster, "alice", "s", json!({}), &jar).await);
    assert_response(&by_digest("s").await, 200, r#""differences":[]"#);
    assert_response(&by_digest("other").await, 404, "attach the JAR");
    // Change the timestamp of the first ZIP entry. A rebuilt JAR with the same content is no difference.
    jar[10] ^= 1;
    assert_response(
        &apply_with_jar(&cluster, "alice", "s", json!({}), &jar).await,
        200,
        r#""differences":[]"#,
    );
    cluster.stop().await;
}

#[tokio::test]
async fn a_member_can_upload_a_local_file_for_the_team() {
    let cluster = SecuredCluster::start().await;
    cluster.create_private_team("pay", &["alice=submitter"]).await;
    let (response, _) = upload(&cluster, "alice/pay", &owned_names("cp-conf", "team:pay")[0]).await;
    assert!(response.status < 300, "{}", response.text);
    cluster.stop().await;
}

#[tokio::test]
async fn a_transfer_never_costs_a_job_its_access_to_a_secret_or_package() {
    let cluster = SecuredCluster::start().await;
    cluster.create_private_team("pay", &[]).await;
    cluster.create_public_team("ads", &[]).await;
    cluster.send_file("admin/pay", "PUT /icp/models/1.0.0", "weights", b"1").await;
    assert_ok(&cluster.send(cluster.request("bob", "PUT /secrets/db"), "x").await);
    let run = json!({ "secretEnv": { "DB": "db" }, "packages": ["models"] });
    // The admin's own schedule uses bob's secret and a package of the private team `pay`. The team `ads` could not use
    // that package, so only a transfer to `pay` succeeds. It also puts `pay` on the secret's allow list.
    assert_ok(&apply_with_jar(&cluster, "admin", "s", run, &hello_jar()).await);
    assert_response(
        &cluster.call("admin", "POST /teams/ads/transfer?from=admin").await,
        409,
        "uses package models",
    );
    assert_ok(&cluster.call("admin", "POST /teams/pay/transfer?from=admin").await);
    assert_ok(&cluster.call("admin", "POST /schedules/s/trigger").await);
    cluster.stop().await;
}

#[tokio::test]
async fn the_right_to_read_a_savepoint_ends_when_its_job_moves_to_another_team() {
    let fixture = StateFixture::start().await;
    let secured = &fixture.secured;
    let directory = format!("runs/{ALICES_JOB}/{SAVEPOINT}");
    let run = fixture.run(json!({ "savepointPath": format!("/state/{directory}") }));
    assert_ok(&secured.send_json("alice/ads", "PUT /schedules/s", &schedule(run.clone())).await);
    assert_ok(&fixture.apply("alice/ads", "d", run).await);
    // The savepoint is alice's, so transferring bob's objects changes nothing, and transferring hers ends the right.
    for (from, has_right) in [("bob", true), ("alice", false)] {
        assert_ok(&secured.call("admin", &format!("POST /teams/pay/transfer?from={from}")).await);
        for (key, field) in [(SCHEDULE, "readable_state"), ("/run-deployment/d", "state_grants")] {
            assert_eq!(
                record(secured, key).await[field].to_string().contains(&directory),
                has_right,
                "{key}"
            );
        }
    }
    fixture.secured.stop().await;
}
