//! Tests clusters of several members that are configured only with etcd's flags and environment variables.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::{MemberAddRequest, MemberListRequest};
use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use kv_types::PutRequest;
use replica::ReplicaOptions;
use testkit::eventually;

use crate::etcd::http::compare;
use crate::etcd::member::Member;
use crate::support::{HttpResponse, TIMEOUT, get};
use testkit::closed_port;

const NAMES: [&str; 3] = ["infra0", "infra1", "infra2"];

/// The name and the listen addresses of a member.
#[derive(Clone, Copy)]
struct MemberSpec {
    name: &'static str,
    client: SocketAddr,
    peer: SocketAddr,
}

impl MemberSpec {
    fn new(name: &'static str) -> Self {
        Self { name, client: closed_port(), peer: closed_port() }
    }

    /// Returns this member's entry in `--initial-cluster`.
    fn initial(&self) -> String {
        format!("{}=http://{}", self.name, self.peer)
    }

    /// Returns the usual flags of a systemd unit, except for those that name the members of the cluster.
    fn flags(&self, dir: &Path) -> Vec<String> {
        vec![
            format!("--data-dir={}", dir.join(self.name).display()),
            format!("--listen-client-urls=http://{}", self.client),
            format!("--advertise-client-urls=http://{}", self.client),
            format!("--listen-peer-urls=http://{}", self.peer),
        ]
    }

    /// Starts the member with `--initial-cluster-state=new` and `--initial-cluster={cluster}`.
    fn start_new(&self, dir: &Path, cluster: &str) -> Member {
        self.start_new_with_flags(dir, cluster, &[])
    }

    fn start_new_with_flags(&self, dir: &Path, cluster: &str, more: &[&str]) -> Member {
        let mut flags = self.flags(dir);
        flags.extend(more.iter().map(|flag| (*flag).to_owned()));
        flags.extend([
            format!("--name={}", self.name),
            format!("--initial-advertise-peer-urls=http://{}", self.peer),
            format!("--initial-cluster={cluster}"),
            "--initial-cluster-state=new".to_owned(),
            "--initial-cluster-token=tests".to_owned(),
        ]);
        Member::start(&flags.iter().map(String::as_str).collect::<Vec<_>>())
    }
}

#[test]
fn three_members_form_a_cluster_and_the_last_one_recovers_with_force_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let specs = NAMES.map(MemberSpec::new);
    let cluster = specs.each_ref().map(MemberSpec::initial).join(",");
    let start = |spec: &MemberSpec| (spec.client, spec.start_new(dir.path(), &cluster));
    let mut members: BTreeMap<_, _> = specs.iter().map(start).collect();
    for (client, member) in &mut members {
        assert_eq!(member.ready(), client.to_string());
    }
    put("first", specs[2].client);
    assert!(get(&specs[0].client.to_string(), "/kv/first").body.contains("value of first"));

    // Stop the leader gracefully, and then kill a second member.
    let leader = wait_for_leader(members.keys());
    let mut old_leader = members.remove(&leader).unwrap();
    assert!(old_leader.stop().success());
    assert!(
        old_leader.log.iter().any(|line| line["msg"] == "transferred leadership"),
        "{:#?}",
        old_leader.log
    );
    put("second", *members.keys().next().unwrap());
    let (_, mut other) = members.pop_first().unwrap();
    other.kill();

    // The last member has no quorum, and its HTTP responses match those of an etcd without a leader.
    let last = members.keys().next().unwrap().to_string();
    eventually(TIMEOUT, "the last member reports no leader", || match get(&last, "/health") {
        HttpResponse { status: 503, body } if body.contains("NO LEADER") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    compare(&last, include_str!("../../../testdata/etcd-3.7.3/http-no-leader.txt"));

    // `--force-new-cluster` makes it a single-member cluster, which survives a restart without the flag.
    let (client, mut member) = members.pop_first().unwrap();
    assert!(member.stop().success());
    let spec = specs.iter().find(|spec| spec.client == client).unwrap();
    // This process is dropped, and so killed, as soon as it is ready.
    spec.start_new_with_flags(dir.path(), &cluster, &["--force-new-cluster"]).ready();
    let mut member = spec.start_new(dir.path(), &cluster);
    member.ready();
    put("third", client);
    for key in ["first", "second", "third"] {
        assert!(get(&last, &format!("/kv/{key}")).body.contains(&format!("value of {key}")), "{key} is lost");
    }
}

/// `etcdctl member add` prints four environment variables, with which the operator starts the new member.
#[test]
fn an_added_member_joins_with_the_variables_that_etcdctl_prints() {
    let dir = tempfile::tempdir().unwrap();
    let [first, added] = [MemberSpec::new("infra0"), MemberSpec::new("infra1")];
    let mut first_member = first.start_new(dir.path(), &first.initial());
    first_member.ready();
    put("before", first.client);
    let peer = format!("http://{}", added.peer);
    block_on(async {
        let mut cluster = ClusterClient::connect(format!("http://{}", first.client)).await.unwrap();
        let add = MemberAddRequest { peer_ur_ls: vec![peer.clone()], is_learner: false };
        let added = cluster.member_add(add).await.unwrap().into_inner();
        assert!(!added.member.unwrap().is_learner, "etcdctl would print that it added a learner");
    });
    let flags = added.flags(dir.path());
    // etcdctl does not print the cluster's token.
    let start = || {
        Member::start_with(&flags.iter().map(String::as_str).collect::<Vec<_>>(), |command| {
            command.env("ETCD_NAME", added.name).env("ETCD_INITIAL_CLUSTER_STATE", "existing");
            command.env("ETCD_INITIAL_CLUSTER", [added.initial(), first.initial()].join(","));
            command.env("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer);
        })
    };
    let mut member = start();
    member.ready();
    for probe in ["/readyz", "/health"] {
        let HttpResponse { status: code, body } = get(&added.client.to_string(), probe);
        assert_eq!(code, 200, "the member logged that it is ready, but {probe} returns {body}");
    }
    member.kill();
    assert!(get(&start().ready(), "/kv/before").body.contains("value of before"));
}

#[test]
fn an_initial_member_with_the_wrong_cluster_token_warns_and_joins_once_corrected() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = [MemberSpec::new("infra0"), MemberSpec::new("infra1")];
    let cluster = [first.initial(), second.initial()].join(",");
    let _first = first.start_new(dir.path(), &cluster);
    let mut flags = second.flags(dir.path());
    flags.extend(["--name=infra1".to_owned(), format!("--initial-cluster={cluster}")]);
    // These flags lack the first member's `--initial-cluster-token`.
    let mut wrong = Member::start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(wrong.wait_for("--initial-cluster-token")["level"], "warn");
    wrong.kill();
    second.start_new(dir.path(), &cluster).ready();
}

#[test]
fn a_member_that_was_added_as_a_learner_becomes_ready() {
    let dir = tempfile::tempdir().unwrap();
    let [first, added] = [MemberSpec::new("infra0"), MemberSpec::new("infra1")];
    let mut first_member = first.start_new(dir.path(), &first.initial());
    first_member.ready();
    block_on(async {
        let mut cluster = ClusterClient::connect(format!("http://{}", first.client)).await.unwrap();
        let peer_ur_ls = vec![format!("http://{}", added.peer)];
        cluster.member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await.unwrap();
    });
    let mut member = added.start_new(dir.path(), &[first.initial(), added.initial()].join(","));
    member.ready();
    assert_eq!(get(&added.client.to_string(), "/health").status, 200);
    // As in etcd, a learner is healthy but fails the `non_learner` readiness check.
    assert!(get(&added.client.to_string(), "/readyz").body.contains("[-]non_learner"));
}

#[test]
fn two_of_three_form_a_cluster_and_the_third_joins_later() {
    let dir = tempfile::tempdir().unwrap();
    let specs = NAMES.map(MemberSpec::new);
    let cluster = specs.each_ref().map(MemberSpec::initial).join(",");
    let mut members = [1, 2].map(|index| specs[index].start_new(dir.path(), &cluster));
    members.iter_mut().for_each(|member| drop(member.ready()));
    put("before", specs[1].client);
    // infra0 has not started yet, but is already a member.
    assert_eq!(peer_urls(specs[1].client).len(), 3);
    let mut late = specs[0].start_new(dir.path(), &cluster);
    let client = late.ready();
    assert_eq!(get(&client, "/readyz").status, 200);
    assert!(get(&client, "/kv/before").body.contains("value of before"));
}

#[test]
fn bootstrap_flags_are_ignored_by_a_member_that_has_data() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new("infra0");
    let mut member = spec.start_new(dir.path(), &spec.initial());
    member.ready();
    put("kept", spec.client);
    assert!(member.stop().success());
    // Each set of flags contradicts the stored membership, or would be invalid on a first start.
    for stale in [
        "--name=infra0 --initial-cluster=other=http://127.0.0.1:1 --initial-cluster-token=other",
        "--name=infra0 --initial-cluster=infra0=http://127.0.0.1:1 --initial-advertise-peer-urls=http://127.0.0.1:2",
        "--name=other --initial-cluster=nonsense --initial-cluster-state=existing --initial-cluster-token=tests",
        "--discovery-srv=example.invalid --initial-advertise-peer-urls=https://127.0.0.1:1",
    ] {
        let flags = spec.flags(dir.path());
        let flags: Vec<_> = flags.iter().map(String::as_str).chain(stale.split(' ')).collect();
        let mut member = Member::start(&flags);
        let client = member.ready();
        assert!(get(&client, "/kv/kept").body.contains("value of kept"), "{stale}");
        assert_eq!(peer_urls(spec.client), [format!("http://{}", spec.peer)], "{stale}");
        assert!(member.stop().success());
    }
    // The config check of a replica behaves the same: an invalid `cluster.initial` is an error only without data.
    let options =
        |data_dir| ReplicaOptions { data_dir, initial: vec!["nonsense".into()], ..Default::default() };
    options(dir.path().join(spec.name)).check().expect("cluster.initial is ignored too");
    assert!(options(dir.path().join("empty")).check().is_err());
}

/// Returns the peer URLs of all members.
fn peer_urls(client: SocketAddr) -> Vec<String> {
    block_on(async {
        let mut cluster = ClusterClient::connect(format!("http://{client}")).await.unwrap();
        let list = cluster.member_list(MemberListRequest { linearizable: true }).await.unwrap();
        list.into_inner().members.into_iter().flat_map(|member| member.peer_ur_ls).collect()
    })
}

/// Runs an async client call from a synchronous test.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// Writes `value of {key}` to `key` through one member.
pub(crate) fn put(key: &'static str, client: SocketAddr) {
    let request =
        PutRequest { key: key.into(), value: format!("value of {key}").into(), ..PutRequest::default() };
    block_on(async {
        let kv = EtcdKv::connect(&[client.to_string()], EtcdOptions::default()).unwrap();
        kv.put(request).await.unwrap();
    });
}

/// Waits until a member reports that it is the leader, and returns its client address.
fn wait_for_leader<'a>(clients: impl Iterator<Item = &'a SocketAddr> + Clone) -> SocketAddr {
    eventually(TIMEOUT, "a leader is elected", || {
        let leads = |client: &&SocketAddr| {
            get(&client.to_string(), "/metrics").body.contains("\netcd_server_is_leader 1\n")
        };
        clients.clone().find(leads).copied().ok_or_else(|| "no leader".to_owned())
    })
}
