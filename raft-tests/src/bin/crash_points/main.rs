//! Checks that creating, fetching or removing a package (a set of files that nodes store for jobs) survives a SIGKILL.
//!
//! The cluster has real processes: three replicas, a dispatcher and two jobmaster nodes. One node coordinates the
//! operation, and the *target* receives a copy. A *crash point* names a step at which a node pauses, and the victim that
//! is then killed: the coordinator, the target or the store's leader. The paused node resumes if it survived.
//!
//! The package must end up READY everywhere or rolled back everywhere, with no leftover record or file, and `metactl
//! doctor` must pass. The crash points and checks are shared with the tests in `crates/clients/jobmaster/tests/node/crashes`.
//!
//! Run `cargo run -p raft-tests --features tools --bin crash_points`. It exits with 1 if a point fails or is not run.
//! `CRASH_POINT=TEXT` selects the points whose description contains TEXT. Each node is this binary, run with `node`.

#[path = "../../../../crates/clients/jobmaster/tests/node/crashes/checks.rs"]
mod checks;
#[path = "../../../../crates/clients/jobmaster/tests/node/crashes/client.rs"]
mod client;
mod crash;
mod node;
mod node_process;
#[path = "../../../../crates/clients/jobmaster/tests/node/crashes/points.rs"]
mod points;
#[path = "../../../../crates/clients/jobmaster/tests/node/common/requests.rs"]
mod requests;
mod summary;
#[path = "../../../../crates/clients/jobmaster/tests/node/crashes/trap.rs"]
mod trap;
mod world;

use std::collections::VecDeque;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::mpsc::channel;

use points::Point;
use summary::{PointResult, Summary};
use tokio::runtime::{Builder, Handle};

/// Clusters that run concurrently. They mostly wait, so they need little CPU.
const WORKERS: usize = 2;

fn main() -> anyhow::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if arguments.first().is_some_and(|first| first == "node") {
        runtime.block_on(node::run(&arguments[1..]))?;
        return Ok(ExitCode::SUCCESS);
    }
    anyhow::ensure!(
        arguments.is_empty(),
        "usage: crash_points   (set CRASH_POINT=TEXT to run only matching points)"
    );
    let chosen = points::chosen();
    println!("{} points", chosen.len());
    let mut summary = Summary::new(&chosen);
    let queue = Mutex::new(VecDeque::from(chosen));
    let (report, results) = channel();
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            let (report, queue, runtime) = (report.clone(), &queue, runtime.handle());
            scope.spawn(move || {
                worker(runtime, queue, |result| report.send(result).expect("receiver is alive"))
            });
        }
        drop(report);
        results.iter().for_each(|result| summary.add(result));
    });
    summary.print();
    Ok(ExitCode::from(u8::from(!summary.passed())))
}

/// Runs queued points in sequence on one cluster, which is replaced after a failure.
/// At the end, the nodes must have garbage-collected all blobs (the contents of the packages' files).
fn worker(runtime: &Handle, queue: &Mutex<VecDeque<Point>>, report: impl Fn(PointResult)) {
    let next = || queue.lock().expect("the lock is not poisoned").pop_front();
    let mut cluster = None;
    while let Some(point) = next() {
        let result = runtime.block_on(crash::crash(&mut cluster, point));
        if result.outcome.is_err() {
            cluster = None;
        }
        report(result);
    }
    if let Some(cluster) = cluster
        && let Err(error) = runtime.block_on(cluster.wait_for_blob_collection())
    {
        report(PointResult::final_check_failed(error));
    }
}
