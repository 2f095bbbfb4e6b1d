//! Tests which process the health report names when processes disagree on a cluster-wide setting.

use std::time::Duration;

use records::health::{MAX_REASONS_PER_KIND, Observed, ReasonKind, Replica, assess};
use records::nodes::{self, Register};
use records::record::{Node, Role, Settings};

use crate::world::{Proc, World, node};

#[derive(Clone, Copy)]
struct Setting<'a> {
    key: &'a str,
    value: &'a str,
    /// If the processes disagree, the value with the highest rank is in effect. Without ranks, each uses its own.
    caution_rank: Option<u64>,
}

const WEEK: Setting = Setting { key: "job.retention", value: "7d", caution_rank: Some(7) };
const DAY: Setting = Setting { key: "job.retention", value: "1d", caution_rank: Some(1) };

fn register(world: &World, name: &str, node: Node) -> Proc {
    let lease = world.kv.grant(Duration::from_secs(15)).id;
    let request = Register { name: name.into(), node, lease };
    Proc { me: world.must(|view| nodes::register(view, &request)), lease }
}

fn start(world: &World, name: &str, values: &[Setting]) -> Proc {
    let (mut node, mut settings) = (node(&[Role::Jobmaster], 1, name), Settings::default());
    for Setting { key, value, caution_rank } in values {
        settings.values.insert((*key).to_owned(), (*value).to_owned());
        if let Some(rank) = caution_rank {
            settings.caution.insert((*key).to_owned(), *rank);
        }
    }
    node.settings = settings;
    register(world, name, node)
}

/// Returns each reason's subject, and its text up to the remedy.
fn reported(world: &World, observed: &Observed) -> Vec<String> {
    let reasons = assess(observed, Some(&world.view())).unwrap().reasons.into_iter();
    let reasons = reasons.filter(|reason| reason.kind == ReasonKind::SettingDiffers);
    reasons
        .map(|reason| {
            format!("{}: {}", reason.subject.unwrap_or_default(), reason.text.split(':').next().unwrap())
        })
        .collect()
}

#[test]
fn the_minority_is_named_even_if_its_value_is_in_effect() {
    let (world, observed) = (World::default(), Observed::default());
    // This node reports no settings.
    world.node("released");
    start(&world, "a", &[DAY]);
    assert_eq!(reported(&world, &observed), Vec::<String>::new());
    start(&world, "b", &[WEEK]);
    // In a tie, the value with the higher `caution_rank` counts as the common one, so node a is named.
    let tie = "a: node a has job.retention = 1d, but b has 7d, and 7d decides what is deleted";
    assert_eq!(reported(&world, &observed), [tie]);
    start(&world, "c", &[DAY]);
    let minority =
        "b: node b has job.retention = 7d, but a and 1 more have 1d, and 7d decides what is deleted";
    assert_eq!(reported(&world, &observed), [minority]);
}

#[test]
fn a_process_that_has_left_is_named_only_while_its_value_is_in_effect() {
    let (world, observed) = (World::default(), Observed::default());
    start(&world, "a", &[DAY, Setting { key: "engine", value: "flink", caution_rank: None }]);
    world.kill(&start(
        &world,
        "shorter",
        &[
            Setting { key: "job.retention", value: "1s", caution_rank: Some(0) },
            Setting { key: "engine", value: "process", caution_rank: None },
        ],
    ));
    world.kill(&start(&world, "longer", &[WEEK]));
    let text = "longer: process longer has left with job.retention = 7d, but a has 1d, and 7d decides what is deleted for a \
                day after it left";
    assert_eq!(reported(&world, &observed), [text]);
    world.must(|view| nodes::forget(view, "longer"));
    assert_eq!(reported(&world, &observed), Vec::<String>::new());
}

/// These two settings are published in fields of their own.
#[test]
fn processes_are_also_compared_by_store_quota_and_single_enable() {
    let (world, mut observed) = (World::default(), Observed::default());
    // A quota of 0 means that the replica has not reported one.
    let is_voter = true;
    for (name, quota) in [("r1", 4 << 20), ("r2", 2 << 30), ("silent", 0)] {
        observed.replicas.push(Replica::new(name, is_voter, None).with_settings(Settings::default(), quota));
    }
    for (name, value) in [("d2", true), ("d1", false)] {
        register(&world, name, Node { single_enable: Some(value), ..node(&[Role::Dispatcher], 0, name) });
    }
    let mode = "d1: dispatcher d1 has jobmanager.jobmaster.single.enable = false, but d2 has true, and each uses its own value";
    let quota = "r2: replica r2 has quota = 2GiB, but r1 has 4MiB, and each uses its own value";
    assert_eq!(reported(&world, &observed), [mode, quota]);
}

#[test]
fn a_process_with_many_differing_settings_does_not_hide_another() {
    let world = World::default();
    let keys: Vec<_> = (0..2 * MAX_REASONS_PER_KIND).map(|number| format!("a{number}")).collect();
    // Node b differs in many settings, and node c only in the retention.
    for (name, value, retention) in [("a", "x", WEEK), ("b", "y", WEEK), ("c", "x", DAY)] {
        let values: Vec<_> = keys
            .iter()
            .map(|key| Setting { key: key.as_str(), value, caution_rank: None })
            .chain([retention])
            .collect();
        start(&world, name, &values);
    }
    let reasons = reported(&world, &Observed::default());
    assert_eq!(reasons.len(), MAX_REASONS_PER_KIND + 1, "the last reason summarizes the rest");
    // The list is truncated, so it names every process once before it names any process twice.
    assert!(reasons[1].starts_with("c: "), "{reasons:?}");
}
