//! Lists the *crash points* of all package operations: where a node pauses, which process dies, and the expected
//! outcome.
//!
//! The table is shared by the in-process tests (`crates/clients/jobmaster/tests/node/crashes`) and the tests of real processes
//! (`raft-tests/src/bin/crash_points`).

use Operation::{
    Create, CreateListed, OnDemand, Register, RegisterUnequal, Remove, RemoveByForce, RemovePinned,
};
use Outcome::{Either, Everywhere, Undone};
use Process::{Coordinator, Leader, TargetNode};

use super::trap::Step::{
    self, Abort, Adopted, Announce, Draining, Dropped, Fetching, Inspected, Present, Ready, Reserve,
};
use super::trap::When::{self, After, Before};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// The client uploads all files in one request.
    Create,
    /// The client posts the list of files, and then uploads the files that no node has.
    CreateListed,
    /// Creates a package from files that an operator has already put on the nodes' disks.
    Register,
    /// A register that must fail, because the nodes hold different files.
    RegisterUnequal,
    Remove,
    /// A removal that has to wait for a job that pins the package.
    RemovePinned,
    RemoveByForce,
    /// The target node fetches a package that only the coordinator has.
    OnDemand,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    /// The node that coordinates the operation. In an `OnDemand` fetch, it is the source.
    Coordinator,
    /// The other node, which holds or receives a copy of the package.
    TargetNode,
    /// The store's Raft leader.
    Leader,
}

/// The expected state of the package after the crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// READY, with a complete copy on both nodes.
    Everywhere,
    /// Rolled back or removed on both nodes.
    Undone,
    /// Both outcomes are legal, because the crash races with the operation's progress.
    Either,
}

/// (operation, paused node, step, `Before` or `After` the step's write, victim, expected outcome)
pub(crate) type Point = (Operation, Process, Step, When, Process, Outcome);

/// The node that pauses, and the step at which it pauses.
struct Pause(Process, Step);

/// The process that dies during the pause.
struct Kill(Process);

/// The expected outcomes of a pause before the step's write, and of a pause after it.
#[derive(Clone, Copy)]
struct Expect {
    before: Outcome,
    after: Outcome,
}

/// Returns the two points before and after one step.
const fn around(
    operation: Operation,
    Pause(paused, step): Pause,
    Kill(victim): Kill,
    expect: Expect,
) -> [Point; 2] {
    [
        (operation, paused, step, Before, victim, expect.before),
        (operation, paused, step, After, victim, expect.after),
    ]
}

/// Returns all crash points.
pub(crate) fn points() -> Vec<Point> {
    let ready = Expect { before: Everywhere, after: Everywhere };
    let undone = Expect { before: Undone, after: Undone };
    let undone_then_either = Expect { before: Undone, after: Either };
    let either_then_undone = Expect { before: Either, after: Undone };
    let undone_then_ready = Expect { before: Undone, after: Everywhere };
    let rows = [
        // The coordinator pauses. If it dies before another node has the files, no node can complete the create.
        around(Create, Pause(Coordinator, Reserve), Kill(Coordinator), undone),
        // The target may fetch all files before the coordinator dies, and then completes the create.
        around(Create, Pause(Coordinator, Announce), Kill(Coordinator), undone_then_either),
        around(Create, Pause(Coordinator, Ready), Kill(Coordinator), ready),
        around(Create, Pause(Coordinator, Reserve), Kill(Leader), ready),
        around(Create, Pause(Coordinator, Announce), Kill(Leader), ready),
        around(Create, Pause(Coordinator, Present), Kill(Leader), ready),
        around(Create, Pause(Coordinator, Ready), Kill(Leader), ready),
        around(Create, Pause(Coordinator, Announce), Kill(TargetNode), ready),
        around(Create, Pause(Coordinator, Ready), Kill(TargetNode), ready),
        // The target pauses. If the coordinator restarts before the rollback, it still has its copy and completes the
        // create.
        around(Create, Pause(TargetNode, Fetching), Kill(Coordinator), either_then_undone),
        around(Create, Pause(TargetNode, Present), Kill(Coordinator), ready),
        around(Create, Pause(TargetNode, Fetching), Kill(TargetNode), ready),
        around(Create, Pause(TargetNode, Present), Kill(TargetNode), ready),
        around(Create, Pause(TargetNode, Fetching), Kill(Leader), ready),
        around(Create, Pause(TargetNode, Present), Kill(Leader), ready),
        // The same for a create that lists its files first. Uploaded files are lost if the coordinator dies.
        around(CreateListed, Pause(Coordinator, Reserve), Kill(Coordinator), undone),
        around(CreateListed, Pause(Coordinator, Announce), Kill(Coordinator), undone_then_either),
        around(CreateListed, Pause(Coordinator, Ready), Kill(Coordinator), ready),
        around(CreateListed, Pause(Coordinator, Reserve), Kill(Leader), ready),
        around(CreateListed, Pause(Coordinator, Announce), Kill(Leader), ready),
        around(CreateListed, Pause(Coordinator, Ready), Kill(Leader), ready),
        around(CreateListed, Pause(Coordinator, Reserve), Kill(TargetNode), ready),
        around(CreateListed, Pause(Coordinator, Announce), Kill(TargetNode), ready),
        around(CreateListed, Pause(TargetNode, Fetching), Kill(Coordinator), either_then_undone),
        around(CreateListed, Pause(TargetNode, Present), Kill(Coordinator), ready),
        around(CreateListed, Pause(TargetNode, Fetching), Kill(TargetNode), ready),
        around(CreateListed, Pause(TargetNode, Present), Kill(TargetNode), ready),
        around(CreateListed, Pause(TargetNode, Present), Kill(Leader), ready),
        // Only its coordinator can complete a register. A package that is already READY stays READY.
        around(Register, Pause(Coordinator, Reserve), Kill(Coordinator), undone),
        around(Register, Pause(Coordinator, Inspected), Kill(Coordinator), undone),
        around(Register, Pause(Coordinator, Announce), Kill(Coordinator), undone),
        around(Register, Pause(Coordinator, Adopted), Kill(Coordinator), undone_then_either),
        around(Register, Pause(Coordinator, Ready), Kill(Coordinator), undone_then_ready),
        around(Register, Pause(TargetNode, Inspected), Kill(Coordinator), undone),
        around(Register, Pause(TargetNode, Adopted), Kill(Coordinator), undone_then_either),
        around(Register, Pause(TargetNode, Inspected), Kill(TargetNode), ready),
        around(Register, Pause(TargetNode, Adopted), Kill(TargetNode), ready),
        around(Register, Pause(Coordinator, Ready), Kill(TargetNode), ready),
        around(Register, Pause(Coordinator, Reserve), Kill(Leader), ready),
        around(Register, Pause(Coordinator, Inspected), Kill(Leader), ready),
        around(Register, Pause(Coordinator, Announce), Kill(Leader), ready),
        around(Register, Pause(Coordinator, Adopted), Kill(Leader), ready),
        around(Register, Pause(Coordinator, Ready), Kill(Leader), ready),
        around(Register, Pause(TargetNode, Inspected), Kill(Leader), ready),
        around(Register, Pause(TargetNode, Adopted), Kill(Leader), ready),
        around(RegisterUnequal, Pause(Coordinator, Abort), Kill(Coordinator), undone),
        around(RegisterUnequal, Pause(Coordinator, Abort), Kill(TargetNode), undone),
        around(RegisterUnequal, Pause(Coordinator, Abort), Kill(Leader), undone),
        around(RegisterUnequal, Pause(TargetNode, Dropped), Kill(TargetNode), undone),
        around(RegisterUnequal, Pause(TargetNode, Dropped), Kill(Leader), undone),
        // A removal has no coordinator: each node deletes its own copy, even if the other node is dead.
        around(Remove, Pause(Coordinator, Dropped), Kill(Coordinator), undone),
        around(Remove, Pause(TargetNode, Dropped), Kill(Coordinator), undone),
        around(Remove, Pause(TargetNode, Dropped), Kill(Leader), undone),
        around(RemovePinned, Pause(Coordinator, Draining), Kill(Coordinator), undone),
        around(RemovePinned, Pause(TargetNode, Draining), Kill(Coordinator), undone),
        around(RemovePinned, Pause(TargetNode, Draining), Kill(Leader), undone),
        around(RemoveByForce, Pause(Coordinator, Dropped), Kill(Coordinator), undone),
        around(RemoveByForce, Pause(TargetNode, Dropped), Kill(Coordinator), undone),
        around(RemoveByForce, Pause(TargetNode, Dropped), Kill(Leader), undone),
        // During a fetch, the source, the target or the leader dies.
        around(OnDemand, Pause(TargetNode, Fetching), Kill(Coordinator), ready),
        around(OnDemand, Pause(TargetNode, Present), Kill(Coordinator), ready),
        around(OnDemand, Pause(TargetNode, Fetching), Kill(TargetNode), ready),
        around(OnDemand, Pause(TargetNode, Present), Kill(TargetNode), ready),
        around(OnDemand, Pause(TargetNode, Fetching), Kill(Leader), ready),
        around(OnDemand, Pause(TargetNode, Present), Kill(Leader), ready),
    ];
    rows.concat()
}

/// Returns the points whose description contains `$CRASH_POINT`, or all points if the variable is not set.
pub(crate) fn chosen() -> Vec<Point> {
    let filter = std::env::var("CRASH_POINT").unwrap_or_default();
    points().into_iter().filter(|point| format!("{point:?}").contains(&filter)).collect()
}
