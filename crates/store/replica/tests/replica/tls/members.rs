//! Tests how the replicas of a secured cluster authenticate each other as they form a cluster, join, catch up and
//! leave, and when a replica stops because a disaster recovery has replaced its cluster.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use consensus::MemberChange;
use futures_util::future::join_all;
use kv_types::{Command, PutRequest};
use replica::restore::{Salvage, restore};
use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use server_runtime::config::ByteSize;
use server_runtime::security::TlsMode;
use tempfile::TempDir;
use testkit::eventually_async;
use testkit::pki::{TestCert, TestPki};
use tls_kit::pki::Request;
use tls_kit::{AcceptPolicy, ClientAuth, Role, Tls};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use super::{CALLS, CHECKPOINT, FETCH_CHECKPOINT, hello, start, use_files};
use crate::rig::{TIMEOUT, options, within};

/// The id of the member that a test adds to its cluster.
const ADDED_ID: u64 = 7;
/// A revision bump that is large enough for a restored cluster to count as newer, and one that is not.
const LARGE_BUMP: i64 = 1_000_000_000;
const SMALL_BUMP: i64 = 1;

/// The CA, directory and peer addresses for up to four replicas.
struct ClusterSetup {
    pki: TestPki,
    dir: TempDir,
    peers: Vec<SocketAddr>,
}

impl ClusterSetup {
    fn new() -> Self {
        Self { pki: TestPki::new(), dir: TempDir::new().unwrap(), peers: testkit::closed_ports(4) }
    }

    fn issue(&self, name: &str, role: Role) -> TestCert {
        let mut request = TestPki::request(name, Some(role));
        // All peer addresses share one loopback IP address, which `TestPki::request` does not include.
        request.hosts.push(self.peers[0].ip().to_string());
        self.pki.issue_request(&request)
    }

    /// Returns the options of replica `r{index}`. Its `cluster.initial` lists the replicas with the indexes in `initial`.
    fn options(&self, index: usize, initial: Range<usize>) -> ReplicaOptions {
        let mut options = options(&self.dir);
        options.node_name = format!("r{index}");
        options.data_dir.push(&options.node_name);
        options.listen_peer = self.peers[index];
        options.initial = initial.map(|index| format!("r{index}={}", self.peers[index])).collect();
        options.security.enable = true;
        options.checkpoint_min_log = ByteSize(64 << 10);
        let cert = self.issue(&options.node_name, Role::Replica);
        use_files(&mut options, &self.pki, &cert);
        options
    }
}

fn id(replica: &Replica) -> u64 {
    replica.status().borrow().member_id
}

/// Commits a value of 100 KB. That exceeds `checkpoint_min_log`, so repeated calls cause checkpoints and log purges.
async fn put(replica: &Replica) {
    let put =
        Command::Put(PutRequest { key: "k".into(), value: vec![0; 100_000].into(), ..PutRequest::default() });
    replica.raft().propose(None, &put, TIMEOUT).await.unwrap();
}

/// Returns the result with which `eventually_async` tries again, unless `is_done`.
fn retry_unless(is_done: bool) -> Result<(), String> {
    if is_done { Ok(()) } else { Err(String::new()) }
}

/// Retries a membership change until it succeeds.
async fn change(replica: &Replica, change: MemberChange) {
    eventually_async(TIMEOUT, "a membership change", || async {
        replica.raft().change_members(change.clone(), TIMEOUT).await.map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test]
async fn a_certificate_must_name_the_member_that_the_caller_claims_to_be() {
    let setup = ClusterSetup::new();
    let mut options = setup.options(0, 0..1);
    options.tls.trusted_peers = vec!["trusted".into()];
    let replica = start(&options).await;
    change(
        &replica,
        MemberChange::Add { id: ADDED_ID, peer_addr: setup.peers[1].to_string(), learner: true },
    )
    .await;
    let member = id(&replica);
    let (not_started, unknown) = (ADDED_ID, 8);
    // An added member has no name until it starts, so no certificate matches `not_started`.
    // `r0` is the name of `member`. A trusted name may claim an unknown id, but not the id of another member.
    for (name, claimed_id, is_accepted) in [
        ("r0", member, true),
        ("r0", unknown, false),
        ("r1", member, false),
        ("r1", not_started, false),
        ("r1", unknown, false),
        ("trusted", member, false),
        ("trusted", unknown, true),
    ] {
        let connector = setup.pki.connector(Some(&setup.issue(name, Role::Replica)));
        for purpose in [CALLS, CHECKPOINT, FETCH_CHECKPOINT] {
            let accepted = hello(&replica, Some(&connector), purpose, claimed_id).await;
            assert_eq!(accepted.is_some(), is_accepted, "{name} as {claimed_id:x} for purpose {purpose}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_follower_accepts_a_new_leader_and_a_removed_member_is_cut_off() {
    let setup = ClusterSetup::new();
    let options =
        [0, 1, 2].map(|index| ReplicaOptions { form_by_majority: true, ..setup.options(index, 0..3) });
    let mut replicas = join_all(options.iter().map(start)).await;
    put(&replicas[1]).await;
    // Stop a follower, and write until the others have purged the log entries that it lacks.
    let last_log = replicas[2].status().borrow().last_log;
    replicas.pop().unwrap().shutdown().await;
    eventually_async(TIMEOUT, "the log is purged", || async {
        put(&replicas[0]).await;
        // The margin of two entries covers any that the follower received while it was stopping.
        let is_purged = |replica: &Replica| replica.status().borrow().purged > Some(last_log + 2);
        retry_unless(replicas.iter().all(is_purged))
    })
    .await;
    // Add a member that the stopped follower has never heard of, and make it the leader.
    change(
        &replicas[0],
        MemberChange::Add { id: ADDED_ID, peer_addr: setup.peers[3].to_string(), learner: false },
    )
    .await;
    // A long election timeout keeps the new member the leader while the follower restarts.
    let (election_min, election_max) = (Duration::from_secs(4), Duration::from_secs(5));
    let added = start(&ReplicaOptions { election_min, election_max, ..setup.options(3, 0..4) }).await;
    eventually_async(TIMEOUT, "the new member leads", || async {
        for replica in &replicas {
            if replica.status().borrow().is_leader() {
                replica.raft().transfer_leader(ADDED_ID).await;
            }
        }
        retry_unless(added.status().borrow().is_leader())
    })
    .await;
    let lagging = start(&options[2]).await;
    // This write goes through the new leader, which is missing from the restarted follower's stored member list.
    put(&lagging).await;

    // Removing a member closes its open connection, and its new connections are rejected.
    let removed = id(&replicas[0]);
    let connector = setup.pki.connector(Some(&setup.issue("r0", Role::Replica)));
    let mut open = hello(&added, Some(&connector), CALLS, removed).await.expect("a member is accepted");
    change(&added, MemberChange::Remove { id: removed }).await;
    assert!(within("the connection to close", open.read_u8()).await.is_err());
    assert!(hello(&added, Some(&connector), FETCH_CHECKPOINT, removed).await.is_none());
}

#[tokio::test]
async fn a_replica_connects_only_to_a_replica_certificate_for_the_peers_host() {
    let setup = ClusterSetup::new();
    let mut options = setup.options(0, 0..2);
    let shutdown = Shutdown::new();
    // The replica gets a separate certificate for its outgoing peer connections. Any long validity will do.
    let client_cert = setup.pki.issue_request(&Request::new("r0", Some(Role::Replica), 100 * TIMEOUT));
    // Copy the client certificate, because issuing the next certificate for "r0" overwrites its files.
    for (from, to) in [(&client_cert.cert, "calls.crt"), (&client_cert.key, "calls.key")] {
        std::fs::copy(from, setup.dir.path().join(to)).unwrap();
    }
    // Restore the replica's server certificate, whose files the client certificate has overwritten.
    setup.issue("r0", Role::Replica);
    options.tls.peer_client_cert_file = setup.dir.path().join("calls.crt");
    options.tls.peer_client_key_file = setup.dir.path().join("calls.key");
    // A mock peer presents each certificate in turn. The handshake completes only if the replica accepts it.
    let listener = TcpListener::bind(setup.peers[1]).await.unwrap();
    // The mock accepts only the replica's peer client certificate, which it recognizes by its empty list of hosts.
    let policy = AcceptPolicy::new("mock", ClientAuth::Required).with_rule(|caller| {
        if caller.hosts().is_empty() { Ok(()) } else { Err("not the peer client certificate".to_owned()) }
    });
    let check = async {
        for (cert, is_accepted) in [
            (setup.issue("dispatcher", Role::Dispatcher), false),
            // This certificate does not cover the peer's address.
            (setup.pki.issue("elsewhere", Some(Role::Replica)), false),
            (setup.issue("r1", Role::Replica), true),
        ] {
            let tls = Tls::load(setup.pki.options(Some(&cert))).unwrap();
            let acceptor = tls.acceptor(policy.clone()).unwrap();
            // An attempt may time out on a busy machine.
            let attempts = if is_accepted { 100 } else { 2 };
            let mut accepted = false;
            for _ in 0..attempts {
                let (stream, _) = listener.accept().await.unwrap();
                if acceptor.accept(stream, None).await.is_some() {
                    accepted = true;
                    break;
                }
            }
            assert_eq!(accepted, is_accepted, "{cert:?}");
        }
    };
    tokio::select! {
        _ = Replica::start(options, None, &shutdown) => panic!("the replica started without its peer"),
        () = within("connections", check) => {}
    }
}

/// A rolling migration to TLS goes through the modes in order, so each mode must form a cluster with the next one.
#[tokio::test]
async fn replicas_in_adjacent_tls_modes_work_together() {
    // `None` is a replica without TLS.
    let pairs = [
        [None, Some(TlsMode::Allow)],
        [TlsMode::Allow, TlsMode::Prefer].map(Some),
        [TlsMode::Prefer, TlsMode::Require].map(Some),
    ];
    let cluster = async |modes: [Option<TlsMode>; 2]| {
        let setup = ClusterSetup::new();
        let mut options = [setup.options(0, 0..2), setup.options(1, 0..2)];
        for (options, mode) in options.iter_mut().zip(modes) {
            match mode {
                Some(mode) => {
                    options.security.enable = false;
                    options.security.mode = mode;
                }
                None => options.security = Default::default(),
            }
        }
        for replica in &join_all(options.iter().map(start)).await {
            put(replica).await;
        }
    };
    join_all(pairs.map(cluster)).await;
}

/// Stops `replica`, and restores its data as a new single-member cluster whose revision is higher by `bump`.
async fn restore_alone(replica: Replica, options: &mut ReplicaOptions, bump: i64) -> Replica {
    replica.shutdown().await;
    let snapshot = options.data_dir.with_extension(format!("{bump}.snap"));
    Salvage::read(&options.data_dir, None).unwrap().save(&snapshot).unwrap();
    std::fs::remove_dir_all(&options.data_dir).unwrap();
    options.initial.truncate(1);
    restore(options, &snapshot, bump, |_| Vec::new()).unwrap();
    start(options).await
}

/// Restarts the replicas, which makes them probe their peers, and checks that they can still commit.
async fn assert_restart_and_commit(replicas: Vec<Replica>, options: &[ReplicaOptions]) -> Vec<Replica> {
    join_all(replicas.into_iter().map(Replica::shutdown)).await;
    let replicas = join_all(options.iter().map(start)).await;
    put(&replicas[0]).await;
    replicas
}

/// The other cluster is newer and has revoked this replica's certificate, but it is not at the address of a current member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_cluster_at_a_stale_initial_address_does_not_stop_a_replica() {
    let setup = ClusterSetup::new();
    let (mut own, mut foreign) = (setup.options(0, 0..1), setup.options(1, 1..2));
    foreign.security.crl_file = setup.dir.path().join("stranger.crl");
    let revoked = setup.pki.revocation_list(&[own.security.cert_file.clone()]);
    std::fs::write(&foreign.security.crl_file, revoked).unwrap();
    let (replica, other) = tokio::join!(start(&own), start(&foreign));
    let _other = restore_alone(other, &mut foreign, LARGE_BUMP).await;
    // The replica's `cluster.initial` now lists the other cluster's address, as if it were left over from an old
    // member.
    own.initial.extend(foreign.initial);
    assert_restart_and_commit(vec![replica], &[own]).await;
}

/// One member of three is restored as a new cluster. The other two must stop only if that cluster is newer, has revoked
/// their certificates, and has a quorum. The first four phases each lack one of these conditions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_stops_only_for_a_newer_cluster_that_has_revoked_its_certificates() {
    let setup = ClusterSetup::new();
    let [mut own, others @ ..] = [0, 1, 2].map(|index| setup.options(index, 0..3));
    let certificates = others.each_ref().map(|options| options.security.cert_file.clone());
    own.security.crl_file = setup.dir.path().join("own.crl");
    let crl = own.security.crl_file.clone();
    let revoke = |certificates: &[_]| std::fs::write(&crl, setup.pki.revocation_list(certificates)).unwrap();
    revoke(&[]);
    let (single, majority) = tokio::join!(start(&own), join_all(others.iter().map(start)));
    put(&single).await;

    // The certificates are revoked by mistake, without a restore.
    single.shutdown().await;
    revoke(&certificates);
    let single = Replica::start(own.clone(), None, &Shutdown::new()).await.unwrap();
    let majority = assert_restart_and_commit(majority, &others).await;
    // The certificates are revoked, but the restored cluster's revision is not high enough to count as newer.
    let single = restore_alone(single, &mut own, SMALL_BUMP).await;
    let majority = assert_restart_and_commit(majority, &others).await;
    // The restored cluster is newer, but has not revoked the certificates, as after a restore by mistake.
    revoke(&[]);
    let single = restore_alone(single, &mut own, LARGE_BUMP).await;
    let majority = assert_restart_and_commit(majority, &others).await;
    // The restored cluster is newer and has revoked the certificates, but only one of its two members is running.
    change(
        &single,
        MemberChange::Add { id: ADDED_ID, peer_addr: setup.peers[3].to_string(), learner: false },
    )
    .await;
    let mut second_options = setup.options(3, 0..4);
    // The restored cluster does not include r1 and r2.
    second_options.initial.drain(1..3);
    let second = start(&second_options).await;
    eventually_async(TIMEOUT, "the new member votes", || async {
        retry_unless(single.status().borrow().members.iter().all(|member| member.voter))
    })
    .await;
    put(&single).await;
    tokio::join!(single.shutdown(), second.shutdown());
    revoke(&certificates);
    let single = Replica::start(own.clone(), None, &Shutdown::new()).await.unwrap();
    let mut majority = assert_restart_and_commit(majority, &others).await;

    // Now the newer cluster gets its quorum. One old replica notices that while it runs, and the other when it starts.
    majority.pop().unwrap().shutdown().await;
    let _second = start(&second_options).await;
    let reason = within("the replica to stop", majority[0].failed()).await;
    assert!(reason.contains("r1 was replaced in a recovery"), "{reason}");
    majority.pop().unwrap().shutdown().await;
    let start_error = async |options: &ReplicaOptions| {
        let started =
            within("the start to fail", Replica::start(options.clone(), None, &Shutdown::new())).await;
        started.err().expect("a replaced replica has started").to_string()
    };
    assert!(start_error(&others[1]).await.contains("belongs to a newer cluster"));
    // A marker file keeps both from starting, even when they cannot reach the newer cluster.
    single.shutdown().await;
    for options in &others {
        assert!(start_error(options).await.contains("the file `replaced`"));
    }
}
