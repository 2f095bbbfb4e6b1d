//! Tests the scheduler: order, reservations, quotas, time limits, secrets and wait reasons.

mod applications;
pub(crate) mod cluster;
mod costs;
mod odd_nodes;
mod property;
mod replacements;
mod standbys;

use kv_client::TypedKey;
use kv_client::record::{from_bytes, to_bytes};
use records::jobs;
use records::keys::{JobKey, SealedSecretsKey, SecretGrantKey, SecretKey};
use records::ownership::Actor;
use records::record::{
    Encrypted, Job, JobOwner, JobState, Node, Placed, Quota, Resources, SealedSecrets, Secret, SecretGrant,
};
use records::secrets::{self, PutSecret};
use records::{Class, TxnBuilder, testing};
use serde_json::{Value, json};

use self::cluster::{Capacity, Cluster, FakeCipher, GIB, KNOWN_KEY, Slots};
use crate::world::{FullChecks, NOW_MS, without_hold};

/// Returns a cluster with one dispatcher and the node `a` in zone `x`, which has 4 GiB and 4 CPUs.
fn with_slots(slots: u64) -> Cluster {
    let mut cluster = Cluster::with_dispatchers(1);
    cluster.start_in_zone("a", Capacity { slots, gib: 4, cpus: 4 }, "x");
    cluster
}

#[test]
fn jobs_start_by_priority_and_then_by_age() {
    let mut cluster = with_slots(1);
    let [low, old, young, high] =
        [10, 50, 50, 70].map(|priority| cluster.submit("u", Slots(1), json!({ "priority": priority })));
    for id in [high, old, young, low] {
        assert_eq!(cluster.tick(), std::slice::from_ref(&id));
        cluster.finish(&id);
    }
}

/// The job `wide` is blocked until `running` ends, which its time limit guarantees within 60 s. A later job may use the
/// two free slots only if it ends before then, or if it leaves three slots for `wide`.
#[test]
fn a_later_job_is_backfilled_only_if_it_does_not_delay_a_blocked_one() {
    let mut cluster = with_slots(4);
    let running = cluster.submit("u", Slots(2), json!({ "timeLimit": "60s" }));
    cluster.tick();
    let wide = cluster.submit("u", Slots(3), json!({}));
    let long = cluster.submit("u", Slots(2), json!({ "timeLimit": "90s" }));
    cluster.assert_waits(&long, "reserved for a job that is ahead");
    let (short, spare) = (
        cluster.submit("u", Slots(1), json!({ "timeLimit": "30s" })),
        cluster.submit("u", Slots(1), json!({})),
    );
    assert_eq!(
        cluster.tick(),
        [short.clone(), spare],
        "the short job ends in time, and the wide job does not need the spare job's slot"
    );
    cluster.finish(&short);
    let late = cluster.submit("u", Slots(1), json!({}));
    cluster.assert_waits(&late, "reserved");
    cluster.finish(&running);
    assert_eq!(cluster.tick(), [wide]);
}

#[test]
fn a_drained_job_prefers_a_recently_rebooted_node() {
    // During a rolling reboot, the node `waiting` has yet to reboot, so a job that moves there would have to move
    // again. A node counts as rebooted for 24 hours after its start.
    for (hours_ago, expected) in [(1, "rebooted"), (25, "waiting")] {
        let mut cluster = with_slots(1);
        let id = cluster.submit("u", Slots(1), json!({}));
        cluster.start_in_zone("waiting", Capacity { slots: 8, gib: 1, cpus: 1 }, "y");
        // Close the larger node for one tick, so that the job starts on node `a`.
        cluster.world.must(|view| records::nodes::drain(view, "waiting", NOW_MS, None));
        cluster.tick();
        cluster.world.must(|view| records::nodes::cancel_drain(view, "waiting"));
        cluster.start_in_zone("rebooted", Capacity { slots: 1, gib: 1, cpus: 1 }, "x");
        cluster.now_ms += hours_ago * 3_600_000;
        cluster.world.must(|view| records::nodes::drain(view, "a", NOW_MS, None));
        let epoch = cluster.record(&id).attempts[0].epoch;
        cluster
            .world
            .must(|view| jobs::release_job(view, jobs::Release::new(&id, epoch, "drained", cluster.now_ms)));
        cluster.tick();
        assert_eq!(cluster.owner(&id).as_deref(), Some(expected));
    }
}

#[test]
fn a_job_that_fits_no_node_reports_why_and_blocks_nothing() {
    let mut cluster = with_slots(2);
    cluster.start_in_zone("b", Capacity { slots: 2, gib: 1, cpus: 8 }, "y");
    for (options, reason) in [
        (
            json!({ "memory": "9TiB" }),
            "it needs 9TiB of memory, and the most that a node gives to one job is 4GiB",
        ),
        (json!({ "cpus": 8.5 }), "it needs 8.5 CPUs, and the largest node has 8"),
        (json!({ "memory": "2GiB", "cpus": 6 }), "none has all of 1 slot, 2GiB of memory, 6 CPUs"),
        (json!({ "require": { "zone": "moon" } }), "none that takes jobs has the labels zone=moon"),
    ] {
        let id = cluster.submit("u", Slots(1), options);
        cluster.assert_waits(&id, &format!("no node can fit the job: {reason}"));
    }
    let fitting = cluster.submit("u", Slots(1), json!({ "require": { "zone": "y" }, "memory": "1GiB" }));
    assert_eq!(cluster.tick(), std::slice::from_ref(&fitting));
    assert_eq!(cluster.owner(&fitting), Some("b".into()));
    let next = cluster.submit("u", Slots(1), json!({ "require": { "zone": "y" }, "memory": "16MiB" }));
    cluster.assert_waits(&next, "the nodes are busy: none has 1 slot, 16MiB of memory free");
}

#[test]
fn the_claim_rejects_a_placement_that_would_overcommit() {
    let mut cluster = with_slots(4);
    let [_, second] = [(); 2].map(|()| cluster.submit("u", Slots(1), json!({ "memory": "3GiB" })));
    assert_eq!(cluster.tick().len(), 1);
    // Place the second job on the node by hand, although only 1 GiB is free there.
    let (key, node) = (JobKey::new(&second), &cluster.nodes["a"]);
    let stored = cluster.world.view().get(&key).unwrap().unwrap();
    let placed = Some(Placed {
        node: "a".into(),
        incarnation: node.me.incarnation,
        at_ms: 0,
        extra: Default::default(),
    });
    let mut misplaced = stored.value.clone();
    misplaced.placed = placed;
    cluster.world.kv.apply_txn(TxnBuilder::new().put(&key, &misplaced).returning(()).txn()).unwrap();
    let rejection = cluster.world.rejection_of(|view| testing::claim(view, &second, &node.me, node.lease));
    assert!(rejection.class == Class::NotYet && rejection.text.contains("3GiB"), "{rejection}");
}

#[test]
fn the_claim_timeout_doubles_with_each_new_placement() {
    let mut cluster = with_slots(1);
    cluster.start_in_zone("b", Capacity { slots: 1, gib: 4, cpus: 4 }, "x");
    let id = cluster.submit("u", Slots(1), json!({}));
    // No node claims the job in this loop, so the scheduler places it again after each claim timeout.
    let mut placed_at_ms = Vec::new();
    for _ in 0..100 {
        cluster.now_ms += 1000;
        // The second round sees what the first has written.
        cluster.run_scheduler(0, &cluster.world.view());
        cluster.run_scheduler(0, &cluster.world.view());
        placed_at_ms.extend(cluster.record(&id).placed.map(|placed| placed.at_ms));
    }
    placed_at_ms.dedup();
    let seconds: Vec<_> = placed_at_ms.windows(2).map(|pair| (pair[1] - pair[0]) / 1000).collect();
    assert_eq!(seconds, [2, 4, 8, 16, 32, 32]);
    assert_eq!(cluster.claim_and_start(), [id]);
}

#[test]
fn a_user_at_the_cap_does_not_block_another() {
    let mut cluster = with_slots(4);
    // A job that states no CPUs counts as one CPU for each slot, so each user may run two of these jobs.
    cluster.set_quota(records::quotas::DEFAULT, json!({ "cpus": 2 }));
    let flood: Vec<_> = (0..20).map(|_| cluster.submit("greedy", Slots(1), json!({}))).collect();
    let single = cluster.submit("modest", Slots(1), json!({}));
    assert_eq!(cluster.tick(), [flood[0].clone(), flood[1].clone(), single]);
    cluster.assert_waits(&flood[19], "the quota of user greedy is reached: it caps running jobs at 2 CPUs");
    // An empty quota of the user's own overrides the default. One slot is still free.
    cluster.set_quota("greedy", json!({}));
    assert_eq!(cluster.tick(), &flood[2..3]);
}

#[test]
fn a_time_limit_counts_from_the_first_start_across_a_failover() {
    let mut cluster = with_slots(1);
    let id = cluster.submit("u", Slots(1), json!({ "timeLimit": "10s" }));
    cluster.tick();
    let deadline = cluster.now_ms + 10_000;
    // The node restarts, and the job starts again with the same deadline.
    cluster.start_in_zone("a", Capacity { slots: 1, gib: 1, cpus: 1 }, "x");
    assert_eq!(cluster.tick().len(), 1);
    assert_eq!(cluster.record(&id).deadline_ms, Some(deadline));
    // The node restarts without capacity, so the job is waiting when its time runs out.
    cluster.start_in_zone("a", Capacity { slots: 0, gib: 0, cpus: 0 }, "x");
    cluster.assert_waits(&id, "slots");
    cluster.now_ms = deadline;
    cluster.tick();
    let record = cluster.record(&id);
    assert_eq!(record.state, JobState::Failed);
    assert_eq!(record.exit.unwrap().class.unwrap(), "TIME_LIMIT");
}

#[test]
fn a_wall_clock_jump_does_not_change_a_time_limit() {
    for skew_ms in [-86_400_000, 86_400_000] {
        let mut cluster = with_slots(1);
        let id = cluster.submit("u", Slots(1), json!({ "timeLimit": "10s" }));
        cluster.tick();
        cluster.skew_ms = skew_ms;
        // The node restarts without capacity. The job waits for nine seconds, and fails in the tenth.
        cluster.start_in_zone("a", Capacity { slots: 0, gib: 0, cpus: 0 }, "x");
        for _ in 0..9 {
            cluster.tick();
        }
        assert!(!cluster.record(&id).state.is_terminal(), "{skew_ms}");
        cluster.tick();
        assert_eq!(cluster.record(&id).state, JobState::Failed, "{skew_ms}");
    }
}

#[test]
fn a_time_limit_from_an_older_release_keeps_its_deadline_unless_it_is_implausible() {
    // Five of the 20 minutes pass. If the node's clock was 30 minutes behind or 90 days ahead, the limit starts again.
    for (node_skew_ms, left_minutes) in [(0, 15), (-30 * 60_000, 20), (90 * 86_400_000, 20)] {
        let mut cluster = with_slots(1);
        let id = cluster.submit("u", Slots(1), json!({ "timeLimit": "20m" }));
        let mut job = cluster.record(&id);
        // An older release starts the limit by its wall clock alone. Five minutes later, this release starts the next
        // attempt.
        job.start_time_limit(cluster.now_ms.saturating_add_signed(node_skew_ms));
        cluster.now_ms += 5 * 60_000;
        job.start_time_limit(cluster.now());
        // From now on the limit follows steady time, so a jump of the wall clock changes nothing.
        cluster.skew_ms = 86_400_000;
        assert_eq!(job.time_limit(cluster.now()).unwrap().left_ms(cluster.now()), left_minutes * 60_000);
    }
}

#[test]
fn each_placement_checks_access_to_a_secret_and_seals_its_current_value() {
    let mut cluster = with_slots(1);
    let put = |cluster: &Cluster, key: &str, value: &str, allowed: &[&str]| {
        let value = Encrypted { key_id: key.into(), ciphertext: value.into(), extra: Default::default() };
        let allowed = Some(allowed.iter().map(|user| (*user).to_owned()).collect());
        let request = PutSecret {
            name: "db".into(),
            value,
            allowed,
            actor: Actor::restricted("owner"),
            now_ms: NOW_MS,
        };
        cluster.world.must(|view| secrets::put(view, &request));
    };
    let id = cluster.submit("u", Slots(1), json!({ "secretEnv": { "DB": "db" } }));
    let sealed = |cluster: &Cluster| {
        cluster
            .world
            .view()
            .get(&SealedSecretsKey::new(&id))
            .unwrap()
            .map(|sealed| sealed.values["db"].clone())
    };
    cluster.assert_waits(&id, "secret db does not exist");
    put(&cluster, KNOWN_KEY, "one", &[]);
    cluster.assert_waits(&id, "user u may not use secret db");
    // The dispatcher does not have the key `lost`.
    put(&cluster, "lost", "two", &["u"]);
    cluster.assert_waits(&id, "secret db cannot be decrypted");
    put(&cluster, KNOWN_KEY, "three", &["u"]);
    assert_eq!(cluster.tick().len(), 1);
    assert_eq!(sealed(&cluster), Some("three for a".into()));
    // The secret changes and the node restarts, so the job is placed again.
    put(&cluster, KNOWN_KEY, "four", &["u"]);
    cluster.start_in_zone("a", Capacity { slots: 1, gib: 1, cpus: 1 }, "x");
    assert_eq!(sealed(&cluster), None, "the sealed secret expires with the node's lease");
    assert_eq!(cluster.tick().len(), 1);
    assert_eq!(sealed(&cluster), Some("four for a".into()));
    cluster.finish(&id);
    assert_eq!(sealed(&cluster), None);
    assert_eq!(cluster.world.view().count(SecretGrantKey::PREFIX), Ok(0));
}

#[test]
fn an_old_secret_value_is_kept_until_the_jobs_that_may_have_it_have_ended() {
    let mut cluster = with_slots(1);
    let put = |cluster: &Cluster, value: &str| {
        let request = PutSecret {
            name: "db".into(),
            value: Encrypted {
                key_id: KNOWN_KEY.into(),
                ciphertext: value.into(),
                extra: Default::default(),
            },
            actor: Actor::restricted("u"),
            now_ms: NOW_MS,
            allowed: None,
        };
        cluster.world.must(|view| secrets::put(view, &request));
    };
    // Deletes the old values that no job can have, and returns the number of values that remain.
    let sweep = |cluster: &Cluster| {
        for key in secrets::unused_values(&cluster.world.view()).unwrap() {
            cluster
                .world
                .must(|view| Ok(TxnBuilder::new().if_unchanged_since(view, &key).delete(&key).returning(())));
        }
        cluster.world.view().count(SecretKey::PREFIX).unwrap()
    };
    for value in ["before the job", "first"] {
        put(&cluster, value);
    }
    let id = cluster.submit("u", Slots(1), json!({ "secretEnv": { "DB": "db" } }));
    cluster.tick();
    (1..=20).for_each(|number| put(&cluster, &number.to_string()));
    cluster
        .world
        .must(|view| secrets::delete(view, &SecretKey { name: "db".into() }, &Actor::restricted("u")));
    assert_eq!(sweep(&cluster), 1 + 16, "the job keeps its first value and the 16 latest");
    // Those are the values that must be hidden in the job's output.
    let job = cluster.world.view().get(&JobKey::new(&id)).unwrap().unwrap().value;
    let job_created_at = 0;
    let values =
        secrets::hidden_values(&cluster.world.view(), &id, &job, job_created_at, &FakeCipher).unwrap();
    let hidden = secrets::masked_values(&job, &values, |bytes| String::from_utf8(bytes.into()).ok());
    let expected = ["first".to_owned()].into_iter().chain((5..=20).map(|number| number.to_string()));
    assert_eq!(hidden, expected.map(|value| ("DB".to_owned(), value.into_bytes())).collect::<Vec<_>>());
    cluster.finish(&id);
    assert_eq!(sweep(&cluster), 0);
    // The old values are gone, so they can no longer be hidden. That must be an error, not an empty list.
    assert!(secrets::hidden_values(&cluster.world.view(), &id, &job, job_created_at, &FakeCipher).is_err());
}

/// When main() submits further jobs, Flink derives their ids by adding one 32-bit offset to both halves of the first
/// id.
#[test]
fn a_further_job_of_one_main_inherits_the_secrets_of_the_first() {
    let mut cluster = with_slots(1);
    let id = cluster.submit("u", Slots(1), json!({}));
    // Adds one offset to each half of the first id, and returns the job whose secrets the resulting id inherits.
    let origin = |high: i64, low: i64| {
        let half =
            |digits: &str, offset| u64::from_str_radix(digits, 16).unwrap().wrapping_add_signed(offset);
        let further =
            format!("{:016x}{:016x}", half(&id.as_str()[..16], high), half(&id.as_str()[16..], low));
        secrets::origin(&cluster.world.view(), &further.parse().unwrap()).unwrap().map(|(job, _)| job)
    };
    for offset in [0, 1, -10_000, i32::MAX.into(), i32::MIN.into()] {
        assert_eq!(origin(offset, offset).as_ref(), Some(&id), "{offset}");
    }
    assert_eq!(origin(1, 2), None, "the two offsets differ");
    assert_eq!(origin(1 << 31, 1 << 31), None, "the offset does not fit into an i32");
}

/// Parses a stored record, and checks that it serializes to the same JSON.
fn read<T: kv_client::Record>(stored: &Value) -> T {
    let record = from_bytes(stored.to_string().as_bytes()).unwrap();
    let expected: Value = serde_json::from_str(&without_hold(&stored.to_string())).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&to_bytes(&record)).unwrap(), expected);
    record
}

#[test]
fn stored_scheduling_records_round_trip() {
    let stored: Value = serde_json::from_str(include_str!("../../../testdata/shared-cluster.json")).unwrap();
    let (node, job) = (read::<Node>(&stored["node"]), read::<Job>(&stored["job"]));
    assert_eq!(node.capacity(), Resources::new(1, 4 * GIB, 4000));
    assert_eq!(node.labels["zone"].as_str(), "x");
    assert_eq!(job.demand(), Resources::new(1, 2 * GIB, 1500));
    assert_eq!(job.options.priority, Some(70));
    assert!(job.deadline_ms.is_some() && job.secret_names().contains("db"));
    assert_eq!(read::<JobOwner>(&stored["job-owner"]).demand(), job.demand());
    assert_eq!(read::<Quota>(&stored["run-quota"]).caps.waiting, Some(10));
    assert_eq!(read::<Secret>(&stored["run-secret"]).value.key_id, "k");
    assert_eq!(read::<SecretGrant>(&stored["grant"]).restricted_to.as_deref(), Some("u"));
    assert_eq!(read::<SealedSecrets>(&stored["sealed"]).values.len(), 1);
}

/// A burst is 256 or more similar jobs of one user within a second. Until it ends, the scheduler writes the wait reasons
/// of only the first 32 of them.
#[test]
fn a_burst_of_submissions_delays_only_its_own_wait_reasons_and_only_temporarily() {
    let mut cluster = Cluster::with_dispatchers(1);
    cluster.world.full_checks = FullChecks::EveryNthRevision(256);
    let nowhere = || json!({ "require": { "zone": "none" } });
    let burst: Vec<_> = (0..300).map(|_| cluster.submit("alice", Slots(1), nowhere())).collect();
    let other = cluster.submit("bob", Slots(1), nowhere());
    cluster.tick();
    // A first wait reason is written after 250 ms. At 500 ms it is due, and the burst has not yet ended.
    cluster.now_ms += 500;
    cluster.run_scheduler(0, &cluster.world.view());
    let has_wait_reason = |id| cluster.record(id).waiting.is_some();
    assert!(has_wait_reason(&other));
    assert!(has_wait_reason(&burst[0]), "the front of the queue gets its reasons even during a burst");
    assert!(!has_wait_reason(&burst[100]));
    cluster.assert_waits(&burst[299], "node");
}
