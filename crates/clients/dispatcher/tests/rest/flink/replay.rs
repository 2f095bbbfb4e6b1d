//! Replays every request recorded from real Flink clusters against a dispatcher, and compares the responses.

use std::collections::BTreeMap;
use std::io::{Cursor, Write};

use serde_json::Value;

use super::recordings::{Case, VERSIONS, cases};
use super::{compare, differences};
use crate::support::http::Part;
use crate::support::{Cluster, D1, Slots, TestResponse};

/// A part larger than this is sent with its recorded size. Smaller parts are replaced by a small JAR.
const LARGE: usize = 1 << 20;

/// Builds a JAR that has a manifest but no classes.
pub(crate) fn jar(main_class: Option<&str>) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let main = main_class.map(|class| format!("Main-Class: {class}\r\n")).unwrap_or_default();
    let manifest = format!("Manifest-Version: 1.0\r\n{main}\r\n");
    writer.start_file("META-INF/MANIFEST.MF", zip::write::SimpleFileOptions::default()).unwrap();
    writer.write_all(manifest.as_bytes()).unwrap();
    writer.finish().unwrap().into_inner()
}

/// Replays one version's recordings in order, and maps the recorded JAR and job ids to the dispatcher's.
struct Replay {
    cluster: Cluster,
    /// The dispatcher's JAR ids, by file name.
    jars: BTreeMap<String, String>,
    /// Pairs of a recorded job id and the dispatcher's job id.
    jobs: Vec<(String, String)>,
    failures: Vec<String>,
}

impl Replay {
    async fn start() -> Self {
        let cluster = Cluster::with_dispatchers(1).await;
        cluster.add_fake_node("n1", Slots(4)).await;
        let mut jars = BTreeMap::new();
        // The JARs that the recordings use. The fake node simulates each job by the name of its main class.
        for name in
            ["FinishJob", "ThrowJob", "NoJob", "TwoJobs", "FailTask", "ForeverJob", "nomain", "notajar"]
        {
            let bytes = match name {
                "nomain" => jar(None),
                "notajar" => b"this is no archive".to_vec(),
                class => jar(Some(class)),
            };
            let file = format!("{name}.jar");
            let id = cluster.upload_as(&file, &bytes).await;
            jars.insert(file, id);
        }
        Self { cluster, jars, jobs: Vec::new(), failures: Vec::new() }
    }

    /// Replaces the recorded job and JAR ids in `text` with the dispatcher's.
    fn with_our_ids(&self, text: &str) -> String {
        let mut ours = text.to_owned();
        for (theirs, our) in &self.jobs {
            ours = ours.replace(theirs, our);
        }
        let Some(at) = ours.find("/jars/") else { return ours };
        let rest = &ours[at + "/jars/".len()..];
        let segment = rest.split(['/', '?']).next().unwrap_or_default();
        // `<uuid>_NAME` is a JAR that was uploaded to Flink. An id of 32 digits without dashes is deliberately unknown.
        let name = segment.split_once('_').filter(|(uuid, _)| uuid.len() == 36).map(|(_, name)| name);
        match name.and_then(|name| self.jars.get(name)) {
            Some(id) => ours.replace(segment, id),
            None => ours,
        }
    }

    async fn send(&self, case: &Case) -> TestResponse {
        let path = self.with_our_ids(&case.path);
        if let Some(parts) = case.note.as_deref().and_then(|note| note.strip_prefix("multipart/form-data: "))
        {
            return self.send_multipart(case, &path, parts).await;
        }
        let body = match (&case.body, &case.note) {
            (Some(body), _) => self.with_our_ids(body).into_bytes(),
            // A body that was only described is a JAR.
            (None, Some(_)) => jar(Some("FinishJob")),
            (None, None) => Vec::new(),
        };
        let headers: Vec<_> = case.content_type.iter().map(|text| ("content-type", text.as_str())).collect();
        self.cluster.send(D1, &case.method, &path, &headers, body).await
    }

    /// Rebuilds a multipart request from the recording's description of its parts, and sends it. `notes` has an entry
    /// `field=F filename=N content-type=T bytes=SIZE` for each part, with `; ` between the entries.
    async fn send_multipart(&self, case: &Case, path: &str, notes: &str) -> TestResponse {
        // A value can contain spaces, so it ends only at the next attribute.
        let attribute = |part: &str, name: &str| {
            let at = part.find(&format!("{name}="))? + name.len() + 1;
            let end = ["field=", "filename=", "content-type=", "bytes="]
                .iter()
                .filter_map(|next| part[at..].find(&format!(" {next}")))
                .min()
                .unwrap_or(part.len() - at);
            Some(part[at..at + end].to_owned()).filter(|value| value != "None")
        };
        let bytes = jar(Some("FinishJob"));
        let sizes = notes.rsplit("bytes=").filter_map(|size| size.split(';').next()?.parse::<usize>().ok());
        let large = vec![0; sizes.max().filter(|size| *size > LARGE).unwrap_or_default()];
        let described: Vec<_> = notes
            .split("; ")
            .filter(|part| part.starts_with("field="))
            .map(|part| {
                (attribute(part, "field").unwrap(), attribute(part, "filename"), attribute(part, "bytes"))
            })
            .collect();
        let parts: Vec<Part<'_>> = described
            .iter()
            .map(|(field, file_name, size)| Part {
                field,
                file_name: file_name.as_deref(),
                bytes: match size.as_deref().and_then(|size| size.parse::<usize>().ok()) {
                    Some(0) => &[],
                    Some(size) if size == large.len() => &large,
                    _ => &bytes,
                },
            })
            .collect();
        assert_eq!(case.method, "POST");
        self.cluster.post_multipart(D1, path, &parts).await
    }

    /// Replays one case and records any difference. `twin` is the same case in the other Flink version.
    async fn replay(&mut self, case: &Case, twin: Option<&Case>) {
        self.prepare(case).await;
        let response = self.send(case).await;
        if let (Some(theirs), Some(ours)) = (case.response["jobid"].as_str(), response.json["jobid"].as_str())
        {
            self.jobs.push((theirs.to_owned(), ours.to_owned()));
        }
        self.settle(case, &response).await;
        if let Some(difference) = difference(case, twin, &response) {
            self.failures.push(format!("{}: {difference}", case.file));
        }
    }

    /// Starts the job that the case `yarn-cancel` needs. The request that started it is not among the recordings.
    async fn prepare(&self, case: &Case) {
        if case.name == "yarn-cancel" {
            let job = case.path.split('/').nth(2).unwrap();
            let path = format!("/jars/{}/run", self.jars["ForeverJob.jar"]);
            let started = self.cluster.post(D1, &path, &format!("{{\"jobId\": \"{job}\"}}")).await;
            assert_eq!(started.status, 200, "{}", started.text);
        }
    }

    /// Waits until the job reaches the state that the real job had reached before the next recorded request.
    async fn settle(&self, case: &Case, response: &TestResponse) {
        if (case.method.as_str(), response.status) == ("PATCH", 202) {
            let path = self.with_our_ids(&case.path);
            return self.until_job_state(path.split(['/', '?']).nth(2).unwrap(), "CANCELED").await;
        }
        let Some(job) = response.json["jobid"].as_str() else { return };
        let wanted = match case.path.split("/run").next().unwrap_or_default() {
            path if path.ends_with("ForeverJob.jar") => "RUNNING",
            path if path.ends_with("FailTask.jar") => "FAILED",
            _ => "FINISHED",
        };
        self.until_job_state(job, wanted).await;
    }

    async fn until_job_state(&self, job: &str, wanted: &str) {
        self.cluster
            .until_true(|| async {
                let status = self.cluster.get(D1, &format!("/jobs/{job}/status")).await;
                status.json["status"] == wanted
            })
            .await;
    }
}

/// Describes how the dispatcher's response differs from the recorded one, unless [`differences`] lists that difference.
fn difference(case: &Case, twin: Option<&Case>, response: &TestResponse) -> Option<String> {
    let wanted = differences::status_of(case).unwrap_or(case.status);
    if response.status != wanted {
        return Some(format!("status {} instead of {wanted}: {}", response.status, response.text));
    }
    if case.status != wanted {
        return format_defect(response).map(|what| format!("{what}: {}", response.text));
    }
    // Flink allows every origin; a dispatcher allows none by default.
    let content_type = case.headers.get("content-type").map(String::as_str);
    for (name, expected) in [("content-type", content_type), ("access-control-allow-origin", None)] {
        if response.header(name) != expected {
            return Some(format!("{name} {:?} instead of {expected:?}", response.header(name)));
        }
    }
    if differences::has_other_message(case) {
        return None;
    }
    let other = twin.map_or(&Value::Null, |twin| &twin.response);
    compare::difference(&response.json, &case.response, other, differences::ignored_fields(case))
}

/// Checks the format of a response that intentionally differs from Flink's. Returns the defect, if any.
fn format_defect(response: &TestResponse) -> Option<&'static str> {
    if response.header("content-type") != Some("application/json; charset=UTF-8") {
        return Some("no JSON");
    }
    let is_line = |error: &Value| error.as_str().is_some_and(|text| !text.is_empty() && !text.contains('\n'));
    match response.json["errors"].as_array() {
        None => (response.status >= 400).then_some("no errors"),
        Some(errors) if response.status < 400 || errors.is_empty() => {
            Some("an empty or unexpected list of errors")
        }
        Some(errors) => (!errors.iter().all(is_line)).then_some("an error of several lines"),
    }
}

async fn replay(version: &str) {
    let mut replay = Replay::start().await;
    let other = VERSIONS.iter().find(|other| **other != version).unwrap();
    let (cases, twins) = (cases(version), cases(other));
    assert_eq!(cases.len(), 179, "{version}");
    for case in &cases {
        let twin = twins.iter().find(|twin| twin.name == case.name);
        replay.replay(case, twin).await;
    }
    let failures = std::mem::take(&mut replay.failures);
    replay.cluster.stop().await;
    assert!(failures.is_empty(), "{version}: {} differences\n{}", failures.len(), failures.join("\n"));
}

#[tokio::test]
async fn responses_match_the_recordings_of_flink_1_20_5() {
    replay("1.20.5").await;
}

#[tokio::test]
async fn responses_match_the_recordings_of_flink_2_3_0() {
    replay("2.3.0").await;
}
