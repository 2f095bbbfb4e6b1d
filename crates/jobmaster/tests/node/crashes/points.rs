//! Lists the *crash points* of all package operations: where a node pauses, which process dies, and the expected
//! outcome.
//!
//! The table is shared by the in-process tests (`crates/jobmaster/tests/node/crashes`) and the tests of real processes
//! (`raft-tests/src/bin/crash_points`).

use Operation::{
    Create, CreateListed, OnDemand, Register, RegisterUnequal, Remove, RemoveByForce, RemovePinned,
};
use Outcome::{Either, Everywhere, Undone};
use Process::{First, Leader, Second};

use super::trap::Step::{
    self, Abort, Adopted, Announce, Draining, Dropped, Fetching, Inspected, Present, Ready, Reserve,
};
use super::trap::When::{self, After, Before};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// The client uploads all files in one request.
    Create,
    /// The client posts the list of files, and then uploads the files that no node has.
    CreateListed,
    /// Makes a package of files that are already on the nodes' disks.
    Register,
    /// A register that must fail, because the nodes hold different files.
    RegisterUnequal,
    Remove,
    /// A removal that has to wait for a job that pins the package.
    RemovePinned,
    RemoveByForce,
    /// The second node fetches a package that only the first node has.
    OnDemand,
}

/// `First` is the node that coordinates the operation, `Second` is the target node, and `Leader` is the store's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    First,
    Second,
    Leader,
}

/// The expected state of the package after the crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// READY, with a complete copy on both nodes.
    Everywhere,
    /// Rolled back or removed on both nodes.
    Undone,
    /// Both outcomes are legal, because the crash races with the operation's progress.
    Either,
}

/// (operation, paused node, step, `Before` or `After` the step's write, victim, expected outcome)
pub type Point = (Operation, Process, Step, When, Process, Outcome);

/// Returns the points before and after one step. `outcomes` is in the same order.
const fn both(
    operation: Operation,
    paused: Process,
    step: Step,
    victim: Process,
    outcomes: [Outcome; 2],
) -> [Point; 2] {
    [
        (operation, paused, step, Before, victim, outcomes[0]),
        (operation, paused, step, After, victim, outcomes[1]),
    ]
}

/// Returns all crash points.
pub fn points() -> Vec<Point> {
    let (ready, undone) = ([Everywhere; 2], [Undone; 2]);
    let rows = [
        // The coordinator pauses. If it dies before another node has the files, no node can complete the create.
        both(Create, First, Reserve, First, undone),
        // The target may fetch all files before the coordinator dies, and then completes the create.
        both(Create, First, Announce, First, [Undone, Either]),
        both(Create, First, Ready, First, ready),
        both(Create, First, Reserve, Leader, ready),
        both(Create, First, Announce, Leader, ready),
        both(Create, First, Present, Leader, ready),
        both(Create, First, Ready, Leader, ready),
        both(Create, First, Announce, Second, ready),
        both(Create, First, Ready, Second, ready),
        // The target pauses. A coordinator that restarts with its copy before the rollback completes the create.
        both(Create, Second, Fetching, First, [Either, Undone]),
        both(Create, Second, Present, First, ready),
        both(Create, Second, Fetching, Second, ready),
        both(Create, Second, Present, Second, ready),
        both(Create, Second, Fetching, Leader, ready),
        both(Create, Second, Present, Leader, ready),
        // The same for a create that lists its files first. Uploaded files are lost if the coordinator dies.
        both(CreateListed, First, Reserve, First, undone),
        both(CreateListed, First, Announce, First, [Undone, Either]),
        both(CreateListed, First, Ready, First, ready),
        both(CreateListed, First, Reserve, Leader, ready),
        both(CreateListed, First, Announce, Leader, ready),
        both(CreateListed, First, Ready, Leader, ready),
        both(CreateListed, First, Reserve, Second, ready),
        both(CreateListed, First, Announce, Second, ready),
        both(CreateListed, Second, Fetching, First, [Either, Undone]),
        both(CreateListed, Second, Present, First, ready),
        both(CreateListed, Second, Fetching, Second, ready),
        both(CreateListed, Second, Present, Second, ready),
        both(CreateListed, Second, Present, Leader, ready),
        // Only its coordinator can complete a register. A package that is already READY stays READY.
        both(Register, First, Reserve, First, undone),
        both(Register, First, Inspected, First, undone),
        both(Register, First, Announce, First, undone),
        both(Register, First, Adopted, First, [Undone, Either]),
        both(Register, First, Ready, First, [Undone, Everywhere]),
        both(Register, Second, Inspected, First, undone),
        both(Register, Second, Adopted, First, [Undone, Either]),
        both(Register, Second, Inspected, Second, ready),
        both(Register, Second, Adopted, Second, ready),
        both(Register, First, Ready, Second, ready),
        both(Register, First, Reserve, Leader, ready),
        both(Register, First, Inspected, Leader, ready),
        both(Register, First, Announce, Leader, ready),
        both(Register, First, Adopted, Leader, ready),
        both(Register, First, Ready, Leader, ready),
        both(Register, Second, Inspected, Leader, ready),
        both(Register, Second, Adopted, Leader, ready),
        both(RegisterUnequal, First, Abort, First, undone),
        both(RegisterUnequal, First, Abort, Second, undone),
        both(RegisterUnequal, First, Abort, Leader, undone),
        both(RegisterUnequal, Second, Dropped, Second, undone),
        both(RegisterUnequal, Second, Dropped, Leader, undone),
        // A removal has no coordinator: each node deletes its own copy, even if the other node is dead.
        both(Remove, First, Dropped, First, undone),
        both(Remove, Second, Dropped, First, undone),
        both(Remove, Second, Dropped, Leader, undone),
        both(RemovePinned, First, Draining, First, undone),
        both(RemovePinned, Second, Draining, First, undone),
        both(RemovePinned, Second, Draining, Leader, undone),
        both(RemoveByForce, First, Dropped, First, undone),
        both(RemoveByForce, Second, Dropped, First, undone),
        both(RemoveByForce, Second, Dropped, Leader, undone),
        // During a fetch, the source, the target or the leader dies.
        both(OnDemand, Second, Fetching, First, ready),
        both(OnDemand, Second, Present, First, ready),
        both(OnDemand, Second, Fetching, Second, ready),
        both(OnDemand, Second, Present, Second, ready),
        both(OnDemand, Second, Fetching, Leader, ready),
        both(OnDemand, Second, Present, Leader, ready),
    ];
    rows.concat()
}

/// Returns the points whose description contains `$CRASH_POINT`, or all points if the variable is not set.
pub fn chosen() -> Vec<Point> {
    let filter = std::env::var("CRASH_POINT").unwrap_or_default();
    points().into_iter().filter(|point| format!("{point:?}").contains(&filter)).collect()
}
