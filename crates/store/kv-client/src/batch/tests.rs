//! Tests `Batched`, which combines concurrent transactions (its *members*) into one request. Each member must get the
//! same result as if it were sent alone.

use kv_types::{Compare, Op};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::testing::faulty::{Fault, Faulty};
use crate::{Commit, MemKv, commit};

fn create(key: usize, lease: LeaseId) -> Txn {
    let success = vec![Op::put_leased(format!("/{key}"), "value", lease)];
    Txn { compare: vec![Compare::absent(format!("/{key}"))], success, ..Txn::default() }
}

#[tokio::test]
async fn a_batch_has_the_outcomes_of_its_members_in_order() {
    let mut random = StdRng::seed_from_u64(1);
    let mut key = move || format!("/{}", random.random_range(0..40));
    let (shared, alone) = (MemKv::new(), MemKv::new());
    let batched = Batched::new(Arc::new(shared.clone()));
    let write = |number: usize| {
        let op =
            if number.is_multiple_of(2) { Op::put(key(), number.to_string()) } else { Op::delete(key()) };
        Txn { compare: vec![Compare::absent(key())], success: vec![op], ..Txn::default() }
    };
    let writes: Vec<_> = (0..600).map(write).collect();
    for concurrent in writes.chunks(20) {
        let outcomes = join_all(concurrent.iter().map(|txn| batched.txn(txn.clone()))).await;
        for (txn, outcome) in concurrent.iter().zip(outcomes) {
            assert_eq!(outcome.unwrap().value, alone.txn(txn.clone()).await.unwrap().value);
        }
    }
    assert!(shared.snapshot().revision() < alone.snapshot().revision());

    let read =
        |_| Txn { success: (0..3).map(|_| Op::Range(RangeRequest::get(key()))).collect(), ..Txn::default() };
    let reads: Vec<_> = (0..100).map(read).collect();
    let outcomes = join_all(reads.iter().map(|txn| batched.txn(txn.clone()))).await;
    for (txn, outcome) in reads.into_iter().zip(outcomes) {
        assert_eq!(outcome.unwrap().value, shared.txn(txn).await.unwrap().value);
    }
}

#[tokio::test]
async fn a_rejected_member_fails_alone() {
    let batched = Batched::new(Arc::new(MemKv::new()));
    // Lease 404 does not exist.
    let outcomes = join_all([create(1, 0), create(2, 404), create(3, 0)].map(|txn| batched.txn(txn))).await;
    assert!(matches!(outcomes[..], [Ok(_), Err(KvError::Rejected { .. }), Ok(_)]), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn each_member_of_a_lost_batch_is_committed_once() {
    for fault in [Fault::NotSent, Fault::AnswerLost, Fault::RequestLost, Fault::Late] {
        let store = MemKv::new();
        let faulty = Arc::new(Faulty::new(store.clone(), [fault]));
        let batched = Batched::new(faulty.clone());
        let txns = [1, 2, 3].map(|key| create(key, 0));
        let outcomes = join_all(txns.iter().map(|txn| commit(&batched, txn, 1))).await;
        assert!(
            outcomes.iter().all(|outcome| matches!(outcome, Ok(Commit::Done(_)))),
            "{fault:?}: {outcomes:?}"
        );
        // Deliver the delayed requests. They must not create the keys a second time.
        faulty.arrive().await;
        assert_eq!(Vec::from_iter(store.snapshot().iter().map(|kv| kv.version)), [1; 3], "{fault:?}");
    }
}

#[tokio::test]
async fn sixty_four_reads_and_writes_take_one_request_each() {
    let store = Arc::new(Faulty::new(MemKv::new(), []));
    let batched = Batched::new(store.clone());
    store.take_requests();
    let read = |key| {
        let keys = ["/shared".to_owned(), format!("/{key}")];
        Txn { success: keys.map(|key| Op::Range(RangeRequest::get(key))).into(), ..Txn::default() }
    };
    join_all((0..64).map(|key| batched.txn(read(key)))).await;
    join_all((0..64).map(|key| batched.txn(create(key, 0)))).await;
    // The reads share the key "/shared", which the batch reads only once.
    assert_eq!(Vec::from_iter(store.take_requests().iter().map(|txn| txn.success.len())), [65, 64]);
}
