//! Tests the bugs that can be injected into this crate: each must break its invariant, and only while it is enabled.

#[path = "suite/world.rs"]
#[expect(dead_code, reason = "only the main test suite uses all of the helpers")]
mod world;

use std::sync::Mutex;

use kv_types::controls::{Control, passed, set};
use records::packages::{self, Remove};
use records::{invariants, runs, step_violations};
use world::{FIRST_EPOCH, PACKAGE_BYTES, World, admit_request, job, report, reserve};

/// The enabled bug is global to the process, so the tests must run one at a time.
static CONTROL_LOCK: Mutex<()> = Mutex::new(());

/// Returns the result of `scenario` without the bug and with it. Panics if `scenario` never reaches the injected code.
fn without_and_with<T>(control: Control, scenario: impl Fn() -> T) -> (T, T) {
    let _lock = CONTROL_LOCK.lock().expect("no test panics while it holds the lock");
    set(None);
    let without = scenario();
    set(Some(control));
    let with = scenario();
    assert!(passed() > 0, "{control}: the injected code was not reached");
    set(None);
    (without, with)
}

#[test]
fn marking_ready_without_a_precondition_revives_a_removed_package() {
    #[derive(Debug, PartialEq)]
    struct Outcome {
        committed: bool,
        violations: usize,
    }

    let scenario = || {
        let world = World::default();
        let node = world.node("n1");
        let intent = reserve("p:1", "p", &node);
        world.must(|view| packages::reserve_package(view, &intent));
        world
            .must(|view| packages::present(view, &report(&intent.package, &intent.op, &node), PACKAGE_BYTES));
        // Plan the step to READY, but commit it only after the package has been removed.
        let ready = packages::ready(&world.view(), &intent.package, &intent.op, FIRST_EPOCH)
            .expect("enough nodes have a copy");
        let removal = Remove { package: intent.package.clone(), op: None, reason: "by force".into() };
        world.must(|view| packages::force_remove_as(view, &removal, &records::ownership::Actor::ANONYMOUS));
        let before = world.view();
        let reply = world.kv.apply_txn(ready.txn()).expect("the transaction is valid");
        Outcome {
            committed: reply.value.succeeded,
            violations: step_violations(&before, &world.view()).len(),
        }
    };
    let (without, with) = without_and_with(Control::ReadyWithoutGuard, scenario);
    assert_eq!(without, Outcome { committed: false, violations: 0 });
    assert_eq!(with, Outcome { committed: true, violations: 1 });
}

#[test]
fn checking_the_trigger_outside_the_transaction_creates_two_jobs() {
    #[derive(Debug, PartialEq)]
    struct Outcome {
        committed: [bool; 2],
        invariants_hold: bool,
    }

    let scenario = || {
        let world = World::default();
        let (node, dispatcher) = (world.node("n1"), world.dispatcher("d1"));
        let program = world.package("p:1", &node, "p");
        let view = world.view();
        // Two submissions with the same trigger id are planned on the same view, and then both are committed.
        let submissions = [1, 2].map(|number| admit_request("t", job(number), &program, &dispatcher));
        let plans = submissions
            .map(|intent| runs::admit_run(&view, &intent).expect("the trigger is unused in this view"));
        let committed =
            plans.map(|plan| world.kv.apply_txn(plan.txn()).is_ok_and(|reply| reply.value.succeeded));
        Outcome { committed, invariants_hold: invariants(&world.view()).is_empty() }
    };
    let (without, with) = without_and_with(Control::TriggerOutsideTxn, scenario);
    assert_eq!(without, Outcome { committed: [true, false], invariants_hold: true });
    assert_eq!(with, Outcome { committed: [true, true], invariants_hold: false });
}
