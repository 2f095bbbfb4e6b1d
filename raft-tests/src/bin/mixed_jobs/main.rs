//! Tests a rolling upgrade and rollback of dispatchers (REST servers that place jobs) and nodes (which run the jobs).
//!
//! Usage: `mixed_jobs OLD NEW`, the directories with the binaries of the latest release and of this version.
//! `cargo xtask conformance mixed` builds both versions and runs this test.
//!
//! Each stage replaces some processes, submits jobs through every dispatcher to every node, and leaves one job running.
//! Then every dispatcher must list all jobs, and the consistency check `metactl doctor` must pass. The secondary indexes
//! of jobs in the store must be marked as complete.

mod processes;
mod workload;

use std::path::PathBuf;

use anyhow::bail;
use processes::Processes;
use processes::Version::{New, Old};
use workload::Workload;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [old, new] = arguments.as_slice() else { bail!("usage: mixed_jobs OLD NEW") };
    let mut processes = Processes::start(&old.canonicalize()?, &new.canonicalize()?);
    let mut workload = Workload::new(&processes).await;
    let stages: [&[_]; 9] = [
        &[], // All processes start with the old version. A "jobmaster" is a node.
        &[("replica-1", New), ("dispatcher-1", New)],
        &[("jobmaster-1", New)],
        &[("dispatcher-2", New)],
        &[("jobmaster-2", New)],
        &[("dispatcher-1", Old)], // The upgrade is complete. Roll back one dispatcher.
        &[("dispatcher-1", New)],
        // Both stop before either restarts, so the old version continues alone from what the new one has stored.
        &[("dispatcher-1", Old), ("dispatcher-2", Old)],
        &[("dispatcher-1", New), ("dispatcher-2", New)],
    ];
    for stage in stages {
        processes.replace(stage);
        workload.run(&processes).await;
        workload.check_lists(&processes).await;
        processes.check_indexes();
        println!("{processes}: {} jobs as expected", workload.job_count());
    }
    processes.ctl(Old, &["doctor"]);
    println!("the released doctor finds nothing either");
    Ok(())
}
