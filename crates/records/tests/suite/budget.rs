//! Tests the size budget of the job history: which records expire, in which order, and which never expire.

use meta_types::Op;
use records::budget::{Budget, Enforced, TOKEN_TEXT_BYTES};
use records::index::Indexer;
use records::keys::RunTokenKey;
use records::record::{RunResult, TokenEnd};

use crate::indexed::Indexed;
use crate::world::{job, stated, trigger};

/// Enforces a budget once. A `max_bytes` of 0 sets no limit, so the call only estimates the size.
async fn enforce(cluster: &Indexed, max_bytes: u64) -> Enforced {
    Budget::default().enforce(&cluster.world.kv, max_bytes).await.unwrap()
}

fn bytes(cluster: &Indexed) -> u64 {
    cluster.world.kv.snapshot().iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum()
}

#[tokio::test]
async fn the_runs_that_ended_first_expire_first_and_their_trigger_ids_stay_reserved() {
    let cluster = Indexed::new();
    cluster.check(&mut Indexer::default()).await;
    let end_long_job = cluster.start(100);
    (1..=40).rev().for_each(|number| cluster.finish(number, ""));
    end_long_job();
    let (size, before) = (enforce(&cluster, 0).await.estimate, bytes(&cluster));
    assert_eq!(enforce(&cluster, size).await.expired.bytes, 0);

    let round = enforce(&cluster, size / 2).await;
    assert!((size * 4 / 10..=size * 45 / 100).contains(&round.estimate), "{round:?} of {size}");
    assert_eq!(before - bytes(&cluster), round.expired.bytes);
    let kept = (1..=u128::from(40 - round.expired.jobs)).chain([100]);
    assert_eq!(cluster.keys("/job/"), kept.map(|number| format!("/job/{}", job(number))).collect::<Vec<_>>());
    assert_eq!(cluster.keys("/run-token/").len(), 41);
    let retry = crate::world::lookup(&cluster.world.view(), &trigger("t40"), &stated("d")).unwrap();
    assert_eq!(retry.map(|earlier| earlier.job), Some(job(40)));
    cluster.assert_consistent();
}

#[tokio::test]
async fn live_work_never_expires() {
    let cluster = Indexed::new();
    cluster.check(&mut Indexer::default()).await;
    cluster.admit(1);
    let _running = cluster.start(2);
    // The run has yet to read the result of this job.
    cluster.admit(3);
    cluster.cancel(3, "");
    cluster.finish(4, "");
    for job in [job(2), job(4)] {
        cluster.apply(Op::put_leased(format!("/job-output/{job}/0"), "output", 0));
        cluster.apply(Op::put_leased(format!("/job-repeat/{job}"), "repeats", 0));
    }
    let expired = enforce(&cluster, 1).await.expired;
    assert_eq!((expired.jobs, expired.runs), (1, 1));
    assert_eq!(cluster.keys("/run/"), ["/run/t1", "/run/t2", "/run/t3"]);
    assert_eq!(cluster.keys("/job/").len(), 3);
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
    cluster.finish(1, &text);
    // The job and the run expire at the end of their retention, long before the token.
    cluster.world.kv.revoke(cluster.retention);
    let cluster = Indexed { retention: 0, ..cluster };
    cluster.finish(2, &text);
    cluster.finish(3, &text);
    let size = enforce(&cluster, 0).await.estimate;
    let expired = enforce(&cluster, size * 3 / 5).await.expired;
    assert_eq!((expired.texts, expired.runs), (2, 1));
    for (name, is_short) in [("t1", true), ("t2", true), ("t3", false)] {
        let token = cluster.world.view().get(&RunTokenKey::new(&trigger(name))).unwrap().unwrap();
        let TokenEnd::Completed(RunResult::FailureCause(cause)) = &token.end else { panic!("{token:?}") };
        assert_eq!(
            (cause.stack_trace.len() <= TOKEN_TEXT_BYTES, token.lease),
            (is_short, cluster.token_retention)
        );
        assert!(cause.stack_trace.starts_with("éé") && cause.class == "CANCELED");
    }
    assert_eq!(cluster.violations(), [""; 0]);
}

#[tokio::test]
async fn records_without_index_entries_expire_unless_the_cluster_is_frozen() {
    let cluster = Indexed { as_older_release: true, ..Indexed::new() };
    cluster.finish(1, "");
    cluster.apply(Op::put_leased("/cluster-frozen/1", "{}", 0));
    assert_eq!(enforce(&cluster, 1).await.expired.jobs, 0);
    cluster.apply(Op::delete("/cluster-frozen/1"));
    assert_eq!(enforce(&cluster, 1).await.expired.jobs, 1);
}

#[tokio::test]
async fn a_sample_estimates_a_long_history_across_pages() {
    let cluster = Indexed::new();
    let before = bytes(&cluster);
    for number in 0..5000 {
        let value = "x".repeat(if number < 4000 { 10 } else { 1000 });
        cluster.apply(Op::put_leased(format!("/job-output/{}/0", job(number)), value, 0));
    }
    let (size, estimate) = (bytes(&cluster) - before, enforce(&cluster, 0).await.estimate);
    assert!(estimate.abs_diff(size) < size / 20, "{estimate} for {size}");
}
