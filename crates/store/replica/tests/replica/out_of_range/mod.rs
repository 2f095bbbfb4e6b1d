//! Sends out-of-range values in every field of every request, and checks that each request gets the same response as
//! from a real etcd. `testdata/etcd-3.7.3/record.sh` recorded etcd's responses by running these same cases.

mod keys;
mod others;
mod txns;
mod watches;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::rig::{SingleReplica, TIMEOUT, channel};

/// If this environment variable is set to the HOST:PORT of an etcd, the test records that etcd's responses instead.
const RECORD_FROM: &str = "RECORD_OUT_OF_RANGE_FROM";
const RECORDED: &str = include_str!("../../../testdata/etcd-3.7.3/out-of-range.txt");

/// The cases in which we differ from etcd on purpose, with our response. See docs/reference/etcd-compat.md.
const INTENDED_DIFFERENCES: &[(&str, &str)] = &[
    ("Txn: nested: 1000 deep", "Internal: too deep"),
    ("Txn: compare: result -1", "InvalidArgument: metastore: unknown compare result -1"),
    ("Txn: compare: result 4", "InvalidArgument: metastore: unknown compare result 4"),
    ("Txn: compare: target -1", "InvalidArgument: metastore: unknown compare target -1"),
    ("Txn: compare: target 5", "InvalidArgument: metastore: unknown compare target 5"),
    ("Txn: nested: compare target 5", "InvalidArgument: metastore: unknown compare target 5"),
    ("MemberAdd: http://:1", BAD_URL),
    ("MemberAdd: http://127.0.0.1:", BAD_URL),
    ("MemberAdd: http://127.0.0.1:65536", BAD_URL),
    ("Alarm: action -1", "InvalidArgument: metastore: invalid alarm action: use GET, ACTIVATE or DEACTIVATE"),
    ("Alarm: action 3", "InvalidArgument: metastore: invalid alarm action: use GET, ACTIVATE or DEACTIVATE"),
    // In these labels "raise" is ACTIVATE, "lift" is DEACTIVATE, and the last word is the alarm type.
    ("Alarm: raise none", BAD_ALARM_TYPE),
    ("Alarm: raise 3", BAD_ALARM_TYPE),
    ("Alarm: lift none", BAD_ALARM_TYPE),
    ("Alarm: lift 3", BAD_ALARM_TYPE),
];
const BAD_URL: &str = "InvalidArgument: etcdserver: given member URLs are invalid";
const BAD_ALARM_TYPE: &str = "InvalidArgument: metastore: invalid alarm type: use NOSPACE or CORRUPT";

/// A connection to the server under test, and the name and response of each case so far.
pub(crate) struct Transcript {
    channel: Channel,
    lines: Vec<(String, String)>,
}

impl Transcript {
    /// Awaits `call` and records its outcome under `case`: the error's code and message, or `show(response)`.
    pub(crate) async fn record<T>(
        &mut self,
        case: String,
        call: impl Future<Output = Result<Response<T>, Status>>,
        show: impl FnOnce(T) -> String,
    ) {
        let line = match tokio::time::timeout(TIMEOUT, call).await {
            Ok(Ok(response)) => format!("ok {}", show(response.into_inner())),
            Ok(Err(status)) => format!("{:?}: {}", status.code(), status.message()),
            Err(_) => "no response".to_owned(),
        };
        self.lines.push((case, line.trim_end().to_owned()));
    }
}

/// The `show` function for a case in which only success or the error is compared.
pub(crate) fn no_details<T>(_response: T) -> String {
    String::new()
}

#[derive(PartialEq)]
enum Server {
    Etcd,
    Replica,
}

/// Runs the cases and returns each one's name and response.
async fn run_all_cases(channel: Channel, server: Server) -> Vec<(String, String)> {
    let mut transcript = Transcript { channel, lines: Vec::new() };
    keys::run_cases(&mut transcript).await;
    txns::run_cases(&mut transcript).await;
    watches::run_cases(&mut transcript).await;
    others::run_cases(&mut transcript).await;
    if server == Server::Replica {
        txns::run_replica_only_cases(&mut transcript).await;
        others::run_replica_only_cases(&mut transcript).await;
    }
    // This read fails if an earlier case has killed a thread or poisoned a lock.
    keys::run_final_read(&mut transcript).await;
    transcript.lines
}

async fn record_from_etcd(from: SocketAddr) {
    let lines = run_all_cases(channel(from).await, Server::Etcd).await;
    let text: String = lines.iter().map(|(case, response)| format!("{case}\t{response}\n")).collect();
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/etcd-3.7.3/out-of-range.txt");
    std::fs::write(file, text).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn out_of_range_requests_get_the_same_responses_as_from_etcd() {
    if let Ok(from) = std::env::var(RECORD_FROM) {
        return record_from_etcd(from.parse().unwrap()).await;
    }
    let single = SingleReplica::start().await;
    let ours = run_all_cases(single.channel().await, Server::Replica).await;
    let recorded: BTreeMap<_, _> = RECORDED.lines().filter_map(|line| line.split_once('\t')).collect();
    assert!(recorded.len() > 150, "run testdata/etcd-3.7.3/record.sh");
    let intended: BTreeMap<_, _> = INTENDED_DIFFERENCES.iter().copied().collect();
    let expected =
        |case: &str| intended.get(case).or(recorded.get(case)).copied().unwrap_or("nothing is recorded");
    let differences: Vec<_> = ours
        .iter()
        .filter(|(case, response)| expected(case) != response)
        .map(|(case, response)| format!("{case}\n  expected: {}\n  actual:   {response}", expected(case)))
        .collect();
    assert!(differences.is_empty(), "{} responses differ:\n{}", differences.len(), differences.join("\n"));
}
