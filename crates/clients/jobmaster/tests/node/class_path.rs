//! Tests the class path of a job that uses several packages or nested JARs. Each package is kept while the job runs.

use std::io::{Cursor, Write};

use records::Scope;
use records::history::{self, EventKind};
use records::keys::PackageKey;
use records::record::{JobState, PackageRef, PackageState};

use crate::common::{Cluster, NO_QUERY, deploy, fake_main, package_id, spec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_packages_are_on_the_class_path_and_a_removal_of_one_waits_for_the_job() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let (lib, other) = (deploy(&cluster, &a, "lib").await, deploy(&cluster, &a, "other").await);
    let job_spec = |class: &str| {
        let mut spec_with_libraries = spec(&program, class, &[]);
        spec_with_libraries.class_path = vec![lib.clone(), other.clone()];
        spec_with_libraries
    };
    let job = cluster.admit(job_spec(fake_main::SUCCEEDS)).await;
    let (state, exit, _) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished, "{exit:?}");
    let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    // The fake `java` prints its class path.
    let class_path = output.lines().find_map(|line| line.strip_prefix("class_path=")).unwrap();
    let entries: Vec<&str> = class_path.split(':').collect();
    let path_of = |name: &str, file: &str| a.work_dir.join("icp").join(name).join("1.0.0").join(file);
    let expected: Vec<String> = [("lib", "app.jar"), ("lib", "lib/dep.jar"), ("other", "app.jar")]
        .map(|(name, file)| path_of(name, file).display().to_string())
        .to_vec();
    for entry in &expected {
        assert!(entries.contains(&entry.as_str()), "{entry} is missing in {class_path}");
    }
    let index_of = |entry: &String| entries.iter().position(|other_entry| other_entry == entry);
    // The job's own JAR comes first, and the packages follow in the order of the spec.
    let (last_of_lib, first_of_other) = (&expected[1], &expected[2]);
    assert!(
        entries[0].ends_with("app/1.0.0/app.jar") && index_of(last_of_lib) < index_of(first_of_other),
        "{class_path}"
    );

    // Remove the package `other` while a second job has it on its class path.
    let job = cluster.admit(job_spec(fake_main::RUNS_UNTIL_SIGTERM)).await;
    cluster.until_running(&job).await;
    cluster.remove(&other.id).await;
    let key = PackageKey::new(&other.id);
    let state = |view: &records::View| view.get(&key).unwrap().map(|package| package.state);
    let view = cluster.view(Scope::package(&other.id)).await;
    assert_eq!(state(&view), Some(PackageState::Removing));
    // Create and remove another package. That proves that the node has processed the removals so far, and has kept the
    // package that the job uses.
    let extra = deploy(&cluster, &a, "extra").await;
    cluster.remove(&extra.id).await;
    cluster.until_absent(&extra.id).await;
    assert!(a.has(&other.id, "app.jar"));
    assert_eq!(cluster.job(&job).await.state, JobState::Running);
    cluster.cancel(&job).await;
    cluster.until_ended(&job).await;
    cluster.until_absent(&other.id).await;
    assert!(!a.has(&other.id, "app.jar") && a.has(&lib.id, "app.jar"));
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nested_jars_are_on_the_class_path_until_the_attempt_ends() {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    writer.start_file("lib/dep.jar", zip::write::SimpleFileOptions::default()).unwrap();
    writer.write_all(b"dep").unwrap();
    let jar = writer.finish().unwrap().into_inner();
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let (_, body) = a.put(&package_id("app"), NO_QUERY, &[("app.jar", &jar)]).await;
    let program = PackageRef::new(package_id("app"), body["op"].as_str().unwrap().to_owned());
    let stop = cluster.dir.path().join("stop");
    let job =
        cluster.admit(spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[stop.to_str().unwrap()])).await;
    cluster.until_running(&job).await;
    // The node extracts each nested JAR into the attempt's directory, with its index as a prefix.
    let extracted = a.work_dir.join(format!("jobs/{job}/1/launch/0-dep.jar"));
    assert_eq!(std::fs::read(&extracted).unwrap(), b"dep");
    std::fs::write(stop, "").unwrap();
    assert_eq!(cluster.until_final_state(&job).await, JobState::Finished);
    let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    assert!(output.contains(&format!("app.jar:{}:", extracted.display())), "{output}");
    assert!(!extracted.parent().unwrap().exists());
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeline_of_a_finished_job_names_a_missing_entry_of_its_manifest() {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default();
    writer.start_file(format!("{}.class", fake_main::SUCCEEDS), options).unwrap();
    writer.start_file("META-INF/MANIFEST.MF", options).unwrap();
    writer.write_all(b"Class-Path: conf/\n").unwrap();
    let jar = writer.finish().unwrap().into_inner();
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let (_, body) = a.put(&package_id("app"), NO_QUERY, &[("app.jar", &jar)]).await;
    let program = PackageRef::new(package_id("app"), body["op"].as_str().unwrap().to_owned());
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    assert_eq!(cluster.until_final_state(&job).await, JobState::Finished);
    let events = history::timeline(&cluster.view(history::scope(&job)).await, &job).unwrap().unwrap().events;
    let warning = events.iter().find(|event| event.kind == EventKind::Warning).unwrap();
    assert!(warning.text.contains("Class-Path: conf/;"), "{events:?}");
    a.stop().await;
}
