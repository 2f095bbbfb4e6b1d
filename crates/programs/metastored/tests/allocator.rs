//! Tests that jemalloc applies the binary's own settings, whatever the environment of the build.

use std::process::Command;

/// jemalloc ignores an option that it has retired, without a message.
#[test]
fn jemalloc_applies_every_setting_of_the_binary() {
    let mut metastored = Command::new(env!("CARGO_BIN_EXE_metastored"));
    // With `confirm_conf`, jemalloc prints each source of its settings to stderr, and each setting that it applies.
    let output = metastored.arg("--version").env("_RJEM_MALLOC_CONF", "confirm_conf:true").output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);

    let (_, rest) = report.split_once("global variable malloc_conf): \"").expect(&report);
    let (settings, _) = rest.split_once('"').expect(&report);
    assert!(settings.starts_with("narenas:4,"), "{report}");

    for setting in settings.split(',') {
        assert!(report.contains(&format!("Set conf value: {setting}\n")), "{setting} is ignored: {report}");
    }
}
