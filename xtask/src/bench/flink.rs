//! Implements `cargo xtask bench SUBJECT`, which runs a benchmark on real Flink clusters. The benchmarks are Python
//! modules in `system-tests/systest/benchmarks`.

use clap::ValueEnum;

use crate::conformance::flink::{VERSIONS, fetch, script};
use crate::shipped;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Subject {
    /// Flink's failover with Metastore as its HA service, compared with ZooKeeper. Needs Debian's libzookeeper-java.
    FlinkHa,
    /// Flink applications on our nodes, compared with ones that are started by hand. Needs libzookeeper-java and MinIO.
    FlinkApplications,
    /// The cost of a dispatcher's `/metrics` with 1,000 deployments (long-running jobs), on a simulated Flink.
    Watching,
    /// The autoscaler under four Kafka loads, compared with the ideal parallelism. Ignores --rounds. Needs Maven.
    Autoscaling,
}

/// Prints one table for each Flink version.
pub(crate) fn run(subject: Subject, rounds: usize) -> anyhow::Result<()> {
    let name = match subject {
        Subject::FlinkApplications => "benchmarks.applications",
        Subject::Watching => "benchmarks.watching",
        Subject::Autoscaling => "benchmarks.autoscaling",
        Subject::FlinkHa => "benchmarks.ha",
    };
    let rounds = rounds.to_string();
    let arguments = if matches!(subject, Subject::Autoscaling) { &[][..] } else { &[&*rounds] };
    let binaries = shipped::prebuilt_or_release()?;
    for version in VERSIONS {
        println!("Flink {version}");
        script(name, &fetch(version)?, &binaries, arguments)?;
    }
    Ok(())
}
