//! Tests that a process of an unsupported release cannot run unnoticed beside this one, whichever starts first.

use std::time::Duration;

use records::Class;
use records::health::{ClusterVerdict, Observed, Replica, assess};
use records::nodes::{Register, register, register_unless_reserved};
use records::record::{Node, Role};

use crate::world::{NO_LEASE, Proc, World, node};

fn request(world: &World, name: &str, role: Role, version: &str) -> Register {
    let lease = world.kv.grant(Duration::from_secs(15)).id;
    let node = Node { version: version.to_owned(), ..node(&[role], 1, &format!("{name}-{lease}")) };
    Register { name: name.to_owned(), node, lease }
}

fn start(world: &World, request: &Register) -> Proc {
    Proc { me: world.must(|view| register_unless_reserved(view, request, None)), lease: request.lease }
}

#[test]
fn no_process_registers_until_the_lease_of_an_old_one_has_ended() {
    let world = World::default();
    let old = start(&world, &request(&world, "d", Role::Dispatcher, "0.6.0+0df8c452"));
    // The first is the old process's successor after a full stop.
    let waiting = [("d", Role::Dispatcher), ("n", Role::Jobmaster)]
        .map(|(name, role)| request(&world, name, role, "0.8.0"));
    for request in &waiting {
        let rejection = world.rejection_of(|view| register_unless_reserved(view, request, None));
        assert_eq!(rejection.class, Class::NotYet);
        assert!(rejection.text.starts_with("dispatcher d has version 0.6.0+0df8c452,"), "{rejection}");
    }
    world.kill(&old);
    for request in &waiting {
        start(&world, request);
    }
}

#[test]
fn neither_the_previous_release_nor_a_record_without_a_lease_delays_a_registration() {
    let world = World::default();
    start(&world, &request(&world, "a", Role::Jobmaster, "0.7.0+16538ec6"));
    let copied = Register { lease: NO_LEASE, ..request(&world, "b", Role::Jobmaster, "0.5.0") };
    // This bypasses the world's checks, for which such a record is a violation.
    world.kv.apply_txn(register(&world.view(), &copied).unwrap().txn()).unwrap();
    let new = request(&world, "c", Role::Jobmaster, "0.8.0");
    assert!(register_unless_reserved(&world.view(), &new, None).is_ok());
}

#[test]
fn an_old_process_that_joins_later_degrades_the_cluster() {
    let world = World::default();
    let new = request(&world, "new", Role::Jobmaster, "0.8.0");
    let registered = start(&world, &new);
    // An old process has no such check.
    let old = request(&world, "old", Role::Jobmaster, "0.4.0");
    world.must(|view| register(view, &old));
    // The retry after a lost response still finds its own record.
    assert_eq!(start(&world, &new).me, registered.me);

    let replica = |name: &str, version: &str| Replica::new(name, true, None).with_version(version);
    let replicas = vec![replica("r1", "0.8.0"), replica("r2", "0.5.0"), replica("r3", "")];
    let health = assess(&Observed { replicas, ..Observed::default() }, Some(&world.view())).unwrap();
    assert_eq!(health.verdict, ClusterVerdict::Degraded);
    let old = health.reasons.iter().filter(|reason| reason.text.ends_with("upgrades.md#older-clusters"));
    let old: Vec<_> = old.filter_map(|reason| reason.text.split(',').next()).collect();
    assert_eq!(old, ["replica r2 has version 0.5.0", "node old has version 0.4.0"]);
}

#[test]
fn a_stray_old_process_keeps_out_only_newcomers() {
    let world = World::default();
    let upgraded = start(&world, &request(&world, "a", Role::Jobmaster, "0.8.0"));
    start(&world, &request(&world, "stray", Role::Jobmaster, "0.5.0"));
    world.kill(&upgraded);
    start(&world, &request(&world, "a", Role::Jobmaster, "0.8.0"));
    let newcomer = request(&world, "b", Role::Jobmaster, "0.8.0");
    let rejection = world.rejection_of(|view| register_unless_reserved(view, &newcomer, None));
    assert_eq!(rejection.class, Class::NotYet);
}
