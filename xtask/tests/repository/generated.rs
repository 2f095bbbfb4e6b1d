//! Checks that the committed configuration files and reference pages equal those that `cargo xtask conf` generates.

#[test]
fn generated_files_are_up_to_date() {
    // `.cargo/time-limit` kills a test that prints nothing for long, so the output of the command's build goes to stdout.
    let mut check = std::process::Command::new(env!("CARGO_BIN_EXE_xtask"));
    let status = check.args(["conf", "--check"]).stderr(std::io::stdout()).status().unwrap();
    assert!(status.success(), "cargo xtask conf --check failed; its output is above");
}
