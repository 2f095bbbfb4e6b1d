//! Tests how departed nodes are remembered, and the verdict on a cluster's health.

use meta_client::record::from_bytes;
use records::health::{
    Alarm, ClusterHealth, ClusterVerdict, MAX_REASONS_PER_KIND, Observed, ReasonKind, Replica, assess,
};
use records::keys::{FrozenKey, NodeKey};
use records::nodes::{self, MAX_DEPARTED};
use records::record::{NodeSeen, Role};
use records::{Class, TxnBuilder};
use serde_json::json;

use crate::world::{Proc, World, node};

fn stop(world: &World, proc: &Proc, now_ms: u64) {
    world.must(|view| nodes::mark_stopped(view, &proc.me, now_ms));
    assert!(world.kv.revoke(proc.lease));
}

/// Returns the name, whether it stopped cleanly, and the time of each departed node.
fn departed(world: &World) -> Vec<(String, bool, Option<u64>)> {
    let departed = nodes::departed(&world.view()).unwrap().into_iter();
    departed.map(|(name, seen)| (name, seen.stopped, seen.left_at_ms)).collect()
}

/// Returns the observed state of a store with three voters, of which the first `up` respond.
fn store(up: usize) -> Observed {
    let mut observed = Observed::default();
    let replica = |index| Replica::new(format!("r{index}"), true, (index > up).then(|| "refused".to_owned()));
    observed.replicas = (1..=3).map(replica).collect();
    observed
}

fn kinds(health: &ClusterHealth) -> Vec<ReasonKind> {
    health.reasons.iter().map(|reason| reason.kind).collect()
}

#[test]
fn a_departed_node_is_remembered_until_it_expires_returns_or_is_forgotten() {
    let world = World::default();
    let [a, b, c, keeper] = ["a", "b", "c", "keeper"].map(|name| world.server(name));
    assert_eq!(departed(&world), []);
    world.kill(&a);
    stop(&world, &b, 5);
    world.kill(&c);
    world.must(|view| nodes::mark_stopped(view, &a.me, 6));
    assert_eq!(departed(&world)[..2], [("a".into(), false, None), ("b".into(), true, Some(5))]);

    // `settle_departures` records when the lost nodes left. A node that has returned is no longer listed.
    let late = nodes::settle_departures(&world.view(), keeper.lease, 7).unwrap();
    world.server("c");
    assert!(world.commit(late).is_none(), "c has returned since the plan was made");
    assert!(!world.must(|view| nodes::settle_departures(view, keeper.lease, 9)));
    assert_eq!(departed(&world), [("a".into(), false, Some(9)), ("b".into(), true, Some(5))]);
    assert!(nodes::settle_departures(&world.view(), keeper.lease, 10).unwrap().is_empty());

    // An operator can forget a departed node, but not a live one.
    assert_eq!(world.rejection_of(|view| nodes::forget(view, "c")).class, Class::WrongState);
    assert!(world.must(|view| nodes::forget(view, "a")));
    assert!(!world.must(|view| nodes::forget(view, "a")));
    // The lease of the node `keeper` stands in for the retention lease.
    world.kill(&keeper);
    assert_eq!(departed(&world), [("keeper".into(), false, None)]);
}

#[test]
fn a_process_of_an_earlier_release_is_not_mistaken_for_its_predecessor() {
    let world = World::default();
    let (first, keeper) = (world.server("a"), world.server("keeper"));
    world.kill(&first);
    let (key, old_release_record) = (NodeKey::new(&"a".into()), node(&[Role::Jobmaster], 1, "released"));
    world
        .commit(
            TxnBuilder::new()
                .if_absent(&key)
                .put_leased(&key, &old_release_record, keeper.lease)
                .returning(()),
        )
        .unwrap();
    world.must(|view| nodes::settle_departures(view, keeper.lease, 1));
    world.kill(&keeper);
    assert_eq!(departed(&world), [("keeper".into(), false, None)]);
}

#[test]
fn departures_and_reasons_are_bounded() {
    let world = World { skipped_checks: 10_000, ..World::default() };
    let keeper = world.server("keeper");
    for number in 0..MAX_DEPARTED as u64 {
        stop(&world, &world.server(&format!("stopped-{number:03}")), 100 + number);
    }
    for number in 0..MAX_REASONS_PER_KIND + 2 {
        world.kill(&world.server(&format!("lost-{number:02}")));
    }
    let mut rounds = (0..10).map(|_| world.must(|view| nodes::settle_departures(view, keeper.lease, 1)));
    assert!(rounds.any(|has_more| !has_more));
    let left = departed(&world);
    assert_eq!(
        (left.len(), left[0].0.as_str(), left[12].0.as_str()),
        (MAX_DEPARTED, "lost-00", "stopped-012")
    );
    let reasons = assess(&store(3), Some(&world.view())).unwrap().reasons;
    assert_eq!(reasons.len(), MAX_REASONS_PER_KIND + 1);
    assert!(reasons[MAX_REASONS_PER_KIND].text.starts_with("2 more nodes are lost"), "{reasons:?}");
}

#[test]
fn the_stored_form_of_a_departed_node_is_read() {
    let seen: NodeSeen = from_bytes(include_bytes!("../../testdata/node-seen.json")).unwrap();
    assert_eq!((seen.stopped, seen.left_at_ms, seen.roles), (true, Some(2000), vec![Role::Jobmaster]));
    assert!(seen.extra.is_empty() && seen.node_address.is_some());
}

#[test]
fn the_state_of_the_replicas_determines_the_verdict() {
    use ReasonKind::{Quorum, ReplicaDown};
    let view = World::default().view();
    let verdict_of = |observed: &Observed, serves: bool| {
        let health = assess(observed, serves.then_some(&view)).unwrap();
        (health.verdict, kinds(&health))
    };
    assert_eq!(verdict_of(&store(3), true), (ClusterVerdict::Healthy, vec![]));
    assert_eq!(verdict_of(&store(2), true), (ClusterVerdict::Degraded, vec![Quorum, ReplicaDown]));
    assert_eq!(
        verdict_of(&store(1), false),
        (ClusterVerdict::NoQuorum, vec![Quorum, ReplicaDown, ReplicaDown])
    );
    assert_eq!(verdict_of(&store(3), false), (ClusterVerdict::Unavailable, vec![Quorum]));
    let mut observed = store(3);
    observed.replicas.push(Replica::new("learner", false, Some("refused".into())));
    observed.alarms.push((Alarm::NoSpace, "r1".into()));
    assert_eq!(verdict_of(&observed, true), (ClusterVerdict::Degraded, vec![ReplicaDown, ReasonKind::Alarm]));
    let mut observed = store(3);
    observed.alarms_error = Some("the request timed out".into());
    assert_eq!(verdict_of(&observed, true), (ClusterVerdict::Degraded, vec![ReasonKind::Alarm]));
    let mut observed = store(3);
    observed.alarms.push((Alarm::Corrupt, "r1".into()));
    assert_eq!(verdict_of(&observed, false), (ClusterVerdict::Unavailable, vec![ReasonKind::Alarm]));
    assert!(Alarm::NoSpace.describe("r1").contains("free space on its disk, or delete keys"));
    assert!(Alarm::Corrupt.describe("r1").ends_with("see metactl alarm --help"));
    assert_eq!(json!(assess(&store(1), None).unwrap())["verdict"], "no quorum");
}

#[test]
fn lost_nodes_and_packages_degrade_a_cluster_and_a_clean_stop_does_not() {
    let world = World::default();
    let health = || assess(&store(3), Some(&world.view())).unwrap();
    world.dispatcher("d");
    let holder = world.server("a");
    world.package("lib:1", &holder, "content");
    stop(&world, &world.server("b"), 1);
    assert_eq!(health().verdict, ClusterVerdict::Healthy, "{:?}", health());

    world.kill(&holder);
    let degraded = health();
    assert_eq!(degraded.verdict, ClusterVerdict::Degraded);
    assert_eq!(kinds(&degraded), [ReasonKind::NodeLost, ReasonKind::NoServerNode, ReasonKind::PackageLost]);
    assert_eq!(degraded.reasons[2].subject.as_deref(), Some("lib:1"));
    assert!(degraded.reasons[2].text.ends_with("such as a"), "{degraded:?}");

    let (key, marker) =
        (FrozenKey::new(&"1".into()), from_bytes(br#"{"v":1,"since_ms":1,"snapshot_revision":1}"#).unwrap());
    world.as_admin().commit(TxnBuilder::new().if_absent(&key).put(&key, &marker).returning(())).unwrap();
    assert_eq!(kinds(&health()), [ReasonKind::Frozen]);
}

#[test]
fn only_a_current_failure_of_the_flink_probe_is_a_reason() {
    let world = World::default();
    let mut rows = Vec::new();
    for (name, failed_at) in [("a", 9), ("b", 9), ("c", 8)] {
        let me = world.server(name).me;
        let mut record = world.view().get(&NodeKey::new(&me.node)).unwrap().unwrap().value;
        record.flink = Some("flink:8081".into());
        world.must(|view| nodes::update(view, &me, &record));
        let error = json!({ "at": failed_at, "text": "refused" });
        rows.push(json!({ "node": name, "name": "flink-probe", "last-run": 9, "last-error": error }));
    }
    let mut observed = store(3);
    #[allow(deprecated)]
    observed.add_reconcilers(&rows);
    let reasons = assess(&observed, Some(&world.view())).unwrap().reasons;
    let texts: Vec<_> = reasons.iter().map(|reason| reason.text.as_str()).collect();
    assert_eq!(texts, ["the Flink cluster at flink:8081 is unreachable from node a and 1 more: refused"]);
}

#[test]
fn a_replaced_host_that_connects_degrades_the_cluster() {
    let mut observed = store(3);
    observed.replaced_hosts.insert("r2 on 10.0.0.2".into());
    let health = assess(&observed, Some(&World::default().view())).unwrap();
    assert_eq!((health.verdict, kinds(&health)), (ClusterVerdict::Degraded, vec![ReasonKind::ReplacedHost]));
    assert!(health.reasons[0].text.starts_with("the replaced r2 on 10.0.0.2 has tried"));
}

#[test]
fn an_overloaded_replica_or_dispatcher_degrades_the_cluster_until_it_recovers() {
    let (world, mut observed) = (World::default(), store(3));
    let me = world.server("d1").me;
    observed.replicas[1].rejected_work = Some("writes".into());
    world.must(|view| nodes::report_overload(view, &me, Some("lists")));
    let health = assess(&observed, Some(&world.view())).unwrap();
    assert_eq!((health.verdict, kinds(&health)), (ClusterVerdict::Degraded, vec![ReasonKind::Overloaded; 2]));
    assert!(health.reasons[0].text.starts_with("replica r2 is overloaded and rejects some writes"));
    assert!(health.reasons[1].text.starts_with("dispatcher d1 is overloaded and rejects some lists"));
    world.must(|view| nodes::report_overload(view, &me, None));
    assert_eq!(assess(&store(3), Some(&world.view())).unwrap().verdict, ClusterVerdict::Healthy);
}

#[test]
fn unrepaired_damage_degrades_a_store_whose_members_all_serve() {
    let mut observed = store(3);
    observed.replicas[1].damage = Some("2 unrepaired".into());
    let health = assess(&observed, Some(&World::default().view())).unwrap();
    assert_eq!((health.verdict, kinds(&health)), (ClusterVerdict::Degraded, vec![ReasonKind::DiskDamage]));
    assert_eq!(health.reasons[0].text, "replica r2 has damaged records on disk: 2 unrepaired");
}

#[test]
fn a_node_with_a_full_disk_is_reported_and_gets_no_jobs_even_as_the_last_one() {
    let world = World::default();
    let (full, other) = (world.server("full"), world.server("other"));
    let mut record = world.view().get(&NodeKey::new(&full.me.node)).unwrap().unwrap().value;
    record.set_disk_problem(Some("no space"));
    world.must(|view| nodes::update(view, &full.me, &record));
    assert_eq!(kinds(&assess(&store(3), Some(&world.view())).unwrap()), [ReasonKind::NodeDiskFull]);
    let is_closed = || records::jobs::free_slots(&world.view(), None).unwrap()[&full.me].closed;
    assert!(is_closed());
    world.kill(&other);
    assert!(is_closed());
}
