//! Tests the indexer, which repairs the job and run indexes of old data, after manual writes, and after entries are
//! lost. Readers *trust* the indexes only once the indexer has verified them. Invariant I19 says that
//! trusted indexes match the records.

use kv_client::record::from_bytes;
use kv_types::Op;
use records::index::{self, IndexStatus, Indexer};
use records::record::IndexEntry;
use records::runs::{self, Delete};
use records::{Scope, View, invariants};

use crate::indexed::Indexed;
use crate::world::{NO_LEASE, job, trigger};

/// The key that marks the indexes as trusted. It holds the *watermark*, the revision up to which they are verified.
const STATUS: &str = "/job-index-status/v1";

/// Returns a cluster with trusted indexes, a finished run 1 and a placed job 2.
async fn trusted() -> (Indexed, Indexer) {
    let (cluster, mut indexer) = (Indexed::new(), Indexer::default());
    cluster.finish(1);
    cluster.admit(2);
    cluster.place(2);
    let checked = cluster.check(&mut indexer).await;
    assert!(checked.is_trusted);
    assert_eq!(checked.repaired, 0);
    // Two runs and their jobs.
    assert_eq!(checked.records, 4);
    cluster.assert_consistent();
    (cluster, indexer)
}

#[tokio::test]
async fn old_records_are_indexed_and_trusted_once_a_check_finds_nothing_to_repair() {
    let (mut cluster, mut indexer) = (Indexed::new(), Indexer::default());
    cluster.omits_entries = true;
    // The indexer examines 64 keys at a time, so this takes more than one batch.
    (1..=70).for_each(|number| cluster.finish(number));
    cluster.admit(71);
    assert_eq!(cluster.check(&mut indexer).await.repaired, 2 * 71, "each run and each job");
    assert!(cluster.keys(STATUS).is_empty());

    // After one more write, the next check has an entry to repair.
    cluster.place(71);
    assert!(
        !cluster.check(&mut indexer).await.is_trusted,
        "a check that repairs entries does not establish trust"
    );
    assert!(cluster.check(&mut indexer).await.is_trusted);
    cluster.assert_consistent();
    assert_eq!(cluster.keys("/job-assigned/"), [format!("/job-assigned/h/{}", job(71))]);

    assert_eq!(cluster.keys("/job-index/all/").len(), 70);
    cluster.world.kv.revoke(cluster.retention);
    assert!(cluster.keys("/job-index/").is_empty());
    assert!(cluster.keys("/run-index/").is_empty());
}

#[tokio::test]
async fn a_new_indexer_repairs_the_writes_of_an_unregistered_process_since_the_watermark() {
    let (mut cluster, _) = trusted().await;
    cluster.omits_entries = true;
    cluster.cancel(2);
    cluster.admit(3);
    let delete = Delete { trigger: trigger("t1"), token_retention: 0, job_retention: 0, now_ms: 0 };
    cluster.write(|view| runs::delete(view, &delete));
    let violations = cluster.violations();
    assert!(violations.iter().all(|text| text.starts_with("I19 ")), "{violations:?}");
    for key in ["/job-live/", "/job-assigned/h/", "/job-index/all/", "/run-live/t3", "/run-index/"] {
        assert!(violations.iter().any(|text| text.contains(key)), "{key}: {violations:?}");
    }
    // A view that does not include the index entries is not checked against them.
    let without_entries = View::load(&cluster.world.kv, Scope::everything()).await.unwrap();
    assert_eq!(invariants(&without_entries), []);

    assert!(cluster.check(&mut Indexer::default()).await.is_trusted, "a few repairs keep the trust");
    cluster.assert_consistent();
}

#[tokio::test]
async fn many_missing_entries_make_the_indexes_untrusted_until_they_are_repaired() {
    let (mut cluster, mut indexer) = trusted().await;
    cluster.omits_entries = true;
    // 60 runs and their jobs need 120 repairs. More than 100 in one check withdraw the trust.
    (10..70).for_each(|number| cluster.admit(number));
    assert!(!cluster.check(&mut indexer).await.is_trusted);
    assert!(!cluster.is_trusted());
    cluster.check(&mut indexer).await;
    cluster.assert_consistent();
}

#[tokio::test]
async fn every_deleted_entry_of_active_work_is_restored() {
    let (cluster, mut indexer) = trusted().await;
    for key in
        ["/job-live/", "/job-assigned/", "/run-live/"].into_iter().flat_map(|prefix| cluster.keys(prefix))
    {
        cluster.apply(Op::delete(key));
        assert_eq!(cluster.violations().len(), 1);
        // The indexer examines the entries of active work once in 12 checks.
        for _ in 0..12 {
            cluster.check(&mut indexer).await;
        }
        cluster.assert_consistent();
    }
}

#[tokio::test]
async fn deleting_the_status_rebuilds_everything() {
    let (cluster, mut indexer) = trusted().await;
    cluster.apply(Op::put_leased(cluster.keys("/job-index/state/").remove(0), r#"{"v":1}"#, NO_LEASE));
    cluster.apply(Op::put_leased(
        format!("/job-index/node/gone/ffffffffffff/{}", job(9)),
        r#"{"v":1}"#,
        NO_LEASE,
    ));
    assert_eq!(cluster.violations().len(), 2, "a wrong lease and a stale entry");
    cluster.apply(Op::delete(STATUS));
    assert_eq!(cluster.check(&mut indexer).await.repaired, 2);
    cluster.check(&mut indexer).await;
    cluster.assert_consistent();
}

#[tokio::test]
async fn a_steady_cluster_costs_no_writes_and_only_new_records_are_read() {
    let (cluster, mut indexer) = trusted().await;
    cluster.finish(3);
    let revision = cluster.world.kv.revision();
    assert_eq!(cluster.check(&mut indexer).await.examined, 2, "the new run and its job");
    assert_eq!(cluster.check(&mut indexer).await.examined, 0);
    assert_eq!(cluster.world.kv.revision(), revision);
}

#[tokio::test]
async fn an_unreadable_record_is_examined_once_and_does_not_prevent_trust() {
    let (cluster, mut indexer) = trusted().await;
    // Job 9 has no index entry. Job 2 has a live entry, which must stay.
    cluster.apply(Op::put_leased(format!("/job/{}", job(9)), "damaged", NO_LEASE));
    cluster.apply(Op::put_leased(format!("/job/{}", job(2)), "damaged", NO_LEASE));
    assert!(cluster.check(&mut indexer).await.is_trusted);
    assert_eq!(cluster.check(&mut indexer).await.examined, 0);
    assert_eq!(cluster.keys("/job-live/").len(), 1);
    // Only invariant I1, that every record is readable, is violated.
    assert!(cluster.violations().iter().all(|text| text.starts_with("I1 ")));
}

#[tokio::test]
async fn a_watermark_beyond_the_revision_of_a_restored_store_is_ignored() {
    let (mut cluster, _) = trusted().await;
    cluster.apply(Op::put_leased(STATUS, r#"{"v":1,"verified":1000000}"#, NO_LEASE));
    cluster.omits_entries = true;
    cluster.cancel(2);
    cluster.check(&mut Indexer::default()).await;
    cluster.assert_consistent();
}

#[test]
fn a_repair_conflicts_with_a_write_of_its_record() {
    let mut cluster = Indexed::new();
    cluster.omits_entries = true;
    cluster.admit(1);
    let keys = cluster.keys("/job/");
    let planned = index::repair(&cluster.world.view(), &keys).unwrap();
    cluster.cancel(1);
    assert_eq!(cluster.world.commit(planned), None);
    assert_eq!(cluster.world.must(|view| index::repair(view, &keys)), 1);
    assert!(cluster.keys("/job-live/").is_empty());
}

#[test]
fn the_stored_forms_are_read() {
    let status: IndexStatus = from_bytes(include_bytes!("../../testdata/index-status.json")).unwrap();
    assert_eq!(status.verified, 4711);
    assert_eq!(from_bytes(include_bytes!("../../testdata/index-entry.json")), Ok(IndexEntry::default()));
}
