//! Checks that with `security.node-identity` a node's certificate changes only that node's records.

use cluster_clock::{Ballot, Query, Role as Voting, Voter};
use meta_client::inspect::Inspect as _;
use meta_client::{EtcdKv, Kv as _};
use meta_types::{DeleteRangeRequest, KeyRange, Op, RangeRequest, Txn};
use tls_kit::Role;

use super::{Store, client_options};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_changes_only_its_own_records() {
    let store =
        Store::start(|options| (options.security.enable, options.security.node_identity) = (true, true))
            .await;
    let connect = |name: &str, role| {
        let connector = store.pki.connector(Some(&store.pki.issue(name, Some(role))));
        EtcdKv::connect_with([store.url()], client_options(), connector).unwrap()
    };
    let (a, b, dispatcher) =
        (connect("a", Role::Node), connect("b", Role::Node), connect("d", Role::Dispatcher));
    let applies = async |kv: &EtcdKv, op: Op| {
        kv.txn(Txn { success: vec![op], ..Txn::default() }).await.is_ok_and(|reply| reply.value.succeeded)
    };
    let put = |key: &str| Op::put_leased(key.to_owned(), "{}", 0);
    let delete = |range| Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false });
    let lease = a.lease_grant(0, std::time::Duration::from_secs(600)).await.unwrap().id;
    assert!(applies(&a, Op::put_leased("/node/a", "{}", lease)).await);
    for key in ["/job-assigned/a/j", "/job-secrets/sealed/j", "/run-secret/db"] {
        assert!(applies(&dispatcher, put(key)).await, "{key}");
    }

    for key in ["/node-seen/a", "/icp/node/p/1/a", "/job/j", "/job-owner/j", "/job-output/j/1"] {
        assert_eq!((applies(&a, put(key)).await, applies(&b, put(key)).await), (true, false), "{key}");
    }
    for key in ["/node/b", "/job-assigned/a/other", "/job-secrets/grant/j", "/job/other", "/run-quota/u"] {
        assert!(!applies(&a, put(key)).await, "{key}");
    }
    for range in [KeyRange::one("/node/a"), KeyRange::one("/job-owner/j"), KeyRange::prefix("/job/")] {
        assert!(!applies(&b, delete(range.clone())).await, "{range:?}");
    }
    let when_it_fails = Txn { failure: vec![put("/job/j")], ..Txn::default() };
    assert!(b.txn(when_it_fails).await.is_err() && b.lease_revoke(lease).await.is_err());
    assert!(a.range(RangeRequest::get("/run-secret/db")).await.is_err());

    assert!(applies(&dispatcher, delete(KeyRange::one("/job-assigned/a/j"))).await);
    assert!(!applies(&a, put("/job/j")).await, "the job has left the node");
    a.lease_revoke(lease).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_votes_on_the_time_only_under_a_name_that_it_may_register() {
    let store =
        Store::start(|options| (options.security.enable, options.security.node_identity) = (true, true))
            .await;
    for ((holder, role), (name, voting), is_counted) in [
        (("a", Role::Node), ("a", Voting::Node), true),
        (("a", Role::Node), ("b", Voting::Node), false),
        (("a", Role::Node), ("a", Voting::Dispatcher), false),
        (("d", Role::Dispatcher), ("d", Voting::Dispatcher), true),
        (("d", Role::Dispatcher), ("r2", Voting::Replica), false),
        (("f", Role::Flink), ("f", Voting::Node), false),
    ] {
        let connector = store.pki.connector(Some(&store.pki.issue(holder, Some(role))));
        let kv = EtcdKv::connect_with([store.url()], client_options(), connector).unwrap();
        let ask =
            async |ballot| kv.compare_clocks(Query { ballot, wants_agreement: true }).await.unwrap().unwrap();
        // All ballots are from one host, which ties with the replica's, and so does not move the calendar.
        let (voter, verdict) = (Voter { role: voting, name: name.to_owned() }, ask(None).await);
        let ballot = |voter, wall_lead_ms| Ballot {
            voter,
            host: 1,
            tally: verdict.tally,
            wall_lead_ms,
            calendar_lead_ms: None,
        };
        let far_ahead = 1 << 45;
        let verdict = testkit::eventually_async(crate::rig::PATIENCE, "the replica has voted", async || {
            let verdict = ask(Some(ballot(voter.clone(), far_ahead))).await;
            if verdict.calendar_lead_ms.is_some_and(|lead_ms| lead_ms != far_ahead) {
                Ok(verdict)
            } else {
                Err(String::new())
            }
        });
        let wrong = verdict.await.agreement.unwrap().wrong;
        assert_eq!(wrong.iter().any(|clock| clock.voter == voter), is_counted, "{holder} as {voter:?}");
    }
}
