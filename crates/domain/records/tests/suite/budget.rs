//! Tests the size budget of the job history: which records expire, in which order, and which never expire.
//!
//! A run's *token* is the record that keeps its trigger id reserved, and holds its result, after the run has expired.

use kv_types::Op;
use records::budget::{Budget, Enforced, TOKEN_TEXT_BYTES};
use records::index::Indexer;
use records::keys::RunTokenKey;
use records::record::{RunResult, TokenEnd};

use crate::indexed::Indexed;
use crate::world::{NO_LEASE, job, stated, trigger};

/// A budget that no history fits into, so that everything expires that may.
const ONE_BYTE: u64 = 1;

/// Enforces a budget once.
async fn enforce(cluster: &Indexed, max_bytes: u64) -> Enforced {
    Budget::default().enforce(&cluster.world.kv, max_bytes).await.unwrap()
}

/// Returns the estimated size of the history. A budget of 0 sets no limit, so nothing expires.
async fn estimated_bytes(cluster: &Indexed) -> u64 {
    enforce(cluster, 0).await.estimate
}

fn stored_bytes(cluster: &Indexed) -> u64 {
    cluster.world.kv.snapshot().iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum()
}

#[tokio::test]
async fn the_runs_that_ended_first_expire_first_and_their_trigger_ids_stay_reserved() {
    let cluster = Indexed::new();
    // Marks the indexes as trusted, which `assert_consistent` requires.
    cluster.check(&mut Indexer::default()).await;
    // Job 100 starts first and ends last. The others end in the order 40, 39, ..., 1.
    let end_long_job = cluster.start(100);
    (1..=40).rev().for_each(|number| cluster.finish(number));
    end_long_job();
    let (size, before) = (estimated_bytes(&cluster).await, stored_bytes(&cluster));
    assert_eq!(enforce(&cluster, size).await.expired.bytes, 0);

    let round = enforce(&cluster, size / 2).await;
    // Expiry continues down to 90% of the budget, which is 45% of the original size.
    assert!((size * 4 / 10..=size * 45 / 100).contains(&round.estimate), "{round:?} of {size}");
    assert_eq!(before - stored_bytes(&cluster), round.expired.bytes);
    let kept = (1..=u128::from(40 - round.expired.jobs)).chain([100]);
    assert_eq!(cluster.keys("/job/"), kept.map(|number| format!("/job/{}", job(number))).collect::<Vec<_>>());
    assert_eq!(cluster.keys("/run-token/").len(), 41, "no token expires");
    // Run t40 expired first, but a retry of its request still finds its job id. "d" is the jar digest of every run
    // here.
    let retry = crate::world::lookup(&cluster.world.view(), &trigger("t40"), &stated("d")).unwrap();
    assert_eq!(retry.map(|earlier| earlier.job), Some(job(40)));
    cluster.assert_consistent();
}

#[tokio::test]
async fn live_work_never_expires() {
    let cluster = Indexed::new();
    // Marks the indexes as trusted, which `assert_consistent` requires.
    cluster.check(&mut Indexer::default()).await;
    cluster.admit(1);
    let _running = cluster.start(2);
    // Job 3 has ended, but its run has yet to read the result. Only job 4 and its run are finished and may expire.
    cluster.admit(3);
    cluster.cancel(3);
    cluster.finish(4);
    for job in [job(2), job(4)] {
        cluster.apply(Op::put_leased(format!("/job-output/{job}/0"), "output", NO_LEASE));
        cluster.apply(Op::put_leased(format!("/job-repeat/{job}"), "repeats", NO_LEASE));
    }
    let expired = enforce(&cluster, ONE_BYTE).await.expired;
    assert_eq!(expired.jobs, 1);
    assert_eq!(expired.runs, 1);
    assert_eq!(cluster.keys("/run/"), ["/run/t1", "/run/t2", "/run/t3"]);
    assert_eq!(cluster.keys("/job/").len(), 3);
    // Only the running job keeps its output and its repeated requests. Delete these placeholders, which are not valid
    // records, before the invariants are checked.
    for key in [cluster.keys("/job-output/"), cluster.keys("/job-repeat/")] {
        assert!(matches!(&key[..], [key] if key.contains(job(2).as_str())), "{key:?}");
        cluster.apply(Op::delete(key[0].clone()));
    }
    cluster.assert_consistent();
}

#[tokio::test]
async fn a_token_loses_its_long_failure_text_but_keeps_its_lease() {
    let cluster = Indexed::new();
    let text = "é".repeat(20_000);
    cluster.finish_with_failure_text(1, &text);
    // The job and the run expire at the end of their retention, long before the token.
    cluster.world.kv.revoke(cluster.retention);
    let cluster = Indexed { retention: NO_LEASE, ..cluster };
    cluster.finish_with_failure_text(2, &text);
    cluster.finish_with_failure_text(3, &text);
    let size = estimated_bytes(&cluster).await;
    let expired = enforce(&cluster, size * 3 / 5).await.expired;
    // The two oldest tokens are shortened, and run 2 expires. Run 3 still fits into the budget.
    assert_eq!(expired.texts, 2);
    assert_eq!(expired.runs, 1);
    for (name, is_short) in [("t1", true), ("t2", true), ("t3", false)] {
        let token = cluster.world.view().get(&RunTokenKey::new(&trigger(name))).unwrap().unwrap();
        let TokenEnd::Completed(RunResult::FailureCause(cause)) = &token.end else { panic!("{token:?}") };
        assert_eq!(cause.stack_trace.len() <= TOKEN_TEXT_BYTES, is_short);
        assert_eq!(token.lease, cluster.token_retention);
        assert!(cause.stack_trace.starts_with("éé") && cause.class == "CANCELED");
    }
    assert_eq!(cluster.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn records_without_index_entries_expire_unless_the_cluster_is_frozen() {
    let cluster = Indexed { omits_entries: true, ..Indexed::new() };
    cluster.finish(1);
    // A restore from a snapshot writes this marker. It freezes the cluster until an operator has reviewed the records.
    cluster.apply(Op::put_leased("/cluster-frozen/1", "{}", NO_LEASE));
    assert_eq!(enforce(&cluster, ONE_BYTE).await.expired.jobs, 0);
    cluster.apply(Op::delete("/cluster-frozen/1"));
    assert_eq!(enforce(&cluster, ONE_BYTE).await.expired.jobs, 1);
}

#[tokio::test]
async fn a_sample_estimates_a_long_history_across_pages() {
    let cluster = Indexed::new();
    let before = stored_bytes(&cluster);
    // The keys span three pages of 2,048. The large values come last, so a sample of the first page would be far off.
    for number in 0..5000 {
        let value = "x".repeat(if number < 4000 { 10 } else { 1000 });
        cluster.apply(Op::put_leased(format!("/job-output/{}/0", job(number)), value, NO_LEASE));
    }
    let (size, estimate) = (stored_bytes(&cluster) - before, estimated_bytes(&cluster).await);
    assert!(estimate.abs_diff(size) < size / 20, "{estimate} for {size}");
}
