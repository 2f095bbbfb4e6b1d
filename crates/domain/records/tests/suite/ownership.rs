//! Tests that records keep their creator, and that ownership holds against concurrent transactions.

use kv_client::record::from_bytes;
use records::jobs::{self, Cancel};
use records::keys::{JobKey, PackageKey, RunOwnerKey, RunTokenKey};
use records::ownership::{Actor, Owned};
use records::packages::{self, Remove, Reserve, content_version, force_remove_as, reserve_package};
use records::record::{FlinkJob, Package, PackageRef};
use records::runs::{self, Advance, Delete};

use crate::world::{FIRST_EPOCH, PACKAGE_BYTES, Proc, World, admit_request, job, report, reserve, trigger};

fn users() -> (Actor, Actor) {
    (Actor::restricted("alice"), Actor::restricted("bob"))
}

/// Creates a READY package that belongs to `actor`.
fn package_of(world: &World, actor: &Actor, id: &str, node: &Proc) -> PackageRef {
    let request = reserve(id, "x", node);
    world.must(|view| reserve_package(view, &Reserve { actor: actor.clone(), ..request.clone() }));
    world.must(|view| packages::present(view, &report(&request.package, &request.op, node), PACKAGE_BYTES));
    world.must(|view| packages::ready(view, &request.package, &request.op, FIRST_EPOCH));
    PackageRef::new(request.package, request.op)
}

#[test]
fn the_creator_of_a_run_survives_its_completion_and_deletion() {
    let world = World::default();
    let (alice, bob) = users();
    let request =
        admit_request("t", job(1), &world.package("p:1", &world.node("n"), "x"), &world.dispatcher("d"));
    let admit_as = |view: &records::View, actor: &Actor| {
        let mut request = request.clone();
        request.submission.actor = actor.clone();
        runs::admit_run(view, &request)
    };
    // Both users submit the same trigger id. Bob plans first, but Alice commits first.
    let racing = admit_as(&world.view(), &bob).unwrap();
    world.must(|view| admit_as(view, &alice));
    assert_eq!(world.commit(racing), None);
    assert!(world.rejection_of(|view| admit_as(view, &bob)).text.contains("belongs to user alice"));

    let cancel = Cancel { job: job(1), reason: String::new(), retention: 0, now_ms: 0 };
    world.must(|view| jobs::request_cancel(view, &cancel));
    assert_eq!(world.view().get(&JobKey::new(&job(1))).unwrap().unwrap().created_by(), Some("alice"));
    let trigger = trigger("t");
    let is_alices =
        || world.view().get(&RunTokenKey::new(&trigger)).unwrap().unwrap().created_by() == Some("alice");
    let epoch = world.view().created_at(&RunOwnerKey::new(&trigger)).unwrap().unwrap();
    let advance =
        Advance { trigger: trigger.clone(), epoch, run_retention: 0, token_retention: 0, now_ms: 0 };
    world.must(|view| runs::advance(view, &advance));
    assert!(is_alices());
    let delete = Delete { trigger: trigger.clone(), token_retention: 0, job_retention: 0, now_ms: 0 };
    world.must(|view| runs::delete(view, &delete));
    assert!(is_alices());
}

#[test]
fn a_record_without_a_creator_needs_an_admin() {
    let world = World::default();
    let (alice, _) = users();
    let node = world.node("n");
    // `World::package` records no creator. Alice may neither change that package nor add a version to its name.
    let key = PackageKey::new(&world.package("p:1", &node, "x").id);
    assert!(alice.check(&world.view(), &key).unwrap_err().text.contains("no recorded owner"));
    world.rejection_of(|view| {
        reserve_package(view, &Reserve { actor: alice.clone(), ..reserve("p:2", "y", &node) })
    });
    assert_eq!(Actor::admin("root").check(&world.view(), &key), Ok(()));
}

#[test]
fn two_users_cannot_both_get_a_version_of_a_new_name() {
    let world = World::default();
    let (alice, bob) = users();
    let node = world.node("n");
    let racing =
        reserve_package(&world.view(), &Reserve { actor: bob.clone(), ..reserve("p:9.0.0", "y", &node) })
            .unwrap();
    package_of(&world, &alice, "p:1.0.0", &node);
    assert_eq!(world.commit(racing), None);
    let rejection = world.rejection_of(|view| {
        reserve_package(view, &Reserve { actor: bob.clone(), ..reserve("p:9.0.0", "y", &node) })
    });
    assert!(rejection.text.contains("name p belongs to user alice"), "{rejection}");
}

#[test]
fn users_share_a_name_whose_versions_hash_their_content() {
    let world = World::default();
    let (alice, bob) = users();
    let node = world.node("n");
    let id = |content| format!("cp-app.jar:{}", content_version("app.jar", content));
    package_of(&world, &alice, &id("x"), &node);
    // Bob may add a version to the name, but only with the content that the version hashes.
    let forged = world.rejection_of(|view| {
        reserve_package(view, &Reserve { actor: bob.clone(), ..reserve(&id("y"), "z", &node) })
    });
    assert!(forged.text.contains("is reserved"), "{forged}");
    world
        .must(|view| reserve_package(view, &Reserve { actor: bob.clone(), ..reserve(&id("y"), "y", &node) }));
}

#[test]
fn an_owners_forced_removal_fails_if_a_run_is_admitted_first() {
    let world = World::default();
    let (alice, _) = users();
    let package = package_of(&world, &alice, "p:1", &world.node("n"));
    let remove = Remove { package: package.id.clone(), op: None, reason: String::new() };
    // A user who is not an admin may force a removal only while no job has pinned the package.
    let racing = force_remove_as(&world.view(), &remove, &alice).unwrap();
    world.admit(&admit_request("t", job(1), &package, &world.dispatcher("d")));
    assert!(world.commit(racing).is_none());
    world.rejection_of(|view| force_remove_as(view, &remove, &alice));
}

#[test]
fn stored_records_with_a_creator_are_parsed() {
    let package: Package = from_bytes(include_bytes!("../../testdata/package-with-creator.json")).unwrap();
    let job: FlinkJob = from_bytes(include_bytes!("../../testdata/flink-job.json")).unwrap();
    assert_eq!(package.created_by(), Some("alice"));
    assert_eq!(job.created_by(), Some("alice"));
    assert_eq!(job.submitted_at_ms, 1000);
}
