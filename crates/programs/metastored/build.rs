//! Gives `metastored` and `metactl` the variable `METASTORE_VERSION`: the version, and the commit if it is known.

use std::env;
use std::process::Command;

/// Names the commit where the source has no repository, as in a container's build.
const COMMIT: &str = "METASTORE_COMMIT";

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT}");
    println!("cargo::rerun-if-changed=src");
    // Only a release build follows the repository, because every commit would cost a developer a rebuild.
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        for file in ["HEAD", "logs/HEAD"].iter().filter_map(|name| git(&["rev-parse", "--git-path", name])) {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    // An unpacked source archive may be inside another project's repository.
    let own = || git(&["ls-files", "--error-unmatch", "Cargo.toml"]).and(git(&["rev-parse", "HEAD"]));
    let commit = env::var(COMMIT).ok().filter(|commit| !commit.is_empty()).or_else(own);
    let suffix = commit.map(|commit| format!("+{commit:.8}")).unwrap_or_default();
    println!("cargo::rustc-env=METASTORE_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
}
