//! Checks that no test-only feature reaches a shipped binary, and that `cargo test` covers every test.

use std::path::Path;
use std::process::Command;

use cargo_metadata::MetadataCommand;

/// `(crate, feature)`: the Cargo features that only tests may turn on. `positive-controls` compiles in the injected bugs.
const TEST_ONLY: [(&str, &str); 4] = [
    ("tokio", "test-util"),
    ("kv-client", "testing"),
    ("records", "testing"),
    ("kv-types", "positive-controls"),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns the test-only features that are on for cargo's `selection` flags, following dependencies of the kinds `edges`.
fn test_only_features(selection: &[&str], edges: &str) -> Vec<&'static str> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(root()).args(["tree", "--locked", "--prefix", "none", "--format", "{p} ,{f},"]);
    // Show cargo's progress messages, because `.cargo/time-limit` kills a test that prints nothing for too long.
    tree.stderr(std::io::stdout());
    let output = tree.args(["--edges", edges]).args(selection).output().unwrap();
    assert!(output.status.success(), "{tree:?} ended with {}", output.status);
    let tree = String::from_utf8(output.stdout).unwrap();
    // Each line is `CRATE VERSION ,FEATURE,FEATURE,`.
    let is_on = |(name, feature): &(&str, &str)| {
        tree.lines()
            .any(|line| line.starts_with(&format!("{name} ")) && line.contains(&format!(",{feature},")))
    };
    TEST_ONLY.into_iter().filter(is_on).map(|(_, feature)| feature).collect()
}

#[test]
fn no_test_only_feature_reaches_a_shipped_binary() {
    for selection in [&["-p", "metastored", "-p", "metactl"][..], &[], &["--workspace"]] {
        assert_eq!(test_only_features(selection, "normal"), [""; 0], "in cargo build {selection:?}");
    }
}

#[test]
fn test_only_features_are_detected_where_they_are_on() {
    let found = test_only_features(&["--all-features"], "normal,dev");
    assert_eq!(found, TEST_ONLY.map(|(_, feature)| feature));
}

#[test]
fn packages_outside_the_default_members_have_no_tests() {
    let metadata = MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .verbose(true)
        .exec()
        .unwrap();
    let defaults = &metadata.workspace_default_members;
    let non_default: Vec<_> =
        metadata.packages.iter().filter(|package| !defaults.contains(&package.id)).collect();
    assert!(non_default.iter().any(|package| package.name.as_str() == "bench"), "bench is built by default");
    for package in non_default {
        let mut grep = Command::new("grep");
        grep.args(["-rlE", r"#\[(tokio::)?test", "--include=*.rs"])
            .arg(package.manifest_path.parent().unwrap());
        let files = String::from_utf8(grep.output().unwrap().stdout).unwrap();
        assert!(files.is_empty(), "cargo test does not run the tests in:\n{files}");
    }
}
