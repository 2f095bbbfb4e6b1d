//! The generated configuration files and reference pages match the binaries.

#[test]
fn generated_files_are_up_to_date() {
    // The command runs cargo. Its output stays visible, and counts as progress for `.cargo/time-limit`.
    let mut check = std::process::Command::new(env!("CARGO_BIN_EXE_xtask"));
    let status = check.args(["conf", "--check"]).stderr(std::io::stdout()).status().unwrap();
    assert!(status.success(), "cargo xtask conf --check failed; its output is above");
}
