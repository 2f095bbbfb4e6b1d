//! Upgrades the dispatchers and nodes of a released cluster one by one, rolls them back, and upgrades them
//! again, while jobs run.
//!
//! ```text
//! mixed_jobs OLD NEW     directories with the binaries of the two versions
//! ```
//!
//! At each stage, every dispatcher submits jobs to every node, and one job keeps running into the next stage. Then every
//! dispatcher's lists must show all jobs, the indexes must be trusted exactly if all processes have them, and `doctor`
//! must find nothing. `cargo xtask conformance mixed` builds both versions and runs it.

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
    let mut processes = Processes::start(&old.canonicalize()?, &new.canonicalize()?)?;
    let mut workload = Workload::new(&processes).await;
    let stages: [&[_]; 9] = [
        &[],
        &[("replica-1", New), ("dispatcher-1", New)],
        &[("jobmaster-1", New)],
        &[("dispatcher-2", New)],
        &[("jobmaster-2", New)],
        &[("dispatcher-1", Old)],
        &[("dispatcher-1", New)],
        // Both stop before either starts, so no new dispatcher sees the released ones and withdraws the status.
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
    // The first release's `doctor` reports a running job's owner key as a violation, because the key has no lease.
    if processes.run_ctl(Old, &["cluster", "init", "--help"]).is_err() {
        workload.cancel_running(&processes.cluster.rest(0)).await;
        workload.check_lists(&processes).await;
    }
    processes.ctl(Old, &["doctor"]);
    println!("the released doctor finds nothing either");
    Ok(())
}
