//! Tests the metrics on which etcd's alerts depend: peer traffic, backend commits, sizes and status codes.

use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use replica::Replica;
use server_runtime::ByteSize;
use tonic::Code;

use crate::http::http;
use crate::rig::{SINGLE_KEY, SingleReplica, ThreeReplicas, WatchStream, put, within};

const VALUE_BYTES: usize = 100_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The filter for [`Scrape::bounds`] that matches every series.
const ALL_SERIES: &str = "";

/// The text of one scrape.
struct Scrape {
    text: String,
}

impl Scrape {
    async fn once(replica: &Replica) -> Self {
        Self::until(replica, "a scrape", |_| true).await
    }

    /// Scrapes until `condition` holds.
    async fn until(replica: &Replica, what: &str, condition: impl Fn(&Self) -> bool) -> Self {
        let poll = async {
            loop {
                let scrape = Self { text: http(replica.client_addr(), "/metrics").await.body };
                if condition(&scrape) {
                    return scrape;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        within(what, poll).await
    }

    /// Returns the sum of the series that start with `prefix`.
    fn value(&self, prefix: &str) -> usize {
        let lines = self.text.lines().filter(|line| line.starts_with(prefix));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<usize>().unwrap()).sum()
    }

    /// Returns the bucket bounds of a histogram, among the series whose lines contain `filter`.
    fn bounds(&self, name: &str, filter: &str) -> Vec<&str> {
        let lines = self.text.lines().filter(|line| line.starts_with(name) && line.contains(filter));
        lines.filter_map(|line| line.split_once("le=\"")?.1.split('"').next()).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_metrics_follow_traffic_a_failure_and_a_removal() {
    let mut three = ThreeReplicas::start().await;
    let id = three.replica(2).status().borrow().member_id;
    let series = |name: &str| format!("etcd_network_peer_{name}{{To=\"{id:x}\"}}");
    let (probes, failures) = (series("round_trip_time_seconds_count"), series("sent_failures_total"));

    // Whichever member leads, the third one sends the value and the others receive it.
    put(&mut three.kv(2).await, "key", &"v".repeat(VALUE_BYTES)).await;
    let (sent, received) = ("sent_bytes_total{To=", "received_bytes_total{From=");
    for (member, name) in [(0, received), (1, received), (2, sent)] {
        let is_counted = |scrape: &Scrape| scrape.value(&format!("etcd_network_peer_{name}")) > VALUE_BYTES;
        Scrape::until(three.replica(member), name, is_counted).await;
    }

    // Stopping the third member increases the send failures of the other two.
    let mut failed_before = Vec::new();
    for member in [0, 1] {
        let scrape =
            Scrape::until(three.replica(member), "a probe", |scrape| scrape.value(&probes) > 0).await;
        let bounds = scrape.bounds("etcd_network_peer_round_trip_time_seconds", &format!("\"{id:x}\""));
        // The buckets are etcd's: they start at 0.1 ms and double.
        assert_eq!(bounds.len(), 17);
        assert_eq!(bounds[0], "0.0001");
        assert_eq!(bounds[14..], ["1.6384", "3.2768", "+Inf"]);
        assert!(scrape.text.contains(&failures), "the series exists before the first failure");
        failed_before.push(scrape.value(&failures));
    }
    three.kill(2).await;
    for (member, before) in failed_before.into_iter().enumerate() {
        Scrape::until(three.replica(member), "a failure", |scrape| scrape.value(&failures) > before).await;
    }

    // Removing the third member drops its series.
    let mut cluster = ClusterClient::new(three.channel(0).await);
    let remove = async {
        // An election fails the request or leaves its outcome unknown, so retry. NotFound means that an earlier
        // attempt succeeded.
        while cluster
            .member_remove(pb::MemberRemoveRequest { id })
            .await
            .is_err_and(|status| status.code() != Code::NotFound)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    within("the removal", remove).await;
    for member in [0, 1] {
        let is_gone = |scrape: &Scrape| !scrape.text.contains(&format!("\"{id:x}\""));
        let scrape = Scrape::until(three.replica(member), "the member's series to disappear", is_gone).await;
        // Only the series of the one remaining peer is left.
        assert_eq!(scrape.text.matches("\netcd_network_peer_sent_failures_total{").count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_database_size_is_what_counts_towards_the_quota() {
    // With a history limit only the current version of the key counts. Without one (0), all three versions count.
    for (history_limit, versions) in [(1 << 20, 1), (0, 3)] {
        let mut single =
            SingleReplica::start_with(|options| options.history_max_bytes = ByteSize(history_limit)).await;
        for _ in 0..3 {
            single.put("key", &"v".repeat(VALUE_BYTES)).await;
        }
        let scrape = Scrape::once(&single.replica).await;
        for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
            assert_eq!(scrape.value(name) / VALUE_BYTES, versions, "{name}, history limit {history_limit}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_is_reported_as_a_backend_commit() {
    let name = "etcd_disk_backend_commit_duration_seconds";
    let commits = |scrape: &Scrape| scrape.value(&format!("{name}_count"));
    let mut single =
        SingleReplica::start_with(|options| options.checkpoint_min_log = ByteSize(VALUE_BYTES as u64)).await;
    single.put("small", "v").await;
    let scrape = Scrape::once(&single.replica).await;
    assert_eq!(commits(&scrape), 0);
    // The buckets are etcd's: they start at 1 ms and double.
    let bounds = scrape.bounds(name, ALL_SERIES);
    assert_eq!(bounds.len(), 15);
    assert_eq!(bounds[0], "0.001");
    assert_eq!(bounds[13..], ["8.192", "+Inf"]);

    // This value makes the log reach `checkpoint_min_log`.
    single.put("large", &"v".repeat(VALUE_BYTES)).await;
    Scrape::until(&single.replica, "the checkpoint", |scrape| commits(scrape) == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_watch_is_not_a_failure_and_latencies_have_a_bucket_at_the_alerts_threshold() {
    let single = SingleReplica::start().await;
    let mut stream = WatchStream::open(single.channel().await).await;
    stream.watch("key", SINGLE_KEY).await;
    drop(stream);
    let ended = |code| format!("grpc_server_handled_total{{grpc_code=\"{code}\",grpc_type=\"bidi_stream\"");
    let scrape =
        Scrape::until(&single.replica, "the watch to end", |scrape| scrape.value(&ended("Canceled")) == 1)
            .await;
    // etcd's alert on failed requests counts Unavailable, but not Canceled.
    assert!(scrape.text.contains(&ended("Unavailable")) && scrape.value(&ended("Unavailable")) == 0);
    // etcd's alert on slow requests has a threshold of 0.15 s.
    assert!(scrape.bounds("grpc_server_handling_seconds", "\"Put\"").contains(&"0.15"));
}
