//! Tests that the allocator's settings do not depend on the environment of the build.

use crate::support::metastored;

#[test]
fn jemalloc_reads_its_settings_from_a_symbol_of_the_binary() {
    let output = metastored(&["--version"]).env("_RJEM_MALLOC_CONF", "confirm_conf:true").output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(report.contains("global variable malloc_conf): \"narenas:4,"), "{report}");
    assert!(!report.contains("Invalid conf"), "{report}");
}
