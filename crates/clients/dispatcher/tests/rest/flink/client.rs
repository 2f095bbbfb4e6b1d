//! Replays a recorded session of the PyPI client `flink-rest-client` against a dispatcher. The recording, in
//! crates/domain/flink-api/testdata/special, has each call's method, path, status, content type and body, with ids masked.

use super::recordings::testdata;
use super::replay::jar;
use crate::support::http::Part;
use crate::support::{Cluster, D1, Slots, TestResponse};

/// The calls whose status intentionally differs from Flink's: the route, the dispatcher's status, and the reason.
const STATUS_DIFFERENCES: &[(&str, u16, &str)] = &[
    (
        "POST /v1/jars/<uuid>_ForeverJob.jar/plan",
        501,
        "only a Flink cluster runs main() to build a job graph",
    ),
    ("POST /v1/jars/<uuid>_FinishJob.jar/run", 200, "the recorded main() failed on its arguments"),
    ("GET /v1/jobs/metrics", 501, "a process has no Flink metrics"),
    ("POST /v1/jobs/<id>/savepoints", 501, "only a Flink cluster makes savepoints"),
    ("GET /v1/jobs/<id>/savepoints/<id>", 501, "only a Flink cluster makes savepoints"),
    ("POST /v1/jobs/<id>/stop", 501, "a stop takes a savepoint"),
];

struct Call {
    name: String,
    method: String,
    path: String,
    status: u16,
    content_type: String,
    body: String,
}

impl Call {
    /// Returns the method and the path, without the query.
    fn route(&self) -> String {
        format!("{} {}", self.method, self.path.split('?').next().unwrap())
    }
}

fn calls() -> Vec<Call> {
    let text = std::fs::read(testdata("special/client-flink-rest-client.txt")).unwrap();
    let text = String::from_utf8_lossy(&text).into_owned();
    let mut name = String::new();
    let mut calls = Vec::new();
    for line in text.split('\n').filter(|line| !line.is_empty()) {
        // A line `--- frc:NAME` names the calls that follow it.
        if let Some(next) = line.strip_prefix("--- frc:") {
            name = next.to_owned();
            continue;
        }
        // The recording truncates a line with a long query, so the later columns may be missing.
        let mut columns = line.splitn(5, '\t').map(str::to_owned);
        let mut next = || columns.next().unwrap_or_default();
        let (method, path, status) = (next(), next(), next().parse().unwrap_or(200));
        calls.push(Call { name: name.clone(), method, path, status, content_type: next(), body: next() });
    }
    calls
}

/// The state of the replayed session: the JARs that the client has uploaded, and its latest job.
struct Client {
    cluster: Cluster,
    jars: Vec<String>,
    job: String,
}

impl Client {
    /// Replaces a path segment `<uuid>_NAME` with the id of this session's JAR of that name, if there is one.
    fn with_jar_id(&self, path: String) -> String {
        let Some(suffix) = path.split('/').find_map(|step| step.strip_prefix("<uuid>")) else { return path };
        match self.jars.iter().find(|id| !suffix.is_empty() && id.ends_with(suffix)) {
            Some(id) => path.replace(&format!("<uuid>{suffix}"), id),
            None => path,
        }
    }

    /// Sends a recorded call, with the masked ids replaced by this session's.
    async fn send(&mut self, call: &Call) -> TestResponse {
        let path = call.path.replace("<id>", &self.job);
        let path = self.with_jar_id(path);
        let response = if call.content_type.starts_with("multipart/") {
            let quoted = |name: &str| call.body.split(name).nth(1).unwrap().split('"').nth(1).unwrap();
            let (field, file) = (quoted(" name="), quoted(" filename="));
            let bytes = jar(Some(file.trim_end_matches(".jar")));
            self.cluster.post_multipart(D1, &path, &[Part::file(field, file, &bytes)]).await
        } else {
            let headers: &[_] = &[("content-type", call.content_type.as_str())];
            let headers = if call.content_type.is_empty() { &[] } else { headers };
            self.cluster.send(D1, &call.method, &path, headers, call.body.clone().into_bytes()).await
        };
        if let Some(file) = response.json["filename"].as_str() {
            self.jars.push(file.rsplit('/').next().unwrap().to_owned());
        }
        if let Some(job) = response.json["jobid"].as_str() {
            self.job = job.to_owned();
        }
        response
    }
}

#[tokio::test]
async fn each_recorded_client_call_gets_the_same_status_as_from_flink() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(8)).await;
    let mut client = Client { cluster, jars: Vec::new(), job: String::new() };
    let calls = calls();
    assert_eq!(calls.len(), 33);
    for call in &calls {
        let response = client.send(call).await;
        let wanted = STATUS_DIFFERENCES.iter().find(|(route, ..)| *route == call.route());
        let wanted = wanted.map_or(call.status, |(_, status, _)| *status);
        assert_eq!(response.status, wanted, "{}: {}: {}", call.name, call.route(), response.text);
    }
    // Every listed difference must still be a difference from a recorded call.
    for (route, status, why) in STATUS_DIFFERENCES {
        let call = calls.iter().find(|call| call.route() == *route).expect(route);
        assert!(call.status != *status && !why.is_empty(), "{route}: Flink returns {status} too");
    }
    client.cluster.stop().await;
}
