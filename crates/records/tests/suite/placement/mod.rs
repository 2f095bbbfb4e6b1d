//! Tests the scheduler: order, reservations, quotas, time limits, secrets and wait reasons.

mod applications;
mod costs;
mod odd_nodes;
mod property;
mod replacements;
mod site;
mod standbys;

use meta_client::TypedKey;
use meta_client::record::{from_bytes, to_bytes};
use records::jobs;
use records::keys::{JobKey, SealedSecretsKey, SecretGrantKey, SecretKey};
use records::ownership::Actor;
use records::record::{
    Encrypted, Job, JobOwner, JobState, Node, Placed, Quota, Resources, SealedSecrets, Secret, SecretGrant,
};
use records::secrets::{self, PutSecret};
use records::{Class, TxnBuilder};
use serde_json::{Value, json};

use self::site::{GIB, Site};

/// Returns a cluster with one dispatcher and the node `a` in zone `x`, which has 4 GiB and 4 CPUs.
fn with_slots(slots: u64) -> Site {
    let mut site = Site::new(1);
    site.start("a", Resources::new(slots, 4 * GIB, 4000), "x");
    site
}

#[test]
fn jobs_start_by_priority_and_then_by_age() {
    let mut site = with_slots(1);
    let [low, old, young, high] =
        [10, 50, 50, 70].map(|priority| site.submit("u", 1, json!({ "priority": priority })));
    for id in [high, old, young, low] {
        assert_eq!(site.tick(), std::slice::from_ref(&id));
        site.finish(&id);
    }
}

#[test]
fn a_later_job_is_backfilled_only_if_it_does_not_delay_a_blocked_one() {
    let mut site = with_slots(4);
    let running = site.submit("u", 2, json!({ "timeLimit": "60s" }));
    site.tick();
    let wide = site.submit("u", 3, json!({}));
    let long = site.submit("u", 2, json!({ "timeLimit": "90s" }));
    site.assert_waits(&long, "reserved for a job that is ahead");
    let (short, spare) = (site.submit("u", 1, json!({ "timeLimit": "30s" })), site.submit("u", 1, json!({})));
    assert_eq!(
        site.tick(),
        [short.clone(), spare],
        "the short job ends in time, and the wide job does not need the spare job's slot"
    );
    site.finish(&short);
    let late = site.submit("u", 1, json!({}));
    site.assert_waits(&late, "reserved");
    site.finish(&running);
    assert_eq!(site.tick(), [wide]);
}

#[test]
fn a_drained_job_prefers_a_recently_rebooted_node() {
    for (hours_ago, expected) in [(1, "rebooted"), (25, "waiting")] {
        let mut site = with_slots(1);
        let id = site.submit("u", 1, json!({}));
        site.start("waiting", Resources::new(8, GIB, 1000), "y");
        site.world.must(|view| records::nodes::drain(view, "waiting", 0));
        site.tick();
        site.world.must(|view| records::nodes::cancel_drain(view, "waiting"));
        site.start("rebooted", Resources::new(1, GIB, 1000), "x");
        site.now_ms += hours_ago * 3_600_000;
        site.world.must(|view| records::nodes::drain(view, "a", 0));
        let epoch = site.record(&id).attempts[0].epoch;
        site.world
            .must(|view| jobs::release_job(view, jobs::Release::new(&id, epoch, "drained", site.now_ms)));
        site.tick();
        assert_eq!(site.owner(&id).as_deref(), Some(expected));
    }
}

#[test]
fn a_job_that_fits_no_node_reports_why_and_blocks_nothing() {
    let mut site = with_slots(2);
    site.start("b", Resources::new(2, GIB, 8000), "y");
    for (options, reason) in [
        (
            json!({ "memory": "9TiB" }),
            "it needs 9TiB of memory, and the most that a node gives to one job is 4GiB",
        ),
        (json!({ "cpus": 8.5 }), "it needs 8.5 CPUs, and the largest node has 8"),
        (json!({ "memory": "2GiB", "cpus": 6 }), "none has all of 1 slot, 2GiB of memory, 6 CPUs"),
        (json!({ "require": { "zone": "moon" } }), "none that takes jobs has the labels zone=moon"),
    ] {
        let id = site.submit("u", 1, options);
        site.assert_waits(&id, &format!("no node can fit the job: {reason}"));
    }
    let fitting = site.submit("u", 1, json!({ "require": { "zone": "y" }, "memory": "1GiB" }));
    assert_eq!((site.tick(), site.owner(&fitting)), (vec![fitting], Some("b".into())));
    let next = site.submit("u", 1, json!({ "require": { "zone": "y" }, "memory": "16MiB" }));
    site.assert_waits(&next, "the nodes are busy: none has 1 slot, 16MiB of memory free");
}

#[test]
fn the_claim_rejects_a_placement_that_would_overcommit() {
    let mut site = with_slots(4);
    let [_, second] = [(); 2].map(|()| site.submit("u", 1, json!({ "memory": "3GiB" })));
    assert_eq!(site.tick().len(), 1);
    let (key, server) = (JobKey::new(&second), &site.servers["a"]);
    let stored = site.world.view().get(&key).unwrap().unwrap();
    let placed = Some(Placed { node: "a".into(), incarnation: server.me.incarnation, at_ms: 0 });
    let misplaced = Job { placed, ..stored.value.clone() };
    site.world.kv.apply_txn(TxnBuilder::new().put(&key, &misplaced).returning(()).txn()).unwrap();
    let rejection = site.world.rejection_of(|view| jobs::claim(view, &second, &server.me, server.lease));
    assert!(rejection.class == Class::NotYet && rejection.text.contains("3GiB"), "{rejection}");
}

#[test]
fn the_claim_timeout_doubles_with_each_new_placement() {
    let mut site = with_slots(1);
    site.start("b", Resources::new(1, 4 * GIB, 4000), "x");
    let id = site.submit("u", 1, json!({}));
    let mut placed_at_ms = Vec::new();
    for _ in 0..100 {
        site.now_ms += 1000;
        // The second round sees what the first has written.
        site.place(0, &site.world.view());
        site.place(0, &site.world.view());
        placed_at_ms.extend(site.record(&id).placed.map(|placed| placed.at_ms));
    }
    placed_at_ms.dedup();
    let seconds: Vec<_> = placed_at_ms.windows(2).map(|pair| (pair[1] - pair[0]) / 1000).collect();
    assert_eq!(seconds, [2, 4, 8, 16, 32, 32]);
    assert_eq!(site.claim(), [id]);
}

#[test]
fn a_user_at_the_cap_does_not_block_another() {
    let mut site = with_slots(4);
    site.set_quota("*", json!({ "cpus": 2 }));
    let flood: Vec<_> = (0..20).map(|_| site.submit("greedy", 1, json!({}))).collect();
    let single = site.submit("modest", 1, json!({}));
    assert_eq!(site.tick(), [flood[0].clone(), flood[1].clone(), single]);
    site.assert_waits(&flood[19], "the quota of user greedy is reached: it caps running jobs at 2 CPUs");
    site.set_quota("greedy", json!({}));
    assert_eq!(site.tick(), &flood[2..3]);
}

#[test]
fn a_time_limit_counts_from_the_first_start_across_a_failover() {
    let mut site = with_slots(1);
    let id = site.submit("u", 1, json!({ "timeLimit": "10s" }));
    site.tick();
    let deadline = site.now_ms + 10_000;
    site.start("a", Resources::new(1, GIB, 1000), "x");
    assert_eq!((site.tick().len(), site.record(&id).deadline_ms()), (1, Some(deadline)));
    site.start("a", Resources::new(0, 0, 0), "x");
    site.assert_waits(&id, "slots");
    site.now_ms = deadline;
    site.tick();
    let record = site.record(&id);
    assert_eq!((record.state, record.exit.unwrap().class.unwrap()), (JobState::Failed, "TIME_LIMIT".into()));
}

#[test]
fn a_wall_clock_jump_does_not_change_a_time_limit() {
    for skew_ms in [-86_400_000, 86_400_000] {
        let mut site = with_slots(1);
        let id = site.submit("u", 1, json!({ "timeLimit": "10s" }));
        site.tick();
        site.skew_ms = skew_ms;
        site.start("a", Resources::new(0, 0, 0), "x");
        (0..9).for_each(|_| drop(site.tick()));
        assert!(!site.record(&id).state.is_terminal(), "{skew_ms}");
        site.tick();
        assert_eq!(site.record(&id).state, JobState::Failed, "{skew_ms}");
    }
}

#[test]
fn a_time_limit_from_an_older_release_keeps_its_deadline_unless_it_is_implausible() {
    for (node_skew_ms, left_ms) in [(0, 900_000), (-1_800_000, 1_200_000), (7_776_000_000, 1_200_000)] {
        let mut site = with_slots(1);
        let id = site.submit("u", 1, json!({ "timeLimit": "20m" }));
        let mut job = site.record(&id);
        job.start_time_limit(site.now_ms.saturating_add_signed(node_skew_ms));
        site.now_ms += 300_000;
        job.start_time_limit(site.now());
        site.skew_ms = 86_400_000;
        assert_eq!(job.time_limit(site.now()).unwrap().left_ms(site.now()), left_ms);
    }
}

#[test]
fn a_node_of_an_earlier_release_gets_no_job_with_a_requirement() {
    let mut site = Site::new(1);
    site.world.server("old");
    for options in [json!({ "timeLimit": "1h" }), json!({ "cpus": 1 }), json!({ "require": { "a": "b" } })] {
        let id = site.submit("u", 1, options);
        site.assert_waits(&id, "capabilities resources: upgrade a node");
    }
}

#[test]
fn each_placement_checks_access_to_a_secret_and_seals_its_current_value() {
    let mut site = with_slots(1);
    let put = |site: &Site, key: &str, value: &str, allowed: &[&str]| {
        let value = Encrypted::new(key.into(), value.into());
        let mut request = PutSecret::new("db".into(), value, Actor::restricted("owner"), 0);
        request.allowed = Some(allowed.iter().map(|user| (*user).to_owned()).collect());
        site.world.must(|view| secrets::put(view, &request));
    };
    let id = site.submit("u", 1, json!({ "secretEnv": { "DB": "db" } }));
    let sealed = |site: &Site| {
        site.world.view().get(&SealedSecretsKey::new(&id)).unwrap().map(|sealed| sealed.values["db"].clone())
    };
    site.assert_waits(&id, "secret db does not exist");
    put(&site, "k", "one", &[]);
    site.assert_waits(&id, "user u may not use secret db");
    put(&site, "lost", "two", &["u"]);
    site.assert_waits(&id, "secret db cannot be decrypted");
    put(&site, "k", "three", &["u"]);
    assert_eq!((site.tick().len(), sealed(&site)), (1, Some("three for a".into())));
    put(&site, "k", "four", &["u"]);
    site.start("a", Resources::new(1, GIB, 1000), "x");
    assert_eq!(sealed(&site), None, "the sealed secret expires with the node's lease");
    assert_eq!((site.tick().len(), sealed(&site)), (1, Some("four for a".into())));
    site.finish(&id);
    assert_eq!((sealed(&site), site.world.view().count(SecretGrantKey::PREFIX)), (None, Ok(0)));
}

#[test]
fn an_old_secret_value_is_kept_until_the_jobs_that_may_have_it_have_ended() {
    let mut site = with_slots(1);
    let put = |site: &Site, value: &str| {
        let request =
            PutSecret::new("db".into(), Encrypted::new("k".into(), value.into()), Actor::restricted("u"), 0);
        site.world.must(|view| secrets::put(view, &request));
    };
    let sweep = |site: &Site| {
        for key in secrets::unused_values(&site.world.view()).unwrap() {
            site.world
                .must(|view| Ok(TxnBuilder::new().if_unchanged_since(view, &key).delete(&key).returning(())));
        }
        site.world.view().count(SecretKey::PREFIX).unwrap()
    };
    for value in ["before the job", "first"] {
        put(&site, value);
    }
    let id = site.submit("u", 1, json!({ "secretEnv": { "DB": "db" } }));
    site.tick();
    (1..=20).for_each(|number| put(&site, &number.to_string()));
    site.world.must(|view| secrets::delete(view, &SecretKey { name: "db".into() }, &Actor::restricted("u")));
    assert_eq!(sweep(&site), 17);
    let mut job = site.world.view().get(&JobKey::new(&id)).unwrap().unwrap().value;
    job.spec.engine = records::record::Engine::Flink;
    job.spec.configuration.insert("url".into(), "${secret:db}".into());
    let values = secrets::hidden_values(&site.world.view(), &id, &job, 0, &site::Plain).unwrap();
    let hidden = secrets::hidden_settings(&job, &values, |bytes| String::from_utf8(bytes.into()).ok());
    let expected = ["first".to_owned()].into_iter().chain((5..=20).map(|number| number.to_string()));
    assert_eq!(hidden, expected.map(|value| ("url".to_owned(), value)).collect::<Vec<_>>());
    site.finish(&id);
    assert_eq!(sweep(&site), 0);
    assert!(secrets::hidden_values(&site.world.view(), &id, &job, 0, &site::Plain).is_err());
}

/// When main() submits further jobs, Flink derives their ids by adding one 32-bit offset to both halves of the first
/// id.
#[test]
fn a_further_job_of_one_main_inherits_the_secrets_of_the_first() {
    let mut site = with_slots(1);
    let id = site.submit("u", 1, json!({}));
    let origin = |high: i64, low: i64| {
        let half =
            |digits: &str, offset| u64::from_str_radix(digits, 16).unwrap().wrapping_add_signed(offset);
        let further =
            format!("{:016x}{:016x}", half(&id.as_str()[..16], high), half(&id.as_str()[16..], low));
        secrets::origin(&site.world.view(), &further.parse().unwrap()).unwrap().map(|(job, _)| job)
    };
    for offset in [0, 1, -10_000, i32::MAX.into(), i32::MIN.into()] {
        assert_eq!(origin(offset, offset).as_ref(), Some(&id), "{offset}");
    }
    assert_eq!((origin(1, 2), origin(1 << 31, 1 << 31)), (None, None));
}

/// Parses a stored record, and checks that it serializes to the same JSON.
fn read<T: meta_client::Record>(stored: &Value) -> T {
    let record = from_bytes(stored.to_string().as_bytes()).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&to_bytes(&record)).unwrap(), *stored);
    record
}

#[test]
fn stored_scheduling_records_round_trip() {
    let stored: Value = serde_json::from_str(include_str!("../../../testdata/shared-cluster.json")).unwrap();
    let (node, job) = (read::<Node>(&stored["node"]), read::<Job>(&stored["job"]));
    assert_eq!((node.capacity(), &node.labels()["zone"][..]), (Resources::new(1, 4 * GIB, 4000), "x"));
    assert_eq!((job.demand(), job.options().priority), (Resources::new(1, 2 * GIB, 1500), Some(70)));
    assert!(job.deadline_ms().is_some() && job.secret_names().contains("db"));
    assert_eq!(read::<JobOwner>(&stored["job-owner"]).demand(), job.demand());
    assert_eq!(read::<Quota>(&stored["run-quota"]).caps.waiting, Some(10));
    assert_eq!(read::<Secret>(&stored["run-secret"]).value.key_id, "k");
    assert_eq!(read::<SecretGrant>(&stored["grant"]).restricted_to.as_deref(), Some("u"));
    assert_eq!(read::<SealedSecrets>(&stored["sealed"]).values.len(), 1);
}

#[test]
fn a_burst_of_submissions_delays_only_its_own_wait_reasons_and_only_temporarily() {
    let mut site = Site::new(1);
    site.world.skipped_checks = 255;
    let nowhere = || json!({ "require": { "zone": "none" } });
    let burst: Vec<_> = (0..300).map(|_| site.submit("alice", 1, nowhere())).collect();
    let other = site.submit("bob", 1, nowhere());
    site.tick();
    site.now_ms += 500;
    site.place(0, &site.world.view());
    assert_eq!(
        [&other, &burst[0], &burst[100]].map(|id| site.record(id).waiting.is_some()),
        [true, true, false]
    );
    site.assert_waits(&burst[299], "node");
}
