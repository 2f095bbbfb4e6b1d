//! Tests malicious JARs in `POST /jars/upload` and attached to a run. Errors must match Flink's, and only the JAR itself
//! may reach the disk.

use serde_json::{Value, json};

use super::archives::archives;
use super::rig::{
    ANY_TEXT, BOUNDARY, NO_RESPONSE, Reply, TestServer, Then, form, form_of_parts, part, request,
    with_headers,
};
use crate::support::D1;

const UPLOAD: &str = "/jars/upload";

impl TestServer {
    async fn upload(&self, form: &[u8]) -> Reply {
        self.send(&request("POST", UPLOAD, form), Then::Read).await
    }

    /// Checks that exactly one JAR is on disk, deletes it, and returns the entry that `GET /jars` had for it.
    async fn delete_only_jar(&self, case: &str) -> Value {
        let listed = self.cluster.get(D1, "/jars").await.json["files"][0].clone();
        let id = records::keys::encode_segment(listed["id"].as_str().unwrap());
        let packages = self.directory.path().join("work/icp");
        let trees: Vec<_> = std::fs::read_dir(packages).unwrap().flatten().collect();
        // A JAR is stored as version 1 of a package of its own, as `job.jar` whatever the name of the upload.
        let jars = trees.iter().filter(|tree| tree.path().join("1/job.jar").is_file()).count();
        assert_eq!(jars, 1, "{case}: {trees:?}");
        assert_eq!(self.cluster.delete(D1, &format!("/jars/{id}")).await.status, 200, "{case}");
        self.until_clean(case).await;
        listed
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_base_name_of_an_uploaded_jar_is_kept() {
    let server = TestServer::start().await;
    let outside = format!("{}.jar", server.outside_path());
    for (name, kept) in [
        ("../../../evil.jar", "evil.jar"),
        ("../../../../../../../../tmp/evil.jar", "evil.jar"),
        (&*outside, "outside.jar"),
        ("..\\..\\evil.jar", "evil.jar"),
        ("C:\\evil.jar", "evil.jar"),
        ("a/../../evil.jar", "evil.jar"),
        ("....//evil.jar", "evil.jar"),
        ("CON.jar", "CON.jar"),
        ("..%2f..%2fevil.jar", "..%2f..%2fevil.jar"),
        ("..jar", "..jar"),
        (".jar", ".jar"),
        ("<script>.jar", "<script>.jar"),
    ] {
        let reply = server.upload(&form(&[(name.as_bytes(), b"no jar")])).await;
        assert_eq!(reply.status, 200, "{name}: {}", reply.text);
        let listed = server.delete_only_jar(name).await;
        assert_eq!(listed["name"], json!(kept), "{name}");
        assert_eq!(listed["entry"], json!([]), "{name}");
        let id = listed["id"].as_str().unwrap();
        assert!(!id.contains('/') && id.ends_with(&format!("_{kept}")), "{id}");
    }
    // These names are rejected. A part whose file name cannot be parsed does not count as a file.
    for (name, text) in [
        (&b""[..], "Only Jar files are allowed."),
        (b".", "Only Jar files are allowed."),
        (b"..", "Only Jar files are allowed."),
        (b"/etc/passwd", "Only Jar files are allowed."),
        (b"evil.jar/", "Only Jar files are allowed."),
        (b"evil.jar/..", "Only Jar files are allowed."),
        (&[&b"n".repeat(300)[..], b".jar"].concat(), "Only Jar files are allowed."),
        (b"a\x01.jar", "Exactly 1 file must be sent, received 0."),
        (b"a\0.jar", "Exactly 1 file must be sent, received 0."),
        (b"a\n.jar", "Exactly 1 file must be sent, received 0."),
        (b"a\xff.jar", "Exactly 1 file must be sent, received 0."),
    ] {
        let case = String::from_utf8_lossy(name).into_owned();
        let reply = server.upload(&form(&[(name, b"evil")])).await;
        assert_eq!(reply.status, 400, "{case}: {}", reply.text);
        assert!(reply.text.contains(text), "{case}: {}", reply.text);
        server.until_clean(&case).await;
    }
    server.assert_serves().await;
    server.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_that_is_not_exactly_one_jar_is_rejected_as_in_flink() {
    let server = TestServer::start().await;
    let jar = form(&[(b"a.jar", b"content")]);
    let post = |body: &[u8]| request("POST", UPLOAD, body);
    let jar_with_headers = |headers: &str| with_headers("POST", UPLOAD, headers, &jar);
    let text = part(b"form-data; name=\"note\"", b"x");
    let large = [format!("--{BOUNDARY}\r\nx-a: ").as_bytes(), &b"x".repeat(100_000)].concat();
    let many: Vec<(&[u8], &[u8])> = vec![(b"a.jar", b""); 1000];
    for (case, bytes, then, why) in [
        (
            "two files",
            post(&form(&[(b"a.jar", b"x"), (b"b.jar", &[b'x'; 200_000])])),
            Then::Read,
            "received 2.",
        ),
        ("a thousand files", post(&form(&many)), Then::Read, "received 1000."),
        ("a text field", post(&form_of_parts(vec![text])), Then::Read, "Received unknown attribute note."),
        ("no part", post(&form_of_parts(vec![])), Then::Read, "received 0."),
        ("an empty body", post(b""), Then::Read, "received 0."),
        ("cut off", post(&jar[..jar.len() - 20]), Then::Read, "received 0."),
        ("an endless part header", post(&large), Then::Read, "received 0."),
        (
            "a length that is too large",
            jar_with_headers("content-length: 100000\r\n"),
            Then::HalfClose,
            "received 0.",
        ),
        ("a length that is too small", jar_with_headers("content-length: 80\r\n"), Then::Read, "received 0."),
        ("no last chunk", jar_with_headers("transfer-encoding: chunked\r\n"), Then::Read, ANY_TEXT),
        // Flink's error for a body that is not a form names its class `EmptyRequestBody`.
        (
            "no boundary",
            jar_with_headers("content-type: multipart/form-data\r\ncontent-length: 5\r\n"),
            Then::Read,
            "EmptyRequestBody",
        ),
        (
            "no form",
            jar_with_headers("content-type: a/b\r\ncontent-length: 5\r\n"),
            Then::Read,
            "EmptyRequestBody",
        ),
    ] {
        let Reply { status, text } = server.send(&bytes, then).await;
        let is_response_lost = status == NO_RESPONSE && then == Then::HalfClose;
        assert!(status == 400 || is_response_lost, "{case}: {status} {text}");
        assert!(is_response_lost || text.contains(why), "{case}: {text}");
        server.until_clean(case).await;
        // Repeat the case with a client that disconnects before the last byte.
        server.send(&bytes[..bytes.len() - 1], Then::Disconnect).await;
        server.until_clean(&format!("{case}, with a disconnect")).await;
    }
    server.assert_serves().await;
    server.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malicious_jar_is_stored_but_not_unpacked() {
    let server = TestServer::start().await;
    for (case, bytes) in archives() {
        let reply = server.upload(&form(&[(b"a.jar", &bytes)])).await;
        assert_eq!(reply.status, 200, "{case}: {}", reply.text);
        let listed = server.delete_only_jar(case).await;
        // `entry` lists the JAR's main classes. It has `Main` if the manifest is readable, and is otherwise empty.
        let entries = listed["entry"].as_array().unwrap();
        assert!(entries.iter().all(|entry| entry["name"] == "Main"), "{case}: {listed}");
        assert!(entries.len() <= 1, "{case}: {listed}");
    }
    server.assert_serves().await;
    server.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_run_form_is_rejected_and_leaves_nothing() {
    let server = TestServer::start().await;
    // Returns a file part: a form of one file without its closing boundary.
    let jar = || {
        form(&[(b"a.jar", b"x")])[..].strip_suffix(format!("--{BOUNDARY}--\r\n").as_bytes()).unwrap().to_vec()
    };
    let text =
        |name: &str, text: &str| part(format!("form-data; name=\"{name}\"").as_bytes(), text.as_bytes());
    let request_json = |text: &str| part(b"form-data; name=\"request\"", text.as_bytes());
    for (case, parts, why) in [
        ("a JAR and a jarId", vec![jar(), text("jarId", "x.jar")], "an attached JAR and a jarId"),
        (
            "a JAR and a jarId in JSON",
            vec![request_json(r#"{"jarId":"x"}"#), jar()],
            "an attached JAR and a jarId",
        ),
        ("two JARs", vec![jar(), jar()], "two files"),
        ("two requests", vec![request_json("{}"), request_json("{}"), jar()], "two parts named request"),
        ("65 parts", vec![text("a", "b"); 65], "more than 64 parts"),
        ("path traversal", vec![text("triggerId", "../x"), jar()], "\\\"..\\\""),
        ("invalid JSON", vec![request_json("{"), jar()], ANY_TEXT),
        ("deeply nested JSON", vec![request_json(&"[".repeat(100_000)), jar()], ANY_TEXT),
        ("no JAR", vec![text("triggerId", "T1")], "neither"),
    ] {
        let reply = server.send(&request("POST", "/run-async", &form_of_parts(parts)), Then::Read).await;
        assert_eq!(reply.status, 400, "{case}: {}", reply.text);
        assert!(reply.text.contains(why), "{case}: {}", reply.text);
        server.until_clean(case).await;
    }
    let large = form_of_parts(vec![text("programArgs", &"x".repeat(2 << 20)), jar()]);
    assert_eq!(server.send(&request("POST", "/run-async", &large), Then::Read).await.status, 413);
    server.until_clean("a text of 2 MiB").await;
    server.cluster.stop().await;
}
