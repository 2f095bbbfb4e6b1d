//! Tests how departed nodes are remembered, and the verdict on a cluster's health. A departed node has either *stopped*
//! cleanly or is *lost*: its lease expired without notice.

use kv_client::record::from_bytes;
use records::health::{
    Alarm, ClusterHealth, ClusterVerdict, MAX_REASONS_PER_KIND, Observed, ReasonKind, Replica, assess,
};
use records::keys::{FrozenKey, NodeKey};
use records::nodes::{self, MAX_DEPARTED};
use records::record::{NodeSeen, Role};
use records::{Class, TxnBuilder};
use serde_json::json;

use crate::world::{FullChecks, Proc, World};

fn stop_at_ms(world: &World, proc: &Proc, now_ms: u64) {
    world.must(|view| nodes::mark_stopped(view, &proc.me, now_ms));
    assert!(world.kv.revoke(proc.lease));
}

#[derive(Debug, PartialEq)]
struct Departed {
    name: String,
    stopped_cleanly: bool,
    left_at_ms: Option<u64>,
}

fn lost(name: &str, left_at_ms: Option<u64>) -> Departed {
    Departed { name: name.into(), stopped_cleanly: false, left_at_ms }
}

fn stopped_at(name: &str, left_at_ms: u64) -> Departed {
    Departed { name: name.into(), stopped_cleanly: true, left_at_ms: Some(left_at_ms) }
}

fn departed(world: &World) -> Vec<Departed> {
    let departed = nodes::departed(&world.view()).unwrap().into_iter();
    departed
        .map(|(name, seen)| Departed { name, stopped_cleanly: seen.stopped, left_at_ms: seen.left_at_ms })
        .collect()
}

/// Returns the observed state of a store with three voters, of which the first `up` respond.
fn with_replicas_up(up: usize) -> Observed {
    let mut observed = Observed::default();
    let is_voter = true;
    let replica = |index| {
        let error = (index > up).then(|| "refused".to_owned());
        Replica::new(format!("r{index}"), is_voter, error)
    };
    observed.replicas = (1..=3).map(replica).collect();
    observed
}

fn kinds(health: &ClusterHealth) -> Vec<ReasonKind> {
    health.reasons.iter().map(|reason| reason.kind).collect()
}

#[test]
fn a_departed_node_is_remembered_until_it_expires_returns_or_is_forgotten() {
    let world = World::default();
    // The lease of the node `keeper` stands in for the retention lease of departures.
    let [a, b, c, keeper] = ["a", "b", "c", "keeper"].map(|name| world.node(name));
    assert_eq!(departed(&world), []);
    world.kill(&a);
    stop_at_ms(&world, &b, 5);
    world.kill(&c);
    // A report that arrives after the lease has expired does not make the stop clean.
    world.must(|view| nodes::mark_stopped(view, &a.me, 6));
    assert_eq!(departed(&world)[..2], [lost("a", None), stopped_at("b", 5)]);

    // `settle_departures` records its last argument as the time at which the lost nodes left. A node that has returned is
    // no longer listed.
    let late = nodes::settle_departures(&world.view(), keeper.lease, 7).unwrap();
    world.node("c");
    assert!(world.commit(late).is_none(), "c has returned since the plan was made");
    let has_more = world.must(|view| nodes::settle_departures(view, keeper.lease, 9));
    assert!(!has_more);
    assert_eq!(departed(&world), [lost("a", Some(9)), stopped_at("b", 5)]);
    assert!(nodes::settle_departures(&world.view(), keeper.lease, 10).unwrap().is_empty());

    // An operator can forget a departed node, but not a live one.
    assert_eq!(world.rejection_of(|view| nodes::forget(view, "c")).class, Class::WrongState);
    assert!(world.must(|view| nodes::forget(view, "a")));
    assert!(!world.must(|view| nodes::forget(view, "a")));
    // Revoking the retention lease expires the remembered departures.
    world.kill(&keeper);
    assert_eq!(departed(&world), [lost("keeper", None)]);
}

#[test]
fn departures_and_reasons_are_bounded() {
    let world = World { full_checks: FullChecks::EveryNthRevision(10001), ..World::default() };
    let keeper = world.node("keeper");
    for number in 0..MAX_DEPARTED as u64 {
        stop_at_ms(&world, &world.node(&format!("stopped-{number:03}")), 100 + number);
    }
    for number in 0..MAX_REASONS_PER_KIND + 2 {
        world.kill(&world.node(&format!("lost-{number:02}")));
    }
    // One transaction cannot settle them all, but ten are enough.
    let mut rounds = (0..10).map(|_| world.must(|view| nodes::settle_departures(view, keeper.lease, 1)));
    assert!(rounds.any(|has_more| !has_more));
    // The 12 lost nodes have displaced the 12 oldest stopped ones.
    let left = departed(&world);
    assert_eq!(left.len(), MAX_DEPARTED);
    assert_eq!(left[0].name.as_str(), "lost-00");
    assert_eq!(left[12].name.as_str(), "stopped-012");
    let reasons = assess(&with_replicas_up(3), Some(&world.view())).unwrap().reasons;
    assert_eq!(reasons.len(), MAX_REASONS_PER_KIND + 1);
    assert!(reasons[MAX_REASONS_PER_KIND].text.starts_with("2 more nodes are lost"), "{reasons:?}");
}

#[test]
fn the_stored_form_of_a_departed_node_is_read() {
    let seen: NodeSeen = from_bytes(include_bytes!("../../testdata/node-seen.json")).unwrap();
    assert!(seen.stopped);
    assert_eq!(seen.left_at_ms, Some(2000));
    assert_eq!(seen.roles, [Role::Jobmaster]);
    assert!(seen.extra.is_empty() && seen.node_address.is_some());
}

#[test]
fn the_state_of_the_replicas_determines_the_verdict() {
    use ReasonKind::{Quorum, ReplicaDown};
    let view = World::default().view();
    // The records can be read only while the store serves requests.
    let (serving, not_serving) = (Some(&view), None);
    let verdict_of = |observed: &Observed, records: Option<&records::View>| {
        let health = assess(observed, records).unwrap();
        (health.verdict, kinds(&health))
    };
    assert_eq!(verdict_of(&with_replicas_up(3), serving), (ClusterVerdict::Healthy, vec![]));
    assert_eq!(
        verdict_of(&with_replicas_up(2), serving),
        (ClusterVerdict::Degraded, vec![Quorum, ReplicaDown])
    );
    assert_eq!(
        verdict_of(&with_replicas_up(1), not_serving),
        (ClusterVerdict::NoQuorum, vec![Quorum, ReplicaDown, ReplicaDown])
    );
    assert_eq!(verdict_of(&with_replicas_up(3), not_serving), (ClusterVerdict::Unavailable, vec![Quorum]));
    let mut observed = with_replicas_up(3);
    let is_voter = false;
    observed.replicas.push(Replica::new("learner", is_voter, Some("refused".into())));
    observed.alarms.push((Alarm::NoSpace, "r1".into()));
    assert_eq!(
        verdict_of(&observed, serving),
        (ClusterVerdict::Degraded, vec![ReplicaDown, ReasonKind::Alarm])
    );
    let mut observed = with_replicas_up(3);
    observed.alarms_error = Some("the request timed out".into());
    assert_eq!(verdict_of(&observed, serving), (ClusterVerdict::Degraded, vec![ReasonKind::Alarm]));
    let mut observed = with_replicas_up(3);
    observed.alarms.push((Alarm::Corrupt, "r1".into()));
    assert_eq!(verdict_of(&observed, not_serving), (ClusterVerdict::Unavailable, vec![ReasonKind::Alarm]));
    assert!(Alarm::NoSpace.describe("r1").contains("free space on its disk, or delete keys"));
    assert!(Alarm::Corrupt.describe("r1").ends_with("see metactl alarm --help"));
    assert_eq!(json!(assess(&with_replicas_up(1), None).unwrap())["verdict"], "no quorum");
}

#[test]
fn lost_nodes_and_packages_degrade_a_cluster_and_a_clean_stop_does_not() {
    let world = World::default();
    let health = || assess(&with_replicas_up(3), Some(&world.view())).unwrap();
    world.dispatcher("d");
    let holder = world.node("a");
    world.package("lib:1", &holder, "content");
    stop_at_ms(&world, &world.node("b"), 1);
    assert_eq!(health().verdict, ClusterVerdict::Healthy, "{:?}", health());

    world.kill(&holder);
    let degraded = health();
    assert_eq!(degraded.verdict, ClusterVerdict::Degraded);
    assert_eq!(kinds(&degraded), [ReasonKind::NodeLost, ReasonKind::NoLiveNode, ReasonKind::PackageLost]);
    assert_eq!(degraded.reasons[2].subject.as_deref(), Some("lib:1"));
    assert!(degraded.reasons[2].text.ends_with("such as a"), "the reason must name node a: {degraded:?}");

    // In a frozen cluster (one that was restored from a snapshot), the freeze replaces these reasons.
    let (key, marker) =
        (FrozenKey::new(&"1".into()), from_bytes(br#"{"v":1,"since_ms":1,"snapshot_revision":1}"#).unwrap());
    world.as_admin().commit(TxnBuilder::new().if_absent(&key).put(&key, &marker).returning(())).unwrap();
    assert_eq!(kinds(&health()), [ReasonKind::Frozen]);
}

#[test]
fn the_failed_probes_of_one_flink_cluster_are_one_reason() {
    let world = World::default();
    for name in ["a", "b", "c"] {
        let me = world.node(name).me;
        let mut record = world.view().get(&NodeKey::new(&me.node)).unwrap().unwrap().value;
        record.flink = Some("flink:8081".into());
        world.must(|view| nodes::update(view, &me, &record));
    }
    let mut observed = with_replicas_up(3);
    observed.flink_errors.extend(["a", "b"].map(|node| (node.to_owned(), "refused".to_owned())));
    let reasons = assess(&observed, Some(&world.view())).unwrap().reasons;
    let texts: Vec<_> = reasons.iter().map(|reason| reason.text.as_str()).collect();
    assert_eq!(texts, ["the Flink cluster at flink:8081 is unreachable from node a and 1 more: refused"]);
}

/// Replica r2 was replaced, but its old host is still running and has contacted a member.
#[test]
fn a_replaced_host_that_connects_degrades_the_cluster() {
    let mut observed = with_replicas_up(3);
    observed.replaced_hosts.insert("r2 on 10.0.0.2".into());
    let health = assess(&observed, Some(&World::default().view())).unwrap();
    assert_eq!(health.verdict, ClusterVerdict::Degraded);
    assert_eq!(kinds(&health), [ReasonKind::ReplacedHost]);
    assert!(health.reasons[0].text.starts_with("the replaced r2 on 10.0.0.2 has tried"));
}

#[test]
fn an_overloaded_replica_or_dispatcher_degrades_the_cluster_until_it_recovers() {
    let (world, mut observed) = (World::default(), with_replicas_up(3));
    let me = world.node("d1").me;
    observed.replicas[1].rejected_work = Some("writes".into());
    world.must(|view| nodes::report_overload(view, &me, Some("lists")));
    let health = assess(&observed, Some(&world.view())).unwrap();
    assert_eq!(health.verdict, ClusterVerdict::Degraded);
    assert_eq!(kinds(&health), vec![ReasonKind::Overloaded; 2]);
    assert!(health.reasons[0].text.starts_with("replica r2 is overloaded and rejects some writes"));
    assert!(health.reasons[1].text.starts_with("dispatcher d1 is overloaded and rejects some lists"));
    world.must(|view| nodes::report_overload(view, &me, None));
    assert_eq!(assess(&with_replicas_up(3), Some(&world.view())).unwrap().verdict, ClusterVerdict::Healthy);
}

#[test]
fn unrepaired_damage_degrades_a_store_whose_members_all_serve() {
    let mut observed = with_replicas_up(3);
    observed.replicas[1].damage = Some("2 unrepaired".into());
    let health = assess(&observed, Some(&World::default().view())).unwrap();
    assert_eq!(health.verdict, ClusterVerdict::Degraded);
    assert_eq!(kinds(&health), [ReasonKind::DiskDamage]);
    assert_eq!(health.reasons[0].text, "replica r2 has damaged records on disk: 2 unrepaired");
}

#[test]
fn a_node_with_a_full_disk_is_reported_and_gets_no_jobs_even_as_the_last_one() {
    let world = World::default();
    let (full, other) = (world.node("full"), world.node("other"));
    let mut record = world.view().get(&NodeKey::new(&full.me.node)).unwrap().unwrap().value;
    record.disk_problem = Some("no space".to_owned());
    world.must(|view| nodes::update(view, &full.me, &record));
    assert_eq!(
        kinds(&assess(&with_replicas_up(3), Some(&world.view())).unwrap()),
        [ReasonKind::NodeDiskFull]
    );
    let is_closed = || world.slots_of(&full).closed;
    assert!(is_closed());
    world.kill(&other);
    assert!(is_closed());
}

#[test]
fn running_processes_without_any_registration_are_not_healthy() {
    let world = World::default();
    let mut observed = with_replicas_up(3);
    let reasons = |observed: &Observed| kinds(&assess(observed, Some(&world.view())).unwrap());
    assert_eq!(reasons(&observed), []);
    observed.clocks.members = 1;
    assert_eq!(reasons(&observed), [ReasonKind::NotRegistered]);
    let node = world.node("a");
    assert_eq!(reasons(&observed), []);
    // Its vote outlasts a clean stop.
    stop_at_ms(&world, &node, 1);
    assert_eq!(reasons(&observed), []);
}
