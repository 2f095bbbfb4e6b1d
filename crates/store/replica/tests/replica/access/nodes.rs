//! Checks that with `security.node-identity` a node's certificate can change only that node's records, and can vote on
//! the cluster time only under its own name. A vote is a *ballot* that reports the voter's clock to the leader, which
//! counts the ballots in a *tally*.

use cluster_clock::{Ballot, Query, Role as VoterRole, Voter};
use kv_client::inspect::Inspect as _;
use kv_client::{EtcdKv, Kv as _};
use kv_types::{DeleteRangeRequest, KeyRange, Op, RangeRequest, Txn};
use tls_kit::Role;

use super::{Store, client_options};
use crate::rig::ANY_LEASE_ID;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_changes_only_its_own_records() {
    let store = Store::start(|options| {
        options.security.enable = true;
        options.security.node_identity = true;
    })
    .await;
    let connect = |name: &str, role| {
        let connector = store.pki.connector(Some(&store.pki.issue(name, Some(role))));
        EtcdKv::connect_with([store.url()], client_options(), connector).unwrap()
    };
    let (node_a, node_b, dispatcher) =
        (connect("a", Role::Node), connect("b", Role::Node), connect("d", Role::Dispatcher));
    let succeeds = async |kv: &EtcdKv, op: Op| {
        kv.txn(Txn { success: vec![op], ..Txn::default() }).await.is_ok_and(|reply| reply.value.succeeded)
    };
    let put = |key: &str| Op::put(key.to_owned(), "{}");
    let delete = |range| Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false });
    // Node a registers. The dispatcher assigns job j to it, and stores the job's secrets and a secret for runs.
    let lease = node_a.lease_grant(ANY_LEASE_ID, std::time::Duration::from_secs(600)).await.unwrap().id;
    assert!(succeeds(&node_a, Op::put_leased("/node/a", "{}", lease)).await);
    for key in ["/job-assigned/a/j", "/job-secrets/sealed/j", "/run-secret/db"] {
        assert!(succeeds(&dispatcher, put(key)).await, "{key}");
    }

    // Node a may write its own records and those of its job. Node b may not.
    for key in ["/node-seen/a", "/icp/node/p/1/a", "/job/j", "/job-owner/j", "/job-output/j/1"] {
        assert!(succeeds(&node_a, put(key)).await, "{key}");
        assert!(!succeeds(&node_b, put(key)).await, "{key}");
    }
    // Neither node may access other records, whether by put, delete, failure branch, lease revocation or read.
    for key in ["/node/b", "/job-assigned/a/other", "/job-secrets/grant/j", "/job/other", "/run-quota/u"] {
        assert!(!succeeds(&node_a, put(key)).await, "{key}");
    }
    for range in [KeyRange::one("/node/a"), KeyRange::one("/job-owner/j"), KeyRange::prefix("/job/")] {
        assert!(!succeeds(&node_b, delete(range.clone())).await, "{range:?}");
    }
    let put_in_failure_branch = Txn { failure: vec![put("/job/j")], ..Txn::default() };
    assert!(node_b.txn(put_in_failure_branch).await.is_err() && node_b.lease_revoke(lease).await.is_err());
    assert!(node_a.range(RangeRequest::get("/run-secret/db")).await.is_err());

    // Node a loses access to the job when the assignment is deleted.
    assert!(succeeds(&dispatcher, delete(KeyRange::one("/job-assigned/a/j"))).await);
    assert!(!succeeds(&node_a, put("/job/j")).await, "the job is no longer assigned to the node");
    node_a.lease_revoke(lease).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_vote_counts_only_if_the_voter_matches_the_certificate() {
    let store = Store::start(|options| {
        options.security.enable = true;
        options.security.node_identity = true;
    })
    .await;
    // Each case: the certificate's name and role, the name and role on the ballot, and whether the vote counts.
    for ((cert_name, role), (name, voter_role), is_counted) in [
        (("a", Role::Node), ("a", VoterRole::Node), true),
        (("a", Role::Node), ("b", VoterRole::Node), false),
        (("a", Role::Node), ("a", VoterRole::Dispatcher), false),
        (("d", Role::Dispatcher), ("d", VoterRole::Dispatcher), true),
        (("d", Role::Dispatcher), ("r2", VoterRole::Replica), false),
        (("f", Role::Flink), ("f", VoterRole::Node), false),
    ] {
        let connector = store.pki.connector(Some(&store.pki.issue(cert_name, Some(role))));
        let kv = EtcdKv::connect_with([store.url()], client_options(), connector).unwrap();
        let compare_clocks =
            async |ballot| kv.compare_clocks(Query { ballot, wants_agreement: true }).await.unwrap().unwrap();
        let voter = Voter { role: voter_role, name: name.to_owned() };
        // A query without a ballot returns the id of the leader's current tally, which a ballot must name.
        let verdict = compare_clocks(None).await;
        let ballot = |voter, wall_lead_ms| Ballot {
            voter,
            // All ballots claim the same host. One host against the replica's host is a tie, so the ballots cannot
            // move the cluster time.
            host: 1,
            tally: verdict.tally,
            wall_lead_ms,
            calendar_lead_ms: None,
        };
        let far_ahead_ms = 1 << 45;
        // Repeat the ballot until the verdict has a cluster time that is not the ballot's. That time comes from the
        // replica's own vote.
        let verdict = testkit::eventually_async(crate::rig::TIMEOUT, "the replica has voted", async || {
            let verdict = compare_clocks(Some(ballot(voter.clone(), far_ahead_ms))).await;
            if verdict.calendar_lead_ms.is_some_and(|lead_ms| lead_ms != far_ahead_ms) {
                Ok(verdict)
            } else {
                Err(String::new())
            }
        });
        // The ballot's clock is far ahead, so the replica reports the voter as wrong exactly if it counted the vote.
        let wrong = verdict.await.agreement.unwrap().wrong;
        assert_eq!(wrong.iter().any(|clock| clock.voter == voter), is_counted, "{cert_name} as {voter:?}");
    }
}
