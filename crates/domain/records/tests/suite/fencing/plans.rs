//! Tests the planners for job fences, node restarts, cordons and drains. See the parent module for the terms of
//! fencing.

use std::time::Duration;

use kv_client::Record;
use kv_client::record::{from_bytes, to_bytes};
use records::fencing::{Permit, WitnessChoice, declare_dead, evict, note_stranded, set_fence};
use records::keys::{JobKey, JobOwnerKey, NodeKey, RunOwnerKey};
use records::nodes::{self, Register};
use records::record::{Fence, JobOwner, JobState, NodeDrain, Role, Witness};
use records::time::Now;
use records::{Class, jobs, packages};

use crate::failover::{OneJobCluster, cluster_with_job};
use crate::world::{DEFAULT_SLOTS, LATER_MS, NOW_MS, Proc, begin, job, node, trigger};

const TTL_MS: u64 = 15_000;
/// How long before the end of its lease or promise a job is killed.
const MARGIN_MS: u64 = 3_000;

fn fence(of: &Proc) -> Fence {
    let mut fence = Fence::leased(of.lease, TTL_MS, MARGIN_MS);
    fence.witnesses = vec![Witness { id: "d/1".into(), url: "http://d".into(), extra: Default::default() }];
    fence.outage_ms = 60_000;
    fence
}

/// Starts job 1 with a fence that has one witness. Returns the cluster, the job's node and the owner's epoch.
fn running() -> (OneJobCluster, Proc, i64) {
    let cluster = cluster_with_job();
    let first = cluster.place_job().clone();
    let epoch = cluster.world.launch(&job(1), &first);
    cluster.world.must(|view| set_fence(view, &job(1), epoch, &first.me, &fence(&first)));
    (cluster, first, epoch)
}

/// Registers a node. Its work directory is the part of `boot` before the hyphen.
fn register(cluster: &OneJobCluster, name: &str, boot: &str) -> Proc {
    let (lease, node) =
        (cluster.world.kv.grant(Duration::from_secs(15)).id, node(&[Role::Jobmaster], DEFAULT_SLOTS, boot));
    let request = Register { name: name.into(), node, lease };
    Proc { me: cluster.world.must(|view| nodes::register(view, &request)), lease }
}

/// The owner key of a fenced job outlives its node's lease, as that of a *kept* job (`OnLostStore::Keep`) does. But the
/// fenced job is not reported as kept, and a dispatcher may evict it.
#[test]
fn a_fenced_job_waits_for_its_eviction_and_is_not_kept() {
    let (cluster, first, _) = running();
    cluster.world.kill(&first);
    let view = cluster.world.view();
    let waiting = jobs::job(&view, &job(1)).unwrap().unwrap();
    assert!(!waiting.is_kept);
    assert_eq!(jobs::lost_host(&view, &waiting), Ok(None));
    assert!(waiting.waits_for(&view, NOW_MS).unwrap().contains("moves after 60 s (node.outage-timeout)"));
    let owner = view.get(&JobOwnerKey::new(&job(1))).unwrap().unwrap();
    assert!(cluster.world.must(|view| evict(view, &job(1), &owner)));
    assert!(!cluster.world.must(|view| evict(view, &job(1), &owner)), "the job is already evicted");
    assert_ne!(cluster.place_job().me, first.me);
}

/// A job is *stranded* if its node is lost and no witness is left to evict it. It then moves only after the outage
/// timeout, or once an operator declares the node dead.
#[test]
fn a_stranded_job_counts_as_waiting_until_its_node_is_declared_dead() {
    let (cluster, first, epoch) = running();
    cluster.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
    let owner = || cluster.world.view().get(&JobOwnerKey::new(&job(1))).unwrap().unwrap();
    let shown = || jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap();
    let read = owner();
    assert!(!cluster.world.must(|view| declare_dead(view, &job(1), &read)), "the node is registered");
    cluster.world.kill(&first);
    assert_eq!(shown().state(), JobState::Running);
    let (now_ms, moves_at_ms) = (200_000, 600_000);
    cluster.world.must(|view| Ok(note_stranded(view, &job(1), &read, moves_at_ms)));
    assert_eq!(shown().state(), JobState::Restarting);
    assert!(shown().waits_for(&cluster.world.view(), now_ms).unwrap().starts_with("moves in 7 min"));
    let read = owner();
    assert!(cluster.world.must(|view| declare_dead(view, &job(1), &read)));
    assert_ne!(cluster.place_job().me, first.me);
}

#[test]
fn witnesses_need_not_promise_in_the_same_round() {
    let lease = 1;
    let mut fence = Fence::leased(lease, TTL_MS, MARGIN_MS);
    fence.witnesses =
        ["a", "b"].map(|id| Witness { id: id.into(), url: id.into(), extra: Default::default() }).into();
    fence.outage_ms = 60_000;
    let mut permit = Permit::new(fence, 0);
    // The deadline is 12 s (the TTL less the margin) after the older of the two witnesses' latest promises.
    for (sent_ms, id, deadline_ms) in
        [(6_000, "a", 12_000), (8_000, "b", 18_000), (9_000, "b", 18_000), (10_000, "a", 21_000)]
    {
        permit.promised(sent_ms, |witness, _| witness.id == id);
        assert_eq!(permit.deadline_ms(), deadline_ms);
    }
}

#[test]
fn a_departed_witness_is_kept_for_ten_minutes_if_all_others_are_on_the_nodes_own_host() {
    let mut choice = WitnessChoice::after(Vec::new());
    // Returns the witnesses at `now_ms`, if these hosts have a dispatcher. `own` is the node's own host.
    let mut chosen = |hosts: &str, now_ms| {
        let dispatcher = |host| {
            let mut record = node(&[Role::Dispatcher], 0, host);
            record.witness_id = Some(host.to_owned());
            record.set_rest_url(host);
            record
        };
        let registered: Vec<_> = hosts.split(' ').map(dispatcher).collect();
        let chosen = choice.update(registered.iter(), |url| url.ends_with("own"), now_ms).unwrap();
        chosen.into_iter().map(|witness| witness.id).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(chosen("a b c d e own", 0), "a b c d e own");
    assert_eq!(chosen("b own", 0), "b own");
    assert_eq!(chosen("own", 1_000), "own b");
    assert_eq!(chosen("own", 600_000), "own b");
    assert_eq!(chosen("own", 601_000), "own");
}

#[test]
fn only_a_process_on_the_same_work_directory_takes_an_attempt_over() {
    let (cluster, first, epoch) = running();
    let (name, before) =
        (first.me.node.as_str(), cluster.world.view().get(&JobOwnerKey::new(&job(1))).unwrap().unwrap());
    cluster.world.must(|view| nodes::end_registration(view, &first.me));
    // A process with the same node name but another work directory is fenced.
    let stranger = register(&cluster, name, "elsewhere-1");
    let take_over = |view: &records::View, by: &Proc| set_fence(view, &job(1), epoch, &by.me, &fence(by));
    assert_eq!(cluster.world.rejection_of(|view| take_over(view, &stranger)).class, Class::Fenced);
    cluster.world.kill(&stranger);
    // A process on the same work directory may take over, but must first record its own use of the package.
    let next = register(&cluster, name, &format!("{name}-next"));
    assert_eq!(cluster.world.rejection_of(|view| take_over(view, &next)).class, Class::PackageNotReady);
    let program = cluster.world.view().get(&JobKey::new(&job(1))).unwrap().unwrap().spec.program.clone();
    cluster.world.must(|view| packages::begin_use(view, &begin(&program, &job(1), &next)));
    cluster.world.must(|view| take_over(view, &next));
    cluster.world.kill(&first);
    assert!(
        !cluster.world.must(|view| evict(view, &job(1), &before)),
        "the eviction was decided before the takeover"
    );
    assert_eq!(jobs::job(&cluster.world.view(), &job(1)).unwrap().unwrap().epoch, Some(epoch));
}

#[test]
fn another_work_directory_gets_a_reserved_name_only_after_the_reserving_lease_has_ended() {
    let (cluster, first, _) = running();
    let name = first.me.node.as_str();
    cluster.world.must(|view| nodes::reserve_name(view, &first.me, first.lease));
    cluster.world.must(|view| nodes::end_registration(view, &first.me));
    // `ended` is a lease that the registering process knows to have ended.
    let is_admitted = |boot: &str, ended| {
        let request =
            Register { name: name.into(), node: node(&[Role::Jobmaster], DEFAULT_SLOTS, boot), lease: 0 };
        nodes::register_unless_reserved(&cluster.world.view(), &request, ended).is_ok()
    };
    assert!(is_admitted(&format!("{name}-next"), None));
    assert!(!is_admitted("elsewhere-1", None) && !is_admitted("elsewhere-1", Some(first.lease + 1)));
    assert!(is_admitted("elsewhere-1", Some(first.lease)));
}

#[test]
fn ending_a_registration_releases_its_runs_and_keeps_its_lease() {
    let cluster = cluster_with_job();
    // `false` means that one transaction was enough.
    assert!(!cluster.world.must(|view| nodes::end_registration(view, &cluster.d.me)));
    let view = cluster.world.view();
    assert_eq!(view.created_at(&RunOwnerKey::new(&trigger("t"))), Ok(None));
    assert_eq!(view.created_at(&NodeKey::new(&cluster.d.me.node)), Ok(None));
    assert!(cluster.world.kv.keep_alive(cluster.d.lease));
}

#[test]
fn a_fence_without_witnesses_puts_the_owner_key_back_on_the_lease() {
    // A fence without witnesses attaches the owner key to the node's lease, so the key expires with that lease.
    let (cluster, first, epoch) = running();
    cluster.world.must(|view| {
        set_fence(view, &job(1), epoch, &first.me, &Fence::leased(first.lease, TTL_MS, MARGIN_MS))
    });
    cluster.world.kill(&first);
    assert_eq!(cluster.world.view().created_at(&JobOwnerKey::new(&job(1))), Ok(None));
}

#[test]
fn a_cordon_moves_no_job_and_a_drain_deadline_lets_batch_jobs_stay_until_then() {
    let cluster = cluster_with_job();
    register(&cluster, "c", "c-1");
    let batch = cluster.world.view().get(&JobKey::new(&job(1))).unwrap().unwrap().value;
    let mut on_flink = batch.clone();
    on_flink.spec.engine = records::record::Engine::Flink;
    on_flink.kind = records::record::JobKind::SessionJob;
    // When the batch job and the Flink job must leave node c: `None` is never, and `Some(0)` is at once.
    let leave = || {
        [&batch, &on_flink]
            .map(|job| nodes::leaves_at(&cluster.world.view(), "c", job).unwrap().map(|at| at.date_ms))
    };
    // The numbers 1, 2 and 3 are the times of the requests, in milliseconds.
    cluster.world.must(|view| nodes::cordon(view, "c", 1));
    assert_eq!(leave(), [None, None]);
    assert_eq!(nodes::is_draining(&cluster.world.view(), "c"), Ok(true));
    let deadline_ms = 900;
    cluster.world.must(|view| nodes::drain(view, "c", 1, Some(deadline_ms - 1)));
    cluster.world.must(|view| nodes::cordon(view, "c", 2));
    assert_eq!(leave(), [Some(deadline_ms), Some(0)], "a later cordon does not end the drain");
    cluster.world.must(|view| nodes::drain(view, "c", 3, None));
    assert_eq!(leave(), [Some(0), Some(0)]);

    // The deadline follows steady time, not the wall clock.
    let (start, duration_ms) = (Now { date_ms: 5_000, steady_ms: Some(100) }, 900);
    cluster.world.must(|view| nodes::drain(view, "c", start, Some(duration_ms)));
    let must_leave = |now| nodes::must_leave(&cluster.world.view(), "c", &batch, now);
    assert!(!must_leave(Now { date_ms: u64::MAX, steady_ms: Some(999) }));
    assert!(must_leave(Now { date_ms: 0, steady_ms: Some(1_000) }));
}

#[test]
fn stored_fences_cordons_and_deadlines_keep_their_form() {
    fn read<T: Record>(stored: &str) -> T {
        let record = from_bytes(stored.as_bytes()).unwrap();
        let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
        assert_eq!(json(&to_bytes(&record)), json(stored.as_bytes()));
        record
    }
    let fence = read::<JobOwner>(include_str!("../../../testdata/job-owner-with-fence.json")).fence.unwrap();
    assert_eq!(fence.lease, 7_587_890_123_456_789_012);
    assert_eq!(fence.valid_ms(), 12_000);
    assert_eq!(fence.outage_ms, 1_800_000);
    assert_eq!(
        fence.witnesses,
        [Witness { id: "d1/w".into(), url: "https://d1:8081".into(), extra: Default::default() }]
    );
    let stranded = read::<JobOwner>(include_str!("../../../testdata/job-owner-stranded.json"));
    assert_eq!(stranded.fence.as_ref().unwrap().moves_at_ms, Some(1_767_227_400_000));
    assert!(read::<NodeDrain>(include_str!("../../../testdata/node-cordon.json")).is_cordon);
    let drain = read::<NodeDrain>(include_str!("../../../testdata/node-drain-with-deadline.json"));
    assert!(!drain.is_cordon);
    assert_eq!(drain.deadline_ms, Some(3_601_000));
    read::<NodeDrain>(include_str!("../../../testdata/node-drain-with-steady-deadline.json"));
}
