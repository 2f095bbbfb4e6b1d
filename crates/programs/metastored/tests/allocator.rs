//! Tests that the allocator's settings do not depend on the environment of the build.

use std::process::Command;

#[test]
fn jemalloc_reads_its_settings_from_a_symbol_of_the_binary() {
    let mut metastored = Command::new(env!("CARGO_BIN_EXE_metastored"));
    // With `confirm_conf`, jemalloc prints each source of its settings to stderr. `narenas:4` is the binary's own
    // setting.
    let output = metastored.arg("--version").env("_RJEM_MALLOC_CONF", "confirm_conf:true").output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(report.contains("global variable malloc_conf): \"narenas:4,"), "{report}");
    assert!(!report.contains("Invalid conf"), "{report}");
}
