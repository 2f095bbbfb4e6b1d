//! Tests that every operation on a package is atomic under crashes. At each *crash point*, a node pauses just before or
//! after one of its writes to the store. Then the coordinating node, the target node or the store's leader dies.
//!
//! The package must end up READY on all nodes or rolled back on all nodes. A rollback must leave no record and no file,
//! and the client's retry must succeed.
//!
//! A failure prints its crash point. `CRASH_POINT=TEXT` runs only the points whose description contains TEXT.
//!
//! Crashes between two disk operations of one node are tested in `package_files`.

mod checks;
pub(crate) mod client;
mod fixture;
mod points;
mod trap;

use futures_util::StreamExt;
use futures_util::stream::iter;
use kv_client::testing::faulty::Fault;
use tokio::time::timeout;

use checks::TIMEOUT;
use fixture::{Fixture, KillableNode};
use points::Operation::{OnDemand, Register, RegisterUnequal};
use points::Outcome::{Either, Everywhere, Undone};
use points::Point;
use points::Process::{Coordinator, Leader, TargetNode};
use trap::When::After;
use trap::set_trap;

/// Starts the operation, waits until the node has paused at the point's step, and kills the victim. The leader's death
/// is simulated: the node loses the response, and its next calls fail.
async fn pause_and_kill(fixture: &mut Fixture, point: Point) -> Result<(), String> {
    let (operation, paused_node, step, when, victim, _) = point;
    let fault = if victim == Leader {
        Fault::LeaderDies { applied: when == After, failed_calls: FAILED_CALLS_PER_ELECTION }
    } else {
        when.pause()
    };
    let kv = fixture.node(paused_node).kv.clone();
    set_trap(&kv, step, fault);
    fixture.start_operation(operation).await;
    timeout(TIMEOUT, kv.paused()).await.map_err(|_| format!("{point:?} was not reached"))?;
    match victim {
        Coordinator => fixture.coordinator.kill(&fixture.cluster),
        TargetNode => fixture.target_node.kill(&fixture.cluster),
        Leader => {}
    }
    kv.resume();
    // A `RemovePinned` removal can continue only after the job that pins the package is cancelled.
    fixture.unpin().await;
    Ok(())
}

/// Runs one crash point on a new cluster, and checks the outcome.
async fn crash(point: Point) -> Result<(), String> {
    let (operation, _, _, when, victim, outcome) = point;
    let mut fixture = Fixture::new(operation).await;
    pause_and_kill(&mut fixture, point).await?;
    // The fixture stands in for a dispatcher, which rolls back a create whose coordinator is dead. That rollback is
    // turned off if the package must become READY, so that it cannot overtake the node that completes the create.
    let roll_back = outcome != Everywhere;
    // At `After` points, the survivors complete or roll back the operation before the victim restarts. At `Before`
    // points, the victim restarts immediately. An `OnDemand` fetch has nothing to wait for: its package stays READY.
    if when == After && operation != OnDemand {
        fixture.until(&format!("settled after {point:?}"), roll_back, || fixture.is_settled()).await?;
    }
    match victim {
        Coordinator => fixture.coordinator = KillableNode::start(&fixture.cluster, "a").await,
        TargetNode => fixture.target_node = KillableNode::start(&fixture.cluster, "b").await,
        Leader => {}
    }
    // The kill may have ended the fetch, so request it again.
    if operation == OnDemand && victim != Leader {
        fixture.pull();
    }
    let has_outcome = || match outcome {
        Everywhere => fixture.is_everywhere(),
        Undone => fixture.is_nowhere(operation),
        Either => fixture.is_everywhere() || fixture.is_nowhere(operation),
    };
    fixture.until(&format!("{outcome:?} after {point:?}"), roll_back, has_outcome).await?;
    // It must be possible to create the package again. A failed register is exempt, because its files stay on disk.
    if outcome == Undone && operation != RegisterUnequal && operation != Register {
        fixture.create_again().await.map_err(|why| format!("{why} after {point:?}"))?;
        let has_outcome = || fixture.is_everywhere();
        fixture.until(&format!("READY on a retry after {point:?}"), roll_back, has_outcome).await?;
    }
    let violations = records::invariants(&fixture.cluster.kv.snapshot().into());
    if violations.is_empty() { Ok(()) } else { Err(format!("{point:?}: {violations:#?}")) }
}

/// The number of store calls that fail after the leader has died.
const FAILED_CALLS_PER_ELECTION: u32 = 3;
/// Several points can run concurrently, because each spends most of its time waiting.
const CONCURRENT_POINTS: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_every_crash_a_package_is_ready_everywhere_or_rolled_back_everywhere() {
    let points = points::chosen();
    assert!(!points.is_empty(), "CRASH_POINT matches no point");
    println!("{} points", points.len());
    let results =
        iter(points.clone()).map(crash).buffer_unordered(CONCURRENT_POINTS).collect::<Vec<_>>().await;
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{} of {}:\n{}", failures.len(), points.len(), failures.join("\n\n"));
}
