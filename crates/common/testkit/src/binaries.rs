//! Finds the project's binaries and the repository's root.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// There are no examples. Selecting them resolves the features as plain `cargo test` does, so there this compiles nothing.
/// It keeps a run of selected tests from using stale binaries.
const BUILD_FOR_TESTS: &[&str] = &["build", "--bin", "metastored", "--bin", "metactl", "--examples"];
/// Benchmarks and campaigns run the binaries with the features that ship.
const BUILD_SHIPPED: &[&str] = &["build", "--package", "metastored", "--package", "metactl"];

/// The repository's root.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(3)
        .expect("crates/common/testkit is three levels below the root")
        .into()
}

/// Returns the directory with `metastored` and `metactl`. Unless `METASTORE_BIN` names one, this builds them in the profile
/// of the calling program. A relative `METASTORE_BIN` starts at the repository's root.
pub fn directory() -> &'static Path {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| {
        if let Some(given) = std::env::var_os("METASTORE_BIN").filter(|given| !given.is_empty()) {
            let given = root().join(given);
            assert!(
                given.join("metastored").exists(),
                "METASTORE_BIN: {} has no metastored",
                given.display()
            );
            return given;
        }
        let exe = std::env::current_exe().expect("a test has an executable");
        let folder = profile_folder(&exe);
        let is_test = exe.parent() != Some(&folder);
        let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        build.current_dir(root()).args(if is_test { BUILD_FOR_TESTS } else { BUILD_SHIPPED });
        build.arg("--target-dir").arg(folder.parent().expect("a profile folder lies in the target folder"));
        if is_release(&folder) {
            build.arg("--release");
        }
        // Unlike `eprintln!`, this bypasses the harness, which hides the output of a test.
        let _ = writeln!(
            std::io::stderr(),
            "running cargo build for metastored and metactl; METASTORE_BIN skips this"
        );
        if is_test {
            // `.cargo/time-limit` counts a test's standard output as progress.
            build.stderr(std::io::stdout());
        }
        let status = build.status().expect("cargo can be started");
        assert!(status.success(), "building metastored and metactl failed");
        folder
    })
}

/// The profile's folder of an executable: programs lie in it, and tests in its `build/PACKAGE/HASH/out`.
fn profile_folder(exe: &Path) -> PathBuf {
    let folder = exe.parent().expect("an executable lies in a folder");
    let depth = if folder.ends_with("out") { 4 } else { 0 };
    folder.ancestors().nth(depth).expect("a test lies below the profile's folder").into()
}

/// True if the tests run in the release profile.
fn is_release(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name == "release")
}

/// Path of the binary `name`.
pub fn path(name: &str) -> PathBuf {
    directory().join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_and_programs_of_a_profile_use_its_binaries() {
        let of = |exe: &str| profile_folder(Path::new(exe));
        assert_eq!(of("/c/target/debug/build/records/1f/out/suite-1f"), Path::new("/c/target/debug"));
        assert_eq!(of("/c/target/release/run_costs"), Path::new("/c/target/release"));
        assert!(is_release(&of("/c/target/release/run_costs")) && !is_release(&of("/c/target/debug/x")));
    }
}
