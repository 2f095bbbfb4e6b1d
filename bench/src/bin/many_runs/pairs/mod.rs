//! Compares the cost of each interface with that of a *peer*: another product, standard tools that do the same work on local
//! files, a smaller cluster, or another build. Each round measures both in turn, and a row shows the round with the median ratio.
//!
//! Each group of [`Rows`] starts its own cluster. `cost` says what counts.

mod commands;
mod cost;
mod files;
mod jobs;
mod queue;
mod setup;
mod status;
mod watches;
mod writes;

use std::path::Path;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use futures_util::FutureExt as _;

/// A group of the table's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Rows {
    /// A run's status at the replicas and at a dispatcher, beside Nomad. It needs a Linux network namespace.
    Status,
    /// `metactl get` over TLS, beside `etcdctl`.
    Get,
    /// The time until the end of a JVM job and until its first line, beside `java -jar`.
    Jvm,
    /// A run of `/bin/true`, beside `xargs`.
    Run,
    /// A submission with a JAR of 20 MB, beside `cp` and `sha256sum`.
    Jar,
    /// The create, backup and export of a package of small files, beside `cp`, `sha256sum` and `tar`.
    Files,
    /// Lists in a cluster with a long queue, beside one with a short queue.
    Queue,
    /// Watches that resume from an old revision, beside etcd.
    Watches,
    /// Puts and submissions, beside the baseline build.
    Writes,
}

/// The directories of the binaries, and the number of rounds.
pub(crate) struct Inputs<'a> {
    pub bin: &'a Path,
    pub baseline: Option<&'a Path>,
    pub etcd: Option<&'a Path>,
    pub rounds: usize,
}

/// Returns `rows`, or all rows if it is empty.
pub(crate) fn selected(rows: &[Rows]) -> &[Rows] {
    if rows.is_empty() { Rows::value_variants() } else { rows }
}

/// Prints the selected rows. If a group fails, for example because its peer is missing, the others are still measured.
pub(crate) async fn measure(inputs: &Inputs<'_>, rows: &[Rows]) -> Result<()> {
    let mut failed = Vec::new();
    for group in selected(rows) {
        let measurement = match group {
            Rows::Status => status::measure(inputs).boxed_local(),
            Rows::Get => commands::measure_get(inputs).boxed_local(),
            Rows::Jvm => jobs::measure_jvm(inputs).boxed_local(),
            Rows::Run => jobs::measure_no_op(inputs).boxed_local(),
            Rows::Jar => files::measure_jar(inputs).boxed_local(),
            Rows::Files => files::measure_package(inputs).boxed_local(),
            Rows::Queue => queue::measure(inputs).boxed_local(),
            Rows::Watches => watches::measure(inputs).boxed_local(),
            Rows::Writes => writes::measure(inputs).boxed_local(),
        };
        if let Err(error) = measurement.await {
            eprintln!("failed to measure the rows {group:?}: {error:#}");
            failed.push(group);
        }
    }
    ensure!(failed.is_empty(), "the table lacks the rows {failed:?}");
    Ok(())
}
