//! Compares the latency of `POST /run-async`, which submits a run, with that of one conditional write to the store.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kv_client::{EtcdKv, EtcdOptions, Kv};
use kv_types::{Compare, Op, PutRequest, Txn};
use raft_tests::measurements::{Latencies, ratio};
use raft_tests::{JobCluster, run_request};

const ROUNDS: usize = 1000;
const VALUE_BYTES: usize = 600; // About the size of the records that a submission writes.

/// Prints both latencies and their ratio. An endless job fills the only node's only slot, so the measured runs stay
/// queued, and start no process.
pub(crate) async fn measure() -> Result<()> {
    let setup = JobCluster::start(3, 2, 1, |o| {
        o.unsecured("the figures are of the loopback default").set("node.slots", "1")
    });
    let (rest, jar) = (setup.cluster.rest(0), setup.upload().await);
    let kv = EtcdKv::connect(&setup.cluster.endpoints, EtcdOptions::default())?;
    let busy = run_request(&jar, "busy", "Forever", &[]);
    ensure!(rest.post("/run-async", &busy).await?.0 == 200);
    let job = raft_tests::job_of(&rest, "busy").await;
    raft_tests::job_reaches(&rest, &job, "RUNNING").await;
    let (mut txns, mut posts) = (Latencies::default(), Latencies::default());
    for round in 0..ROUNDS {
        let key = format!("costs/{round}");
        let txn = Txn {
            compare: vec![Compare::absent(key.clone())],
            success: vec![Op::Put(PutRequest {
                key: key.into(),
                value: vec![b'x'; VALUE_BYTES].into(),
                ..PutRequest::default()
            })],
            ..Txn::default()
        };
        let started = Instant::now();
        let reply = kv.txn(txn).await?;
        txns.push(started.elapsed());
        ensure!(reply.value.succeeded);
        let request = run_request(&jar, &format!("post-{round}"), "Hello", &[]);
        let started = Instant::now();
        let (status, body) = rest.post("/run-async", &request).await?;
        posts.push(started.elapsed());
        ensure!(status == 200, "{status} {body}");
        // Lets the scheduler handle the new run before the next transaction.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    println!("guarded txn      {}", txns.summary());
    println!("POST /run-async  {}", posts.summary());
    let ratio_at = |percent| ratio(posts.percentile(percent), txns.percentile(percent));
    println!("p50: {:.2}x; p99: {:.2}x, wanted under 3x", ratio_at(50), ratio_at(99));
    Ok(())
}
