//! Tests that docs/reference/flink-compat.md lists every REST path of Flink, and that a dispatcher handles each path as
//! documented.

use std::collections::BTreeMap;

use super::recordings::endpoints;
use crate::support::fake_node::{RUNS_FOREVER, run_body};
use crate::support::{Cluster, D1, Slots, TestResponse};

/// A valid id that belongs to no job, vertex or trigger.
const UNKNOWN_ID: &str = "1b84c0c49187ce28dda32398092f14b3";

/// A method and a path, as Flink writes them.
type Endpoint = (String, String);

/// Parses the page's table. Maps each endpoint to `ours` (the dispatcher implements it), `501` or `404`.
fn documented() -> BTreeMap<Endpoint, String> {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/flink-compat.md");
    let page = std::fs::read_to_string(page).unwrap();
    let mut all = BTreeMap::new();
    let table = page.split("## Every path of Flink").nth(1).unwrap().split("\n## ").next().unwrap();
    for row in table.lines().filter(|line| line.starts_with("| `")) {
        let columns: Vec<&str> = row.split('|').map(str::trim).collect();
        let (endpoints, kind, why) = (columns[1], columns[2], columns[3]);
        assert!(kind == "ours" || !why.is_empty(), "{row}: the reason is missing");
        // The first column has one or more endpoints in backticks.
        for endpoint in endpoints.split('`').skip(1).step_by(2) {
            let (method, path) = endpoint.split_once(' ').unwrap();
            let before = all.insert((method.to_owned(), path.to_owned()), kind.to_owned());
            assert_eq!(before, None, "{endpoint} is listed twice");
        }
    }
    all
}

#[test]
fn the_page_has_every_path_of_flink_and_no_other() {
    let documented: Vec<Endpoint> = documented().into_keys().collect();
    assert_eq!(documented, endpoints());
}

/// Replaces each parameter of a path with a valid value.
fn filled(path: &str, job: &str, jar: &str) -> String {
    let steps = path.split('/').map(|step| match step {
        ":jobid" => job,
        ":jarid" => jar,
        ":taskmanagerid" => "n1",
        ":checkpointid" | ":subtaskindex" | ":attempt" => "0",
        ":*" => "index.html",
        parameter if parameter.starts_with(':') => UNKNOWN_ID,
        step => step,
    });
    steps.collect::<Vec<_>>().join("/")
}

/// Returns whether the response is Flink's 404 for an unknown route, as opposed to one for a missing object.
fn is_no_route(response: &TestResponse, path: &str) -> bool {
    let texts = [format!("Unable to load requested file {path}."), format!("Not found: {path}")];
    response.status == 404 && texts.iter().any(|text| response.error() == text)
}

/// A cluster without Flink that has one JAR and one running job.
struct Fixture {
    cluster: Cluster,
    job: String,
    jar: String,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::with_dispatchers(1).await;
        cluster.add_fake_node("n1", Slots(4)).await;
        let jar = cluster.upload().await;
        let run = cluster.post(D1, &format!("/jars/{jar}/run"), &run_body(RUNS_FOREVER)).await;
        assert_eq!(run.status, 200, "{}", run.text);
        let job = run.json["jobid"].as_str().unwrap().to_owned();
        Self { cluster, job, jar }
    }

    async fn send(&self, method: &str, path: &str) -> TestResponse {
        self.cluster.send(D1, method, path, &[], Vec::new()).await
    }
}

#[tokio::test]
async fn each_path_behaves_as_documented() {
    let fixture = Fixture::start().await;
    let mut all: Vec<_> = documented().into_iter().collect();
    // Send the DELETE requests last, because they remove objects that other requests need.
    all.sort_by_key(|((method, _), _)| method == "DELETE");
    for ((method, path), kind) in all {
        for prefix in ["", "/v1"] {
            let path = format!("{prefix}{}", filled(&path, &fixture.job, &fixture.jar));
            let response = fixture.send(&method, &path).await;
            let at = format!("{method} {path}: {} {}", response.status, response.text);
            match kind.as_str() {
                "ours" => assert!(response.status != 501 && !is_no_route(&response, &path), "{at}"),
                "404" => assert!(is_no_route(&response, &path), "{at}"),
                "501" => {
                    assert_eq!(response.status, 501, "{at}");
                    assert_eq!(response.json["errors"].as_array().unwrap().len(), 1, "{at}");
                    let (start, end) = response.error().split_once(" needs a Flink cluster: ").expect(&at);
                    assert_eq!(start, format!("{method} {path}"));
                    assert!(end.starts_with("this dispatcher has none; set engine.flink.rest"), "{at}");
                    assert_eq!(response.header("access-control-allow-origin"), None, "{at}");
                }
                other => panic!("{at}: unknown kind {other}"),
            }
        }
    }
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_malformed_id_is_400_and_an_unknown_id_is_404() {
    let fixture = Fixture::start().await;
    let of_jobs = documented().into_iter().filter(|((_, path), _)| path.starts_with("/jobs/:jobid"));
    let mut seen = 0;
    for ((method, path), kind) in of_jobs {
        let response = fixture.send(&method, &filled(&path, "nothex", &fixture.jar)).await;
        assert_eq!(response.status, 400, "{method} {path}: {}", response.text);
        assert!(response.error().contains("parameter (jobid) from value \"nothex\""), "{}", response.text);
        // `yarn-stop` is rejected before the job is looked up.
        if kind == "ours" && !path.ends_with("/yarn-stop") {
            let response = fixture.send(&method, &filled(&path, UNKNOWN_ID, &fixture.jar)).await;
            assert_eq!(response.status, 404, "{method} {path}: {}", response.text);
            let texts = [format!("Job {UNKNOWN_ID} not found"), "Job could not be found.".to_owned()];
            assert!(texts.iter().any(|text| response.error().ends_with(text)), "{}", response.text);
            seen += 1;
        }
    }
    assert!(seen > 20, "only {seen} routes were checked");
    for path in ["savepoints/x", "checkpoints/x", "rescaling/x"] {
        let response = fixture.send("GET", &format!("/jobs/{}/{path}", fixture.job)).await;
        assert_eq!(response.status, 400, "{path}: {}", response.text);
        assert!(response.error().contains("parameter (triggerid) from value \"x\""), "{}", response.text);
    }
    let response = fixture.send("GET", &format!("/jobs/{}/vertices/x/watermarks", fixture.job)).await;
    assert!(response.status == 400 && response.error().contains("(vertexid)"), "{}", response.text);
    fixture.cluster.stop().await;
}

/// A method that Flink does not support on a path gets the 404 of an unknown route, even if the path has other methods.
#[tokio::test]
async fn an_unsupported_method_is_an_unknown_route() {
    let fixture = Fixture::start().await;
    let known = endpoints();
    let mut seen = 0;
    // `/:*` is Flink's catch-all route for the files of its web UI.
    for (_, path) in known.iter().filter(|(_, path)| path != "/:*") {
        for method in ["PUT", "PATCH", "DELETE", "POST"] {
            if known.contains(&(method.to_owned(), path.clone())) {
                continue;
            }
            let path = filled(path, &fixture.job, &fixture.jar);
            let response = fixture.send(method, &path).await;
            assert!(is_no_route(&response, &path), "{method} {path}: {}", response.text);
            seen += 1;
        }
    }
    assert!(seen > 200, "only {seen} routes were checked");
    fixture.cluster.stop().await;
}
