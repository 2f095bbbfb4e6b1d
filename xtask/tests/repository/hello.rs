//! Tests that the committed example JAR matches its source. Needs JDK 25 or newer.

use std::{path::Path, process::Command};

fn jdk_version() -> Option<u32> {
    let output = Command::new("javac").arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.split_whitespace().nth(1)?.split('.').next()?.parse().ok()
}

/// Returns the uncompressed entries, because the compression differs between JDKs.
fn contents(jar: &Path) -> Vec<(String, Vec<u8>)> {
    let mut archive = zip::ZipArchive::new(std::fs::File::open(jar).unwrap()).unwrap();
    let mut entries = Vec::new();
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).unwrap();
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut entry, &mut bytes).unwrap();
        // The manifest names the JDK that wrote it.
        let name = entry.name().unwrap().into_owned();
        if !name.starts_with("META-INF/") {
            entries.push((name, bytes));
        }
    }
    entries
}

#[test]
fn the_committed_hello_jar_matches_a_build_of_its_source() {
    let Some(25..) = jdk_version() else {
        return testkit::skip(testkit::Missing::Program("javac 25 or newer"));
    };
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("examples");
    let dir = tempfile::tempdir().unwrap();
    let jar = dir.path().join("hello.jar");
    let status = Command::new(examples.join("build.sh")).arg(&jar).status().unwrap();
    assert!(status.success());
    let built = contents(&jar);
    assert_eq!(built.len(), 1, "the JAR has one class");
    assert!(built == contents(&examples.join("hello.jar")), "run examples/build.sh and commit hello.jar");
}
