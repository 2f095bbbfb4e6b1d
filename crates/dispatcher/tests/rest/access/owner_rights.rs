//! Tests the migration to the owners' rights, and who owns a job's JAR and files.

use std::sync::Arc;
use std::time::Duration;

use meta_types::{Op, Txn};
use records::packages::{content_version, owned_names};
use serde_json::{Value, json};

use super::secured::{Secured, assert_response};
use super::start_state::{ALICES_JOB, SAVEPOINT, Site};
use super::teams::record;
use crate::support::http::Part;
use crate::support::{Answer, PATIENCE, hello_jar, multipart};

const SCHEDULE: &str = "/run-schedule/s";

async fn until(site: &Secured, key: &str, field: &str, expected: Value) {
    testkit::eventually_async(PATIENCE, &format!("{field} of {key} is {expected}"), || async {
        let found = record(site, key).await;
        if found[field] == expected { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

fn schedule(mut run: Value) -> Value {
    run["mode"] = "application".into();
    json!({ "cron": "@yearly", "overlap": "allow", "run": run })
}

async fn apply_with_jar(site: &Secured, user: &str, name: &str, run: Value, jar: &[u8]) -> Answer {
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

/// Uploads a local file under this name, and returns its package.
async fn upload(site: &Secured, user: &str, name: &str) -> (Answer, String) {
    let version = content_version("conf", &hash(b"1"));
    let (path, list) = (
        format!("/icp/{name}/{version}"),
        json!({ "files": [{ "path": "conf", "size": 1, "blake3": hash(b"1") }] }),
    );
    let response = site.send_json(user, &format!("PUT {path}?private=true"), &list).await;
    if let Some(op) = response.json["op"].as_str().filter(|_| response.status == 202) {
        if response.json["missing"] != json!([]) {
            let sent =
                site.send(site.request(user, &format!("PUT {path}/files/{}?op={op}", hash(b"1"))), "1").await;
            assert!(sent.status < 300, "{}", sent.text);
        }
        until(site, &format!("/icp/unit/{name}/{version}"), "state", json!("READY")).await;
    }
    (response, format!("{name}:{version}"))
}

#[tokio::test]
async fn what_an_admin_has_applied_under_0_3_0_becomes_a_right_that_can_be_withdrawn() {
    let site = Secured::start().await;
    site.create_team("pay", true, &[]).await;
    site.send_file("admin/pay", "PUT /icp/models/1.0.0", "weights", b"1").await;
    let withdraw = async || site.send(site.request("admin/pay", "PUT /secrets/db?allow="), "x").await;
    assert_response(&withdraw().await, 200, "");
    let run = json!({ "secretEnv": { "DB": "db" }, "packages": ["models"] });
    assert_response(&apply_with_jar(&site, "admin", "s", run, &hello_jar()).await, 200, "");
    assert_response(&site.call("admin", "POST /schedules/s/trigger").await, 200, "");
    let mut old = record(&site, SCHEDULE).await;
    let grant = format!("/job-secrets/grant/{}", old["history"][0]["job"].as_str().unwrap());
    old["created_by"] = "bob".into();
    assert_eq!(old.as_object_mut().unwrap().remove("kept_packages"), Some(json!([])));
    site.put(SCHEDULE, &old).await;

    until(&site, &grant, "restricted_to", json!("bob")).await;
    assert_eq!(record(&site, "/run-secret/db").await["allowed"], json!(["bob"]));
    assert_eq!(record(&site, SCHEDULE).await["kept_packages"], old["run"]["spec"]["class_path"]);
    assert_response(&site.call("bob", "POST /schedules/s/trigger").await, 200, "");

    assert_response(&withdraw().await, 200, "");
    assert_response(&site.call("bob", "POST /schedules/s/pause").await, 200, "");
    assert_response(&site.call("admin", "POST /schedules/s/resume").await, 403, "bob may not use secret db");
    site.stop().await;
}

#[tokio::test]
async fn a_change_of_a_secrets_list_names_what_it_stops() {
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
async fn a_retry_is_equal_if_its_files_are_whatever_their_packages_are_called() {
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
async fn a_stub_stands_for_its_jar_only_in_a_dry_run_without_a_plan() {
    let site = Secured::start().await;
    let (real, jar) = (hash(b"the real JAR"), hello_jar());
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
async fn a_local_file_outlasts_the_grace_period_from_when_it_was_last_sent() {
    let mut site = Secured::new().await;
    site.add(Arc::new(site.kv.clone()), |options| {
        (options.single_enable, options.icp_grace) = (false, Duration::from_millis(100));
    })
    .await;
    let (_, package) = upload(&site, "alice", "cp-conf").await;
    let (_, used_once) = upload(&site, "alice", "cp-once").await;
    // With this grace period, a JAR could be removed before its run is stored. So the test writes a pin.
    let pin = format!("/icp/pin/{}/{ALICES_JOB}", used_once.replace(':', "/"));
    site.put(&pin, &json!({ "v": 1, "op": "", "trigger": "t" })).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    site.kv.apply_txn(&Txn { success: vec![Op::delete(pin)], ..Txn::default() }).unwrap();
    let once_path = format!("GET /icp/{}", used_once.replace(':', "/"));
    let (path, key) = (package.replace(':', "/"), format!("/icp/unit/{}", package.replace(':', "/")));
    let op = record(&site, &key).await["op"].take();
    // The file's own grace period is 6 s.
    for second in 1..=8 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if second == 5 {
            assert_ne!(site.call("alice", &once_path).await.json["status"], "READY", "it has served its job");
        }
        upload(&site, "alice", "cp-conf").await;
        assert_eq!(record(&site, &key).await["op"], op);
    }
    testkit::eventually_async(PATIENCE, "the file is removed", || async {
        let response = site.call("alice", &format!("GET /icp/{path}")).await;
        if response.status == 404 { Ok(()) } else { Err(response.text) }
    })
    .await;
    site.stop().await;
}

#[tokio::test]
async fn a_jobs_files_belong_to_its_owner_and_move_unless_another_job_has_them() {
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

    let name = owned_names("cp-conf", "alice").remove(0);
    assert!(upload(&site, "bob", &name).await.0.text.contains("reserved for a file of another"));
    let (_, own) = upload(&site, "admin", &name).await;
    let run = json!({ "packages": [shared, own] });
    assert_response(&apply_with_jar(&site, "admin", "alice", run, &hello_jar()).await, 200, "");
    assert_eq!(record(&site, &format!("/icp/unit/{}", own.replace(':', "/"))).await["owned_by"], "alice");

    assert_response(&site.call("admin", "POST /teams/pay/transfer?from=alice").await, 200, "");
    assert_response(&site.call("bob", &format!("GET {}", path(&own))).await, 403, "private team");
    assert_response(&site.call("bob", "POST /schedules/bob/trigger").await, 200, "");
    site.stop().await;
}

#[tokio::test]
async fn a_checksum_stands_only_for_a_file_of_the_same_package() {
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
async fn a_digest_stands_only_for_a_jar_of_the_same_object() {
    let (site, mut jar) = (Secured::start().await, hello_jar());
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
    // The time of the first entry.
    jar[10] ^= 1;
    assert_response(&apply_with_jar(&site, "alice", "s", json!({}), &jar).await, 200, r#""differences":[]"#);
    site.stop().await;
}

#[tokio::test]
async fn a_member_uploads_the_file_of_a_team() {
    let site = Secured::start().await;
    site.create_team("pay", true, &["alice=submitter"]).await;
    let (response, _) = upload(&site, "alice/pay", &owned_names("cp-conf", "team:pay")[0]).await;
    assert!(response.status < 300, "{}", response.text);
    site.stop().await;
}

#[tokio::test]
async fn a_transfer_takes_no_secret_and_no_package_from_a_job() {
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
async fn the_right_to_a_state_ends_when_its_job_joins_another_team() {
    let site = Site::start().await;
    let (secured, directory) = (&site.secured, format!("runs/{ALICES_JOB}/{SAVEPOINT}"));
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
