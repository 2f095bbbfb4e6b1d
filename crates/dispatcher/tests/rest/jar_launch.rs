//! Tests that a job requires the `jar-launch` capability if only an upgraded node can launch its JAR correctly. A node
//! with that capability applies the manifest's launch attributes, and puts nested JARs on the class path.

use std::io::{Cursor, Write};

use serde_json::{Value, json};

use crate::support::http::Part;
use crate::support::{Cluster, D1, Slots};

/// Builds a JAR with this manifest and one empty file.
fn jar(manifest: &str, entry: &str) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default();
    writer.start_file(entry, options).unwrap();
    writer.start_file("META-INF/MANIFEST.MF", options).unwrap();
    writer.write_all(manifest.as_bytes()).unwrap();
    writer.finish().unwrap().into_inner()
}

#[tokio::test]
async fn only_jars_that_need_launch_support_require_jar_launch() {
    let cluster = Cluster::with_dispatchers(1).await;
    cluster.add_fake_node("n1", Slots(16)).await;
    let required = json!(["jar-launch"]);
    // A plain JAR requires nothing. The others have a nested JAR, `Add-Opens`, and a class that looks like a JVM option.
    let cases = [
        (jar("Main-Class: Finish\n", "a.txt"), &Value::Null),
        (jar("Main-Class: Finish\n", "lib/a.jar"), &required),
        (jar("Main-Class: Finish\nAdd-Opens: java.base/java.lang\n", "a.txt"), &required),
        (jar("Main-Class: -version\n", "a.txt"), &required),
    ];
    for (number, (bytes, expected)) in cases.iter().enumerate() {
        // Each JAR is submitted twice, by JAR id and as an attachment. These are the ids of the two jobs.
        let (uploaded_job, attached_job) = (format!("a{number:031}"), format!("b{number:031}"));
        let body = json!({ "jobId": uploaded_job, "jarId": cluster.upload_as("a.jar", bytes).await });
        assert_eq!(cluster.post(D1, "/run-async", &body.to_string()).await.status, 200);
        let parts = [Part::text("jobId", &attached_job), Part::file("jarfile", "a.jar", bytes)];
        assert_eq!(cluster.post_multipart(D1, "/run-async", &parts).await.status, 200);
        for job in [&uploaded_job, &attached_job] {
            let record: Value = serde_json::from_str(&cluster.record(&format!("/job/{job}"))).unwrap();
            assert_eq!(&record["requires"], *expected, "job {job}");
        }
    }
    cluster.stop().await;
}
