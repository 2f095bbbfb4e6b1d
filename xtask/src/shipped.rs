//! The binaries that are shipped. They are built twice: first so that they count what runs, and after some seconds of every
//! kind of load again, laid out for that (decision 0020).

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    servers::Servers,
    tools::{cargo, output, program, run, target},
};

/// The profile of what is shipped; also the name of its folder.
const PROFILE: &str = "dist";
/// Takes one flag as it is. `RUSTFLAGS` would cut it where the path of a clone has a space.
const COMPILER_FLAG: &str = "CARGO_ENCODED_RUSTFLAGS";
/// What a replica learns: clusters of so many, each work with so many clients.
const MEMBERS: [usize; 2] = [1, 3];
const WORKS: [(&str, &str); 9] = [
    ("put", "1"),
    ("put", "64"),
    ("put", "256"),
    ("txn", "64"),
    ("get", "64"),
    ("serializable-get", "64"),
    ("range", "4"),
    ("lease", "64"),
    ("watch", "256"),
];

/// Builds binaries; the folder they are in.
pub fn build(binaries: &[&str]) -> anyhow::Result<PathBuf> {
    let mut build = build_of(PROFILE, binaries);
    match merger()? {
        Some(merger) => {
            let counts = train(&merger, &target().join("trained"))?;
            build.env(COMPILER_FLAG, format!("-Cprofile-use={}", counts.display()));
        }
        None => eprintln!("not trained: for faster binaries, `rustup component add llvm-tools` first"),
    }
    run(&mut build)?;
    Ok(target().join(PROFILE))
}

/// Builds them as `cargo build --release` does, once and not trained.
pub fn build_untrained(binaries: &[&str]) -> anyhow::Result<PathBuf> {
    run(&mut build_of("release", binaries))?;
    Ok(target().join("release"))
}

fn build_of(profile: &str, binaries: &[&str]) -> Command {
    let mut build = cargo(&["build", "--quiet", "--profile", profile]);
    build.args(binaries.iter().flat_map(|name| ["--bin", name]));
    build
}

/// The compiler's own program that reads what its binaries counted.
fn merger() -> anyhow::Result<Option<PathBuf>> {
    let libraries = output(&mut program("rustc", &["--print", "target-libdir"]))?;
    let program = Path::new(libraries.trim()).with_file_name("bin").join("llvm-profdata");
    Ok(program.exists().then_some(program))
}

/// Lets replicas count what they do; the file with the counts.
fn train(merger: &Path, dir: &Path) -> anyhow::Result<PathBuf> {
    let (raw, counts) = (dir.join("raw"), dir.join("counts"));
    // Named, the platform keeps what only runs while it is built from counting.
    let platform = output(&mut program("rustc", &["--print", "host-tuple"]))?;
    // What is counted does not depend on the profile, and this one is built sooner.
    let mut build = cargo(&["build", "--quiet", "--release", "--bin", "metastored", "--bin", "load"]);
    build.args(["--target", platform.trim(), "--target-dir"]).arg(dir);
    run(build.env(COMPILER_FLAG, format!("-Cprofile-generate={}", raw.display())))?;
    let built = dir.join(platform.trim()).join("release");
    let written = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    if written(&counts) > written(&built.join("metastored")) {
        return Ok(counts);
    }
    if raw.exists() {
        fs::remove_dir_all(&raw)?;
    }
    let of_replicas = raw.join("replicas");
    for members in MEMBERS {
        work(members, &built, &of_replicas, &dir.join("data"))?;
    }
    fs::remove_dir_all(dir.join("data"))?;
    run(program(&merger.to_string_lossy(), &["merge", "-o"]).arg(&counts).arg(of_replicas))?;
    Ok(counts)
}

/// A cluster does every work; what each replica counted is in `counted` then.
fn work(members: usize, built: &Path, counted: &Path, data: &Path) -> anyhow::Result<()> {
    let replica = || {
        let mut command = Command::new(built.join("metastored"));
        command.args(["etcd", "--log-level", "warn"]).env("LLVM_PROFILE_FILE", counted.join("%p"));
        command
    };
    let servers = Servers::start(members, replica, data)?;
    for (work, clients) in WORKS {
        let mut load = Command::new(built.join("load"));
        load.args([work, "--seconds", "2", "--clients", clients]);
        output(load.args(["--endpoints", &servers.addresses.join(",")]))?;
    }
    servers.stop()
}
