//! Runs etcd's `common` test suite against `metastored etcd` (a replica that takes etcd's flags), with the real etcdctl.
//!
//! The suite uses fixed ports and mostly waits, so its tests run in parallel, each in a network namespace of its own.

mod exclusions;
mod shard;
mod verdict;

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, ensure};

use self::shard::Shard;
use self::verdict::SuiteVerdict;
use super::{Conformance, Outcome, on_path, output_dir, scripts};
use crate::{shipped, tools};

const PACKAGE: &str = "go.etcd.io/etcd/tests/v3/common";
/// The time limit of a *shard*: the tests that one process of the suite runs. The slowest takes about two minutes.
const SHARD_TIMEOUT: &str = "15m";
/// Stands in for `etcd`. The suite clears most of the environment, so the script finds `metastored` next to itself.
const ETCD_SCRIPT: &str = "#!/bin/sh\nexec \"${0%/*}/metastored\" etcd \"$@\"\n";

/// Runs the tests whose name contains `--filter`.
pub(crate) fn run(args: &Conformance) -> anyhow::Result<Outcome> {
    if let Some(program) = ["go", "ip", "unshare"].into_iter().find(|program| !on_path(program)) {
        return Ok(Outcome::Skipped(format!("no {program}")));
    }
    let can_isolate = |as_root: &bool| tools::output(in_namespaces(*as_root).arg("true")).is_ok();
    let Some(as_root) = [true, false].into_iter().find(can_isolate) else {
        return Ok(Outcome::Skipped("no permission to create namespaces".into()));
    };
    let sources = match tools::output(&mut go(&["list", "-f", "{{.Dir}}"])) {
        Ok(directory) => PathBuf::from(directory.trim()),
        Err(error) => return Ok(Outcome::Skipped(format!("Go modules: {error:#}"))),
    };
    let etcd = match tools::etcd(tools::ETCD) {
        Ok(directory) => directory,
        Err(reason) => return Ok(Outcome::Skipped(reason)),
    };
    let suite = Suite::build(sources, &etcd, as_root)?;
    let filter = args.filter.as_deref().unwrap_or_default();
    let mut shards = shard::plan(&suite.list()?, &exclusions::all());
    shards.retain(|shard| shard.test.contains(filter));
    ensure!(!shards.is_empty(), "no test's name contains {filter:?}");

    let started = Instant::now();
    let SuiteVerdict { passed, skipped, excluded, problems } = suite.run_all(&shards, args.jobs.get());
    println!(
        "{passed} passed, {excluded} excluded, {skipped} skipped by the suite itself, {} failed, in {:.0} s",
        problems.len(),
        started.elapsed().as_secs_f64()
    );
    problems.iter().for_each(|problem| println!("  {problem}"));
    ensure!(problems.is_empty(), "repeat a test with `cargo xtask conformance common --filter NAME`");
    Ok(Outcome::Passed)
}

/// A Go command on the suite's package, with the dependencies of `raft-tests/conformance/go.mod`.
fn go(args: &[&str]) -> Command {
    let mut command = tools::program("go", args);
    command.current_dir(scripts()).args(["-tags", "e2e", PACKAGE]);
    command
}

/// Returns a command that runs its arguments in new Linux namespaces, with a private loopback interface.
///
/// The PID namespace kills the servers that a crashed test leaves behind. A user namespace is needed only without root.
fn in_namespaces(as_root: bool) -> Command {
    let mut command = tools::program("unshare", &["--net", "--pid", "--kill-child", "--mount-proc"]);
    command.args((!as_root).then_some("--map-root-user"));
    command.args(["sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
    command
}

/// The compiled suite and the programs that it starts.
struct Suite {
    /// The package's directory. The tests find their certificates relative to it.
    sources: PathBuf,
    program: PathBuf,
    binaries: PathBuf,
    logs: PathBuf,
    as_root: bool,
}

impl Suite {
    fn build(sources: PathBuf, etcd: &Path, as_root: bool) -> anyhow::Result<Self> {
        let out = output_dir().join("common");
        let (program, binaries, logs) = (out.join("common.test"), out.join("bin"), out.join("logs"));
        for directory in [&binaries, &logs] {
            if directory.exists() {
                fs::remove_dir_all(directory)?;
            }
            fs::create_dir_all(directory)?;
        }
        tools::run(&mut go(&["test", "-c", "-vet=off", "-o", &program.to_string_lossy()]))?;
        let metastored = shipped::prebuilt_or_release()?.join("metastored");
        ensure!(metastored.is_file(), "{} does not exist: check METASTORE_BIN", metastored.display());
        symlink(metastored, binaries.join("metastored"))?;
        for name in ["etcdctl", "etcdutl"] {
            symlink(etcd.join(name), binaries.join(name))?;
        }
        fs::write(binaries.join("etcd"), ETCD_SCRIPT)?;
        fs::set_permissions(binaries.join("etcd"), fs::Permissions::from_mode(0o755))?;
        Ok(Self { sources, program, binaries, logs, as_root })
    }

    fn list(&self) -> anyhow::Result<Vec<String>> {
        let listed = tools::output(Command::new(&self.program).args(["-test.list", "^Test"]))?;
        Ok(listed.lines().filter(|line| line.starts_with("Test")).map(str::to_owned).collect())
    }

    /// Runs `jobs` shards at a time, and prints a line for each.
    fn run_all(&self, shards: &[Shard], jobs: usize) -> SuiteVerdict {
        let next_shard = AtomicUsize::new(0);
        let worker = || {
            let claimed = std::iter::from_fn(|| shards.get(next_shard.fetch_add(1, Ordering::Relaxed)));
            claimed.map(|shard| self.run_and_report(shard)).sum::<SuiteVerdict>()
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs.min(shards.len())).map(|_| scope.spawn(worker)).collect();
            workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).sum()
        })
    }

    fn run_and_report(&self, shard: &Shard) -> SuiteVerdict {
        let started = Instant::now();
        let log = self.logs.join(shard.log_name());
        let mut verdict = self
            .run(shard, &log)
            .unwrap_or_else(|error| SuiteVerdict::problem(format!("{} did not run: {error:#}", shard.test)));
        println!("{:8} {:4.0} s  {}", verdict.label(), started.elapsed().as_secs_f64(), shard.test);
        verdict.problems.iter_mut().for_each(|problem| *problem += &format!("\n    {}", log.display()));
        verdict
    }

    fn run(&self, shard: &Shard, log: &Path) -> anyhow::Result<SuiteVerdict> {
        let data = tempfile::tempdir()?;
        let output = File::create(log).with_context(|| format!("creating {}", log.display()))?;
        let mut command = in_namespaces(self.as_root);
        command.arg(&self.program).arg("-bin-dir").arg(&self.binaries);
        command.args(["-test.v", "-test.timeout", SHARD_TIMEOUT]).args(shard.selection_flags());
        // The suite would forward ETCD_ and ETCDCTL_ variables to its processes, and E2E_TEST_MINIMAL would drop tests.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("TMPDIR", data.path()).current_dir(&self.sources);
        let status = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).status()?;
        Ok(verdict::evaluate(shard, &String::from_utf8_lossy(&fs::read(log)?), status.success()))
    }
}
