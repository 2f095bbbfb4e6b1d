//! Tests the read-only queries about packages: what references a package, what a removal would do, whether a node's
//! disk matches its records (*drift*), and whether a package is available on enough nodes.

use records::Class;
use records::keys::{CopyKey, PackageKey};
use records::nodes;
use records::packages::{
    self, Availability, Found, NodePackage, NodeSelector, Published, node_packages, preview, refs, standing,
    unknown_nodes,
};
use records::record::{CopyState, PackageRef, PackageState};

use crate::world::{
    FIRST_EPOCH, PACKAGE_BYTES, Proc, World, admit_request, job, package_id, remove_request, report, reserve,
};

/// The last argument of `preview`.
const FORCED: bool = true;
const NOT_FORCED: bool = false;

/// Returns a package directory that the node itself has published.
fn on_disk(id: &str, op: &str, digest: &str) -> Found {
    let package = package_id(id);
    let published = Published { op: op.into(), digest: digest.into(), bytes: PACKAGE_BYTES, files: 1 };
    Found { name: package.name, version: package.version, published: Some(published) }
}

/// Returns a package directory that a user has created.
fn user_directory(name: &str, version: &str) -> Found {
    Found { name: name.into(), version: version.into(), published: None }
}

/// Sets up a READY package that the running job of run `t` uses. Also returns the job's node, and then the other node.
fn package_in_use() -> (World, PackageRef, Proc, Proc) {
    let world = World::default();
    let (a, b, d) = (world.node("a"), world.node("b"), world.dispatcher("d"));
    let package = world.package("p:1", &a, "x");
    world.admit(&admit_request("t", job(1), &package, &d));
    world.must(|view| records::jobs::drive(view, &crate::world::drive_request(&job(1))));
    let placed = records::jobs::job(&world.view(), &job(1)).unwrap().unwrap().job.placed.clone().unwrap();
    let node = if placed.node == "a" { &a } else { &b };
    if placed.node == "b" {
        world.must(|view| packages::present(view, &report(&package.id, &package.op, &b), PACKAGE_BYTES));
    }
    world.launch(&job(1), node);
    let (job_node, other) = if placed.node == "a" { (a, b) } else { (b, a) };
    (world, package, job_node, other)
}

#[test]
fn refs_list_the_run_job_attempt_and_nodes_that_hold_a_package() {
    let (world, package, job_node, _) = package_in_use();
    let held = refs(&world.view(), &package.id).unwrap();
    assert_eq!(held.op.as_str(), package.op.as_str());
    assert_eq!(held.status, PackageState::Ready);
    assert_eq!(held.jobs.len(), 1);
    assert_eq!(held.jobs[0].job.clone(), job(1));
    assert_eq!(held.jobs[0].run.as_str(), "t");
    assert_eq!(held.uses.len(), 1);
    let using = &held.uses[0];
    assert_eq!(using.node.as_str(), job_node.me.node.as_str());
    assert_eq!(using.holder.as_str(), job(1).as_str());
    assert_eq!(using.run.as_ref().map(|run| run.as_str()), Some("t"));
    assert_eq!(using.attempt, 1);
    assert!(
        held.nodes.iter().any(|hold| hold.node == "a" && hold.status == CopyState::Present && hold.alive)
    );
    assert_eq!(held.holders(), [format!("job {}", job(1)), format!("{} on {}", job(1), job_node.me.node)]);

    // The node dies. Its use expires with its lease, but its copy record and the job's pin remain.
    world.kill(&job_node);
    let held = refs(&world.view(), &package.id).unwrap();
    assert_eq!(held.jobs.len(), 1);
    assert_eq!(held.uses.len(), 0);
    assert!(held.nodes.iter().any(|hold| hold.node == job_node.me.node && !hold.alive));
    assert_eq!(refs(&world.view(), &package_id("p:2")).unwrap_err().class, Class::NotFound);
}

#[test]
fn a_preview_describes_the_removal_and_writes_nothing() {
    let (world, package, job_node, _) = package_in_use();
    let revision = world.view().revision();
    let safe = preview(&world.view(), &remove_request("p:1"), NOT_FORCED).unwrap();
    assert_eq!(safe.from, PackageState::Ready);
    assert_eq!(safe.to, PackageState::Removing);
    assert_eq!(safe.waits_for, refs(&world.view(), &package.id).unwrap().holders());
    assert!(safe.ends.is_empty() && safe.deletes.contains(&"a".to_owned()));
    let forced = preview(&world.view(), &remove_request("p:1"), FORCED).unwrap();
    assert_eq!(forced.to, PackageState::Purging);
    assert_eq!(forced.ends, [format!("{} on {}", job(1), job_node.me.node)]);
    assert!(forced.waits_for.is_empty());
    assert_eq!(world.view().revision(), revision);

    // A preview is rejected where the removal would be, and the real removal matches its preview.
    let creating = reserve("q:1", "q", &job_node);
    world.must(|view| packages::reserve_package(view, &creating));
    assert_eq!(
        preview(&world.view(), &remove_request("q:1"), NOT_FORCED).unwrap_err().class,
        Class::InProgress
    );
    assert_eq!(
        preview(&world.view(), &remove_request("r:1"), NOT_FORCED).unwrap_err().class,
        Class::NotFound
    );
    let removal = world.must(|view| packages::remove(view, &remove_request("p:1")));
    assert_eq!(removal.state, safe.to);
    assert_eq!(removal.refs.holders(), safe.waits_for);
}

/// Returns the only entry in the node's package listing. `disk` is `None` if the node did not respond.
fn only_entry(world: &World, node: &str, disk: Option<&[Found]>) -> NodePackage {
    let mut rows = node_packages(&world.view(), node, disk).unwrap();
    assert_eq!(rows.len(), 1, "{rows:#?}");
    rows.remove(0)
}

#[test]
fn a_record_that_matches_the_disk_is_not_drift() {
    let world = World::default();
    let a = world.node("a");
    let package = world.package("p:1", &a, "x");
    let good = [on_disk("p:1", &package.op, "digest-x")];
    let found = only_entry(&world, "a", Some(&good));
    assert_eq!(found.status, Some("PRESENT"));
    assert_eq!(found.disk.state, "PRESENT");
    assert_eq!(found.package, Some(PackageState::Ready));
    assert!(!found.drift);
    assert_eq!(found.why, None);
    assert_eq!(found.disk.files, 1);
    // If the node does not respond, its disk state is unknown, which is not drift.
    let found = only_entry(&world, "a", None);
    assert_eq!(found.disk.state, "UNKNOWN");
    assert!(!found.drift);
    assert_eq!(found.status, Some("PRESENT"));
    // Directories that a user created are listed, even with invalid names.
    let disk = [
        good[0].clone(),
        user_directory("no name!", "x"),
        user_directory("q", "1"),
        user_directory("file", ""),
    ];
    let rows = node_packages(&world.view(), "a", Some(&disk)).unwrap();
    assert_eq!(rows.len(), 4);
    let unregistered: Vec<_> = rows.iter().filter(|row| row.disk.state == "UNREGISTERED").collect();
    assert_eq!(unregistered.len(), 3);
    assert!(unregistered.iter().all(|row| !row.drift && row.status.is_none()));
    // The listing of node b does not include the copies of node a.
    assert_eq!(node_packages(&world.view(), "b", Some(&[])).unwrap(), []);
}

#[test]
fn each_mismatch_of_record_and_disk_is_reported_as_drift_with_its_reason() {
    let world = World::default();
    let a = world.node("a");
    let package = world.package("p:1", &a, "x");
    let assert_drift = |disk: &[Found], why: &str| {
        let found = only_entry(&world, "a", Some(disk));
        let reason = found.why.unwrap_or_default();
        assert!(found.drift && reason.contains(why), "{why}: {reason}");
    };
    assert_drift(&[], "says PRESENT, but the copy is not on disk");
    assert_drift(&[on_disk("p:1", "other", "digest-x")], "operation op-x, but the disk has other");
    assert_drift(&[on_disk("p:1", &package.op, "digest-y")], "manifest digest-x, but the disk has digest-y");
    assert_drift(&[user_directory("p", "1")], "did not publish");
    // A copy that is recorded as CORRUPT may be on disk. One that is recorded as FAILED may not.
    let copy = report(&package.id, &package.op, &a);
    world.must(|view| packages::corrupt(view, &copy, "app.jar CORRUPT"));
    let damaged = only_entry(&world, "a", Some(&[on_disk("p:1", &package.op, "digest-x")]));
    assert_eq!(damaged.status, Some("CORRUPT"));
    assert!(!damaged.drift);
    assert_eq!(damaged.error.as_deref(), Some("app.jar CORRUPT"));
    world.must(|view| packages::failed(view, &copy, "no source"));
    assert_drift(&[on_disk("p:1", &package.op, "digest-x")], "says FAILED, but the copy is on disk");
    assert!(!only_entry(&world, "a", Some(&[])).drift, "a FAILED record with no files is consistent");
    // Files on disk that have no copy record.
    let disk = [on_disk("q:1", "gone", "digest-q")];
    let rows = node_packages(&world.view(), "b", Some(&disk)).unwrap();
    assert!(rows[0].drift && rows[0].why.as_ref().unwrap().contains("operation gone, which has no record"));
    assert_eq!(rows[0].package, None);
    assert_eq!(rows[0].status, None);
    let rows = node_packages(&world.view(), "b", Some(&[on_disk("p:1", &package.op, "digest-x")])).unwrap();
    assert!(rows[0].why.as_ref().unwrap().contains("on disk, but has no record"));
}

#[test]
fn a_dead_node_is_listed_from_its_records() {
    let world = World::default();
    let a = world.node("a");
    world.package("p:1", &a, "x");
    world.kill(&a);
    let found = only_entry(&world, "a", None);
    assert_eq!(found.status, Some("PRESENT"));
    assert!(!found.alive);
    assert_eq!(found.disk.state, "UNKNOWN");
}

#[test]
fn a_node_selector_parses_all_majority_and_lists_of_names() {
    assert_eq!("all".parse::<NodeSelector>().unwrap(), NodeSelector::All);
    assert_eq!("majority".parse::<NodeSelector>().unwrap(), NodeSelector::Majority);
    assert_eq!("a, b".parse::<NodeSelector>().unwrap(), NodeSelector::Named(vec!["a".into(), "b".into()]));
    for bad in ["", "a,,b", ",", "a/b", "a b"] {
        assert_eq!(bad.parse::<NodeSelector>().unwrap_err().class, Class::BadRequest, "{bad:?}");
    }
}

#[test]
fn a_package_is_usable_once_enough_live_nodes_have_a_copy() {
    let world = World::default();
    let (a, b, c) = (world.node("a"), world.node("b"), world.node("c"));
    let id = package_id("p:1");
    let availability = |wanted: &NodeSelector| standing(&world.view(), &id, wanted).unwrap();
    assert_eq!(availability(&NodeSelector::All), Availability::Absent);
    let mut create = reserve("p:1", "x", &a);
    create.targets = packages::Targets::Live;
    create.policy = records::record::Policy::Majority;
    world.must(|view| packages::reserve_package(view, &create));
    let Availability::Waiting { state, present, needed, missing, .. } = availability(&NodeSelector::All)
    else {
        panic!("no node has a copy yet")
    };
    assert_eq!(state, PackageState::Creating);
    assert_eq!(present, 0);
    assert_eq!(needed, 3);
    assert_eq!(missing.len(), 3);
    for node in [&a, &b] {
        world.must(|view| packages::present(view, &report(&id, &create.op, node), PACKAGE_BYTES));
    }
    assert!(matches!(availability(&NodeSelector::Majority), Availability::Waiting { .. }), "not READY yet");
    world.must(|view| packages::ready(view, &id, &create.op, FIRST_EPOCH));
    assert_eq!(
        availability(&NodeSelector::Majority),
        Availability::Usable { on: vec!["a".into(), "b".into()] }
    );
    let named = "a,c".parse().unwrap();
    let Availability::Waiting { missing, .. } = availability(&named) else { panic!("node c has no copy") };
    assert_eq!(missing, [("c".to_owned(), "waiting".to_owned())]);
    world.must(|view| packages::failed(view, &report(&id, &create.op, &c), "disk full"));
    let Availability::Waiting { missing, .. } = availability(&NodeSelector::All) else {
        panic!("node c has no copy")
    };
    assert_eq!(missing, [("c".to_owned(), "FAILED: disk full".to_owned())]);
    // `All` stops waiting for a dead target, as a create does. A selector that names the node keeps waiting.
    world.kill(&c);
    assert!(matches!(availability(&NodeSelector::All), Availability::Usable { .. }));
    assert!(matches!(availability(&named), Availability::Waiting { .. }));
    // A copy on a dead node does not count.
    world.kill(&b);
    assert_eq!(availability(&NodeSelector::All), Availability::Usable { on: vec!["a".into()] });
    world.kill(&a);
    assert!(
        matches!(availability(&NodeSelector::All), Availability::Waiting { needed: 1, .. }),
        "at least one copy is needed, even with no live node"
    );
}

#[test]
fn waiting_ends_when_the_package_is_removed_or_its_create_fails() {
    let world = World::default();
    let a = world.node("a");
    let package = world.package("p:1", &a, "x");
    let end_reason = |id: &str| match standing(&world.view(), &package_id(id), &NodeSelector::All).unwrap() {
        Availability::Over { why } => why,
        other => panic!("{other:?}"),
    };
    world.must(|view| packages::remove(view, &remove_request("p:1")));
    assert_eq!(end_reason("p:1"), "p:1 is being removed: removed");
    world.must(|view| {
        packages::force_remove_as(view, &remove_request("p:1"), &records::ownership::Actor::ANONYMOUS)
    });
    assert!(end_reason("p:1").starts_with("p:1 is being removed"));
    let create = reserve("q:1", "q", &a);
    world.must(|view| packages::reserve_package(view, &create));
    world.must(|view| {
        packages::abort(view, &create.package, &create.op, FIRST_EPOCH, "node a failed: disk full")
    });
    assert_eq!(end_reason("q:1"), "creating q:1 failed: node a failed: disk full");
    // `unknown_nodes` returns the names in a selector that match no node.
    let view = world.view();
    let unknown =
        |id: &str, names: &str| unknown_nodes(&view, &package_id(id), &names.parse().unwrap()).unwrap();
    assert_eq!(unknown("q:1", "a,b"), ["b"]);
    assert_eq!(unknown("q:1", "all"), Vec::<String>::new());
    // The records of p:1 still exist, because node a has not yet deleted its copy.
    assert!(view.get(&CopyKey::new(&package.id, &"a".into())).unwrap().is_some());
    assert!(view.get(&PackageKey::new(&package.id)).unwrap().is_some());
    assert_eq!(nodes::nodes_line(&view).unwrap(), "live nodes: a");
}
