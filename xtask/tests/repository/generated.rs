//! The generated configuration files and reference pages match the binaries.

#[test]
fn generated_files_are_up_to_date() {
    let output =
        std::process::Command::new(env!("CARGO_BIN_EXE_xtask")).args(["conf", "--check"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
