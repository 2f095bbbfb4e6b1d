//! Implements `cargo xtask conformance`, which tests Metastore with etcd's clients and test suites, with older releases and with
//! real Flink clusters. Each suite is called a part. A part that needs Go, Python, Node, a JDK or the network is skipped without it.
//! `cargo xtask check` does not run it.

mod arm64;
mod cgroup;
mod clients;
mod common;
mod console;
mod deployment;
mod differential;
mod earlier;
mod faults;
mod fencing;
pub mod flink;
mod gateway;
mod golden;
mod mixed;
mod monitoring;
mod openapi;
mod operations;
mod robustness;
mod round_trip;
mod slow_syncs;
mod sso;
mod submissions;

use std::{
    num::NonZeroUsize,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use clap::{Args, ValueEnum};

use crate::tools::{self, on_path};

/// The exit code if every part was skipped.
const EXIT_SKIPPED: u8 = 3;

/// Runs one part or all of them.
#[derive(Debug, Args)]
pub struct Conformance {
    /// The part to run; all by default.
    part: Option<Part>,
    /// The random seed (differential), or that of the first round (flink-recovery).
    #[arg(long)]
    seed: Option<u64>,
    /// How many calls are made (differential).
    #[arg(long, default_value_t = 100_000)]
    operations: u64,
    /// Only the tests whose top-level name, or whose name as an exclusion, contains this text (common); only the
    /// scenarios whose name matches this regular expression (faults); only the matching jobs (flink-third-party).
    #[arg(long)]
    filter: Option<String>,
    /// How many tests (common) or clusters (faults) run at a time.
    #[arg(long, default_value = "6")]
    jobs: NonZeroUsize,
    /// MiB of live values in the largest case (round-trip).
    #[arg(long, default_value_t = 16)]
    mib: u64,
    /// Only this fault (robustness).
    #[arg(long)]
    fault: Option<robustness::Fault>,
    /// Kinds of traffic, with commas, or `all` (robustness).
    #[arg(long, default_value = "all")]
    profile: String,
    /// Seconds of a round (robustness).
    #[arg(long, default_value_t = 30)]
    seconds: u32,
    /// Rounds of each profile and fault (robustness).
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    /// Only the tour, on the newest version (flink, flink-applications); only one failover (flink-ha); only the default
    /// installation (chart); only two installations, without an older release (operations); only one fixed round, on the
    /// newest version (flink-recovery); only the newest version (flink-contract); only a dry run (flink-manual); only
    /// files and a rejected upgrade (flink-moving); only one minute (slow-syncs); no upgrade (submissions).
    #[arg(long)]
    short: bool,
    /// Only the Kafka pipelines, on the newest version (flink-recovery).
    #[arg(long, conflicts_with = "short")]
    pipeline: bool,
    /// Only the prunes of the state directory under kills, on the newest version (flink-recovery).
    #[arg(long, conflicts_with_all = ["short", "pipeline"])]
    prunes: bool,
    /// Only this release of Flink, such as 2.1.0 (flink-versions, flink-contract).
    #[arg(long, value_name = "VERSION")]
    flink: Option<String>,
    /// MiB of RocksDB state in the large round (flink-recovery).
    #[arg(long, default_value_t = 2048)]
    state_mib: u32,
    #[command(flatten)]
    earlier: earlier::EarlierFlags,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    /// The Helm chart's pods, in network namespaces.
    Chart,
    /// The Helm chart's manifests, against a real kube-apiserver.
    ApiServer,
    /// The Dockerfile, and the compose file's services on its result.
    Image,
    /// `cargo install --git`, and a job with the installed binaries.
    Install,
    /// The archive of `cargo xtask dist`, and its demo.
    Archive,
    /// The same random calls to a real etcd and to a replica of ours.
    Differential,
    /// Edge cases, against the recorded responses of etcd 3.7.3.
    Golden,
    /// The same requests to the JSON gateways of etcd and of a replica.
    Gateway,
    /// One scenario with the etcd clients of six languages.
    Clients,
    /// etcd's `common` test suite, against `metastored etcd`.
    Common,
    /// etcd's own traffic and validators under faults.
    Robustness,
    /// The same faults in etcd and in our replicas, as clients and monitoring see them. Needs root.
    Faults,
    /// A real etcd's data moves here and back through snapshots.
    RoundTrip,
    /// Replicas of an older version are replaced one by one while a client writes.
    Mixed,
    /// `metactl cluster` installs, replaces, grows and upgrades clusters, on hosts with systemd and sshd. Needs root.
    Operations,
    /// A secured cluster of the latest release is upgraded on such hosts, while it runs Flink deployments. Needs root.
    Upgrade,
    /// A cluster behind a firewall loses all hosts, two of three, and three of five, and its deployment comes back. Needs root.
    Disasters,
    /// A job never runs twice on hosts with frozen and full disks, stopped guards, copied directories and changed configs. Needs root.
    Fencing,
    /// Ten minutes of syncs of 500 ms and a killed leader restart no job and lose no run, on five secured replicas.
    SlowSyncs,
    /// Runs with JARs and files survive a lost zone, two lost hosts, restarts behind HAProxy and nginx, and an upgrade. Needs root.
    Submissions,
    /// The alert rules and the dashboard, with promtool and a Prometheus that scrapes real clusters.
    Monitoring,
    /// etcd's own alert rules and dashboards, with a Prometheus that scrapes three members.
    Mixin,
    /// Jobs on a real Flink, while Metastore's processes and JobManagers are killed.
    Flink,
    /// Flink's contract tests of the high availability plugin, and real Flink clusters that use it under faults.
    FlinkHa,
    /// Flink applications on nodes in network namespaces, under faults. Needs root.
    FlinkApplications,
    /// Deployments in random configurations, with large state, and with Kafka, through upgrades, kills and a restore.
    FlinkRecovery,
    /// The autoscaler on a job that reads from Kafka, in an application and on a session cluster, with too few slots.
    FlinkAutoscaling,
    /// SQL scripts against Flink's SQL client, a search for an application's secrets, and an outsider's view of a private team.
    FlinkSql,
    /// Files, slots and the check of upgrades: against real restores, on a secured cluster, and with HDFS under Kerberos.
    FlinkMoving,
    /// Jobs of other projects, which are downloaded, and then planned, deployed, killed and upgraded on a secured cluster.
    FlinkThirdParty,
    /// The manual's pages on Flink jobs, and its Kafka pipeline with Prometheus and Alertmanager through outages. Needs root.
    FlinkManual,
    /// A short check of every supported line of Flink, as a session cluster and as an application. Needs root.
    FlinkVersions,
    /// The tests that the node's fake Flink passes, against a real Flink of every supported line.
    FlinkContract,
    /// The web console in headless Chromium.
    Console,
    /// Single sign-on through a real Dex, with a public and a confidential client, in the browser flow and the device flow.
    Sso,
    /// The limits of jobs on cgroup v2 under systemd, with Debian's kernel in QEMU.
    Cgroup,
    /// Clients that OpenAPI Generator and openapi-python-client generate, against a secured cluster.
    Openapi,
    /// A build for arm64, whose demo and sandbox run on Debian's kernel in QEMU.
    Arm64,
}

/// The outcome of a part that did not fail.
enum Outcome {
    Passed,
    /// The text gives the reason, usually a program or a permission that this machine lacks.
    Skipped(String),
}

/// Runs the selected parts. The exit code is 3 if all of them were skipped.
pub fn run(args: &Conformance) -> anyhow::Result<ExitCode> {
    let parts = args.part.map_or_else(|| Part::value_variants().to_vec(), |part| vec![part]);
    let (mut passed, mut failed) = (0, 0);
    for part in parts {
        let name = part.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        eprintln!("== {name}");
        let outcome = match part {
            Part::Chart => deployment::chart::run(args.short),
            Part::ApiServer => deployment::api_server::run(),
            Part::Image => deployment::image::run(),
            Part::Install => deployment::install::from_git(),
            Part::Archive => deployment::install::from_archive(),
            Part::Differential => differential::run(args),
            Part::Golden => golden::run(),
            Part::Gateway => gateway::run(),
            Part::Clients => clients::run(),
            Part::Common => common::run(args),
            Part::Robustness => robustness::run(args),
            Part::Faults => faults::run(args),
            Part::RoundTrip => round_trip::run(args.mib),
            Part::Mixed => mixed::run(&args.earlier),
            Part::Operations => operations::run(args.short, &args.earlier),
            Part::Upgrade => operations::upgrade(args.short, &args.earlier),
            Part::Disasters => operations::disasters(args.short),
            Part::Fencing => fencing::run(args.short, &args.earlier),
            Part::SlowSyncs => slow_syncs::run(args.short),
            Part::Submissions => submissions::run(args.short, &args.earlier),
            Part::Monitoring => monitoring::run(),
            Part::Mixin => monitoring::mixin::run(),
            Part::Console => console::run(),
            Part::Sso => sso::run(),
            Part::Cgroup => cgroup::run(),
            Part::Openapi => openapi::run(),
            Part::Arm64 => arm64::run(),
            Part::Flink => flink::run(args.short),
            Part::FlinkApplications => flink::applications(args.short),
            Part::FlinkRecovery => flink::recovery(args),
            Part::FlinkAutoscaling => flink::autoscaling(),
            Part::FlinkSql => flink::sql(args.short),
            Part::FlinkMoving => flink::migration(args.short),
            Part::FlinkThirdParty => flink::third_party(args.filter.as_deref()),
            Part::FlinkManual => flink::manual(args.short),
            Part::FlinkVersions => flink::versions(args.flink.as_deref()),
            Part::FlinkContract => flink::contract(args.short, args.flink.as_deref()),
            Part::FlinkHa => flink::high_availability(args.short),
        };
        match outcome {
            Ok(Outcome::Passed) => passed += 1,
            Ok(Outcome::Skipped(reason)) => eprintln!("== {name} left out: {reason}"),
            Err(error) => {
                eprintln!("== {name} failed: {error:#}");
                failed += 1;
            }
        }
    }
    Ok(match (passed, failed) {
        (_, 1..) => ExitCode::FAILURE,
        (0, 0) => ExitCode::from(EXIT_SKIPPED),
        _ => ExitCode::SUCCESS,
    })
}

fn scripts() -> PathBuf {
    tools::root().join("raft-tests/conformance")
}

/// Runs a module of the Python package `systest`, such as `campaigns.sso`.
fn python_module(name: &str) -> Command {
    let mut command = tools::program("python3", &["-m"]);
    command.arg(format!("systest.{name}")).env("PYTHONPATH", scripts());
    command
}

/// Returns the directory for all builds, downloads, data and logs.
fn output_dir() -> PathBuf {
    tools::root().join("target/conformance")
}

/// Deletes the directory of a part. Each replica in it takes 128 MiB of disk.
fn remove(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        // Nodes store their packages (the JARs and files of jobs) read-only.
        tools::run(tools::program("chmod", &["-R", "u+w"]).arg(dir))?;
        std::fs::remove_dir_all(dir)?;
    }
    Ok(())
}

/// Like [`remove`], but only warns on failure: the supervisor process of a job may still be writing there while it exits.
fn clean_up(dir: &Path) {
    if let Err(error) = remove(dir) {
        eprintln!("warning: failed to delete {}: {error:#}", dir.display());
    }
}

/// Flags that shorten the wait for a watch's progress notification.
const FAST_PROGRESS_FLAGS: [&str; 2] = ["--watch-progress-notify-interval", "100ms"];

/// Builds one of the programs of `raft-tests` that `cargo test` leaves out.
fn build_tool(name: &str) -> anyhow::Result<()> {
    let args = ["build", "--quiet", "--package", "raft-tests", "--features", "tools", "--bin", name];
    tools::run(tools::cargo(&args).envs(tools::OPTIMIZED))
}

/// Returns the command for a program of the debug build.
fn debug_binary(name: &str, args: &[&str]) -> Command {
    tools::program(&tools::target().join("debug").join(name).to_string_lossy(), args)
}

/// Returns the command for a replica that takes etcd's flags.
fn metastore_replica() -> Command {
    let mut command = debug_binary("metastored", &["etcd", "--log-level", "warn"]);
    command.args(FAST_PROGRESS_FLAGS);
    command
}
