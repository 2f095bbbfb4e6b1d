//! Tests what the console's page "Run again" offers, and what it says is gone.

use serde_json::{Value, json};
use testkit::eventually_async;

use super::secured::{SecuredCluster, TOO_MANY_SLOTS, assert_ok, assert_response};
use crate::support::http::Part;
use crate::support::{WAIT_TIMEOUT, hello_jar, multipart};

const GONE: &str = "Some of what ran is gone";
const TRIGGER: &str = "/schedules/nightly/trigger?at=2026-01-01T00:00:00Z\"";

async fn create_package(cluster: &SecuredCluster, path: &str, content: &str) {
    assert_ok(&cluster.send_file("alice", &format!("PUT /icp/{path}"), "a.txt", content.as_bytes()).await);
}

async fn remove_package(cluster: &SecuredCluster, path: &str) {
    let response = cluster.call("alice", &format!("DELETE /icp/{path}")).await;
    assert!(response.status < 300, "{}", response.text);
    eventually_async(WAIT_TIMEOUT, "the package is removed", || async {
        let response = cluster.call("alice", &format!("GET /icp/{path}")).await;
        if response.status == 404 { Ok(()) } else { Err(response.text) }
    })
    .await;
}

async fn send_with_file(cluster: &SecuredCluster, line: &str, (name, bytes): (&str, &[u8]), request: &Value) {
    let request = request.to_string();
    let (content_type, body) =
        multipart(&[Part::text("request", &request), Part::file("jarfile", name, bytes)]);
    assert_ok(&cluster.send(cluster.request("alice", line).header("content-type", content_type), body).await);
}

async fn job_of(cluster: &SecuredCluster, trigger: &str) -> String {
    let response = cluster.call("alice", &format!("GET /run-async/{trigger}")).await;
    response.json["run"]["jobid"].as_str().expect(&response.text).to_owned()
}

/// Returns the page, once it contains `text`.
async fn page_with(cluster: &SecuredCluster, query: &str, text: &str) -> String {
    eventually_async(WAIT_TIMEOUT, text, || async {
        let response = cluster.call("alice", &format!("GET /ui/submit?from={query}")).await;
        if response.status == 200 && response.text.contains(text) {
            Ok(response.text)
        } else {
            Err(response.text)
        }
    })
    .await
}

/// Applies the schedule `nightly`, and returns the job of its run for January 1.
async fn run_schedule(cluster: &SecuredCluster, file: (&str, &[u8]), schedule: &Value) -> String {
    send_with_file(cluster, "PUT /schedules/nightly", file, schedule).await;
    assert_ok(&cluster.call("alice", "POST /schedules/nightly/trigger?at=2026-01-01").await);
    job_of(cluster, "nightly-20260101T000000Z-m1").await
}

#[tokio::test]
async fn the_form_has_the_versions_that_ran_and_names_those_that_are_gone() {
    let cluster = SecuredCluster::start().await;
    for package in ["lib/1.0.0", "conf/1.0.0"] {
        create_package(&cluster, package, "old").await;
    }
    let jar = cluster.upload("alice").await;
    assert_ok(&cluster.submit("alice", "t", &jar, json!({ "packages": ["lib"], "files": ["conf"] })).await);
    for package in ["lib/2.0.0", "conf/2.0.0"] {
        create_package(&cluster, package, "new").await;
    }
    let job = job_of(&cluster, "t").await;
    let page = page_with(&cluster, &job, r#"list="package-names" value="lib:1.0.0""#).await;
    assert!(page.contains(r#"name="files" value="conf:1.0.0""#) && !page.contains(GONE), "{page}");

    assert_ok(&cluster.call("alice", "DELETE /run-async/t").await);
    for package in ["lib/1.0.0", "conf/1.0.0"] {
        remove_package(&cluster, package).await;
    }
    let page = page_with(&cluster, &job, "The package lib:1.0.0 was removed").await;
    assert!(page.contains("The package conf:1.0.0 was removed"), "{page}");
    create_package(&cluster, "lib/1.0.0", "other").await;
    create_package(&cluster, "conf/1.0.0", "old").await;
    let page = page_with(&cluster, &job, "lib:1.0.0 was created again with other files").await;
    assert!(!page.contains("The package conf"), "{page}");

    assert_ok(&cluster.call("alice", &format!("DELETE /jars/{jar}")).await);
    page_with(&cluster, &job, "The JAR hello.jar is no longer stored").await;
    // The same file under a new id is the same code.
    let again = cluster.upload("alice").await;
    let page = page_with(&cluster, &job, &format!(r#"value="{again}" selected"#)).await;
    assert!(!page.contains("no longer stored"), "{page}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_scheduled_run_is_repeated_by_its_schedule_until_that_changes() {
    let cluster = SecuredCluster::start().await;
    create_package(&cluster, "lib/1.0.0", "old").await;
    let run = json!({
        "programArgsList": ["${date}"], "packages": ["lib"], "parallelism": TOO_MANY_SLOTS,
        "flinkConfiguration": { "engine": "process" },
    });
    let (schedule, jar) = (json!({ "cron": "@yearly", "run": run }), hello_jar());
    let job = run_schedule(&cluster, ("job.jar", &jar), &schedule).await;
    let page = page_with(&cluster, &job, "This due time has an active run").await;
    assert!(page.contains(TRIGGER) && !page.contains("submit-run"), "{page}");

    // The JAR has no id, so the form's script downloads it.
    let page = page_with(&cluster, &format!("{job}&copy=true"), "job.jar, as it ran").await;
    let url = page.split("&quot;").find(|part| part.starts_with("/icp/")).unwrap();
    assert_ok(&cluster.call("alice", &format!("GET {url}")).await);
    assert!(!page.contains(GONE) && !page.contains(TRIGGER), "{page}");

    // The same file now resolves to another version.
    assert_eq!(cluster.call("alice", &format!("PATCH /jobs/{job}?mode=cancel")).await.status, 202);
    create_package(&cluster, "lib/2.0.0", "new").await;
    send_with_file(&cluster, "PUT /schedules/nightly", ("job.jar", &jar), &schedule).await;
    let page = page_with(&cluster, &job, "in <code>run.classpath.lib</code>.").await;
    for part in
        [TRIGGER, r#"value="lib:1.0.0""#, ">2026-01-01</textarea>", "JOB_SCHEDULED_TIME=2026-01-01T00:00:00Z"]
    {
        assert!(page.contains(part), "{part}: {page}");
    }

    assert_ok(&cluster.call("alice", "DELETE /schedules/nightly").await);
    assert!(!page_with(&cluster, &job, "nightly was deleted").await.contains(TRIGGER));
    // Another user's schedule of that name is not offered.
    let other = json!({ "cron": "@yearly", "run": { "jarId": cluster.upload("bob").await } });
    assert_ok(&cluster.send_json("bob", "PUT /schedules/nightly", &other).await);
    let page = cluster.call("admin", &format!("GET /ui/submit?from={job}")).await;
    assert_response(&page, 200, "or has another owner");
    cluster.stop().await;
}

#[tokio::test]
async fn a_copy_of_a_scheduled_script_has_its_text_and_its_date() {
    let cluster = SecuredCluster::start().await;
    let schedule = json!({ "cron": "@yearly", "run": { "mode": "application" } });
    let job = run_schedule(&cluster, ("day.sql", b"SELECT '${date}';"), &schedule).await;
    page_with(&cluster, &job, "Repeat due time").await;
    let page = page_with(&cluster, &format!("{job}&copy=true"), "day.sql, as it ran").await;
    assert!(
        page.contains("SELECT '${date}';") && page.contains("metastore.script.date=2026-01-01"),
        "{page}"
    );
    cluster.stop().await;
}
