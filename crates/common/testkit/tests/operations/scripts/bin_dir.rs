//! Tests how the scripts find or build the binaries.

use std::process::{Command, Output};

use testkit::binaries;

use super::home::EXIT_USAGE;

/// Runs the function `bin_dir` of `deploy/lib.sh`, with a `cargo` that only prints its arguments. `prebuilt` is the
/// value of `METASTORE_BIN`.
fn bin_dir(profile: &str, prebuilt: &str) -> Output {
    let script = r#". "$0"; cargo() { echo "cargo $*"; }; bin_dir "$1""#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).arg(binaries::root().join("deploy/lib.sh")).arg(profile);
    bash.env("CARGO_TARGET_DIR", "/built").env("METASTORE_BIN", prebuilt).output().unwrap()
}

#[test]
fn a_checkout_builds_the_shipped_packages() {
    let [manifest, config] = ["Cargo.toml", ".cargo/config.toml"].map(|name| binaries::root().join(name));
    assert!(config.exists());
    // There are no examples: `--examples` resolves the features as `cargo test` does, so that both share one build.
    for (profile, flags) in [
        ("debug", "--bin metastored --bin metactl --examples"),
        ("release", "--release -p metastored -p metactl"),
    ] {
        let no_prebuilt_binaries = "";
        let output = bin_dir(profile, no_prebuilt_binaries);
        let build = format!(
            "cargo build --manifest-path {} --config {} --target-dir /built",
            manifest.display(),
            config.display()
        );
        let stderr = String::from_utf8_lossy(&output.stderr);
        let (notice, command) = stderr.split_once('\n').unwrap();
        assert!(notice.starts_with(&format!("The first {profile} build takes")), "{notice}");
        assert_eq!(command, format!("{build} {flags}\n"));
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("/built/{profile}\n"));
    }
}

#[test]
fn a_system_other_than_linux_is_rejected_before_the_build() {
    let mut demo = Command::new(binaries::root().join("deploy/demo.sh"));
    let output = demo.env("OSTYPE", "darwin24").env("METASTORE_BIN", "/nowhere").output().unwrap();
    assert_eq!(output.status.code(), Some(EXIT_USAGE));
    assert!(String::from_utf8_lossy(&output.stderr).contains("needs Linux, but this system is darwin24"));
}

#[test]
fn prebuilt_binaries_are_used_without_a_build() {
    let prebuilt = binaries::directory().to_str().unwrap();
    let output = bin_dir("release", prebuilt);
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{prebuilt}\n"));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");

    let output = bin_dir("debug", "/nowhere");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("METASTORE_BIN is /nowhere"));
}
