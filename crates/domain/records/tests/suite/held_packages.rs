//! Tests the removal of packages that a schedule holds, and how such a holder is told from a job.

use records::migrations::{cancel_removal, stuck_removal};
use records::ownership::Actor;
use records::packages::{self, force_remove_as, package_status, refs};
use records::record::{JobState, Overlap, PackageState};
use records::schedules::ScheduleChange;
use records::{Class, View};

use crate::due_times::model::Model;
use crate::world::{World, admit_request, job, remove_request};

#[test]
fn only_force_removes_a_package_that_a_schedule_holds() {
    let mut model = Model::new(Overlap::Skip);
    model.run_at_minute(1);
    let (running, _) = model.live().remove(0);
    let (view, removal) = (model.world.view(), remove_request("p:1"));
    assert_eq!(
        refs(&view, &removal.package).unwrap().holders(),
        ["schedule s".to_owned(), format!("job {running}")]
    );
    assert_eq!(package_status(&view, &removal.package).unwrap().jobs, [running.to_string()]);
    let rejection = model.world.rejection_of(|view| packages::remove(view, &removal));
    assert!(rejection.text.starts_with("package p:1 is held by schedule s: "), "{rejection}");
    assert!(force_remove_as(&view, &removal, &Actor::ANONYMOUS).is_ok());

    // The run that is left only delays the removal.
    model.request(ScheduleChange::Delete).unwrap();
    assert_eq!(model.world.must(|view| packages::remove(view, &removal)).state, PackageState::Removing);
}

#[test]
fn a_removal_loses_against_a_schedule_that_is_applied_meanwhile() {
    let mut model = Model::new(Overlap::Skip);
    model.request(ScheduleChange::Delete).unwrap();
    let planned = packages::remove(&model.world.view(), &remove_request("p:1")).unwrap();
    model.apply().unwrap();
    assert!(model.world.commit(planned).is_none());
}

#[test]
fn a_removal_is_taken_back_only_while_a_schedule_holds_the_package() {
    let mut model = Model::new(Overlap::Skip);
    let (package, op) = (&model.program.id.clone(), &model.program.op.clone());
    let cancel = |view: &View| cancel_removal(view, package, op, &Actor::ANONYMOUS);
    assert_eq!(stuck_removal(&model.world.view(), package).unwrap(), None);
    model.world.remove_despite_holders(package);
    assert_eq!(stuck_removal(&model.world.view(), package).unwrap().unwrap().op, *op);
    model.world.rejection_of(|view| cancel_removal(view, package, op, &Actor::restricted("bob")));
    model.world.must(cancel);
    assert_eq!(package_status(&model.world.view(), package).unwrap().status, "READY");
    model.run_at_minute(1);
    model.end(JobState::Finished);

    // Once the last pin is gone, a node may be deleting its copy.
    model.world.remove_despite_holders(package);
    let planned = cancel(&model.world.view()).unwrap();
    model.request(ScheduleChange::Delete).unwrap();
    assert!(model.world.commit(planned).is_none());
    assert_eq!(model.world.rejection_of(cancel).class, Class::Removing);
    assert_eq!(stuck_removal(&model.world.view(), package).unwrap(), None);
}

#[test]
fn a_job_with_an_id_like_that_of_a_holder_is_a_job() {
    let world = World::default();
    let (node, dispatcher) = (world.node("n"), world.dispatcher("d"));
    let package = world.package("p:1", &node, "x");
    for (trigger, id) in [("a", 0), ("b", u128::from(u64::MAX)), ("c", 1 << 64)] {
        world.admit(&admit_request(trigger, job(id), &package, &dispatcher));
    }
    let held = world.must(|view| packages::remove(view, &remove_request("p:1"))).refs;
    assert_eq!((held.jobs.len(), held.held_by.len()), (3, 0));
}
