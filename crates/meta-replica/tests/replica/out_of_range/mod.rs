//! Every field of every request with values that nobody should send: the answers are those that a real etcd gave, and
//! each comes. `testdata/etcd-3.7.3/record.sh` recorded them, with these same calls.

mod keys;
mod others;
mod txns;
mod watches;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::rig::{Lone, PATIENCE, channel};

/// Names the etcd whose answers are recorded instead of compared, HOST:PORT.
const RECORD_FROM: &str = "RECORD_OUT_OF_RANGE_FROM";
const RECORDED: &str = include_str!("../../../testdata/etcd-3.7.3/out-of-range.txt");

/// Where we answer otherwise on purpose, as docs/reference/etcd-compat.md says: the case, and our answer.
const INTENDED: &[(&str, &str)] = &[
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
    ("Alarm: raise none", NO_ALARM),
    ("Alarm: raise 3", NO_ALARM),
    ("Alarm: lift none", NO_ALARM),
    ("Alarm: lift 3", NO_ALARM),
];
const BAD_URL: &str = "InvalidArgument: etcdserver: given member URLs are invalid";
const NO_ALARM: &str = "InvalidArgument: metastore: invalid alarm type: use NOSPACE or CORRUPT";

/// What was answered, case by case.
pub struct Answers {
    channel: Channel,
    lines: Vec<(String, String)>,
}

impl Answers {
    /// Asks, and notes code and text, or what `show` makes of the answer.
    pub async fn note<T>(
        &mut self,
        case: String,
        call: impl Future<Output = Result<Response<T>, Status>>,
        show: impl FnOnce(T) -> String,
    ) {
        let line = match tokio::time::timeout(PATIENCE, call).await {
            Ok(Ok(answer)) => format!("ok {}", show(answer.into_inner())),
            Ok(Err(status)) => format!("{:?}: {}", status.code(), status.message()),
            Err(_) => "no answer".to_owned(),
        };
        self.lines.push((case, line.trim_end().to_owned()));
    }
}

async fn ask_all(channel: Channel, ours: bool) -> Vec<(String, String)> {
    let mut answers = Answers { channel, lines: Vec::new() };
    keys::ask(&mut answers).await;
    txns::ask(&mut answers).await;
    watches::ask(&mut answers).await;
    others::ask(&mut answers).await;
    if ours {
        txns::ask_only_here(&mut answers).await;
        others::ask_only_here(&mut answers).await;
    }
    // Whoever broke a thread or a lock on the way is found out here.
    keys::ask_again(&mut answers).await;
    answers.lines
}

async fn record(from: SocketAddr) {
    let lines = ask_all(channel(from).await, false).await;
    let text: String = lines.iter().map(|(case, answer)| format!("{case}\t{answer}\n")).collect();
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/etcd-3.7.3/out-of-range.txt");
    std::fs::write(file, text).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_out_of_range_is_answered_as_etcd_does() {
    if let Ok(from) = std::env::var(RECORD_FROM) {
        return record(from.parse().unwrap()).await;
    }
    let lone = Lone::start().await;
    let ours = ask_all(lone.channel().await, true).await;
    let recorded: BTreeMap<_, _> = RECORDED.lines().filter_map(|line| line.split_once('\t')).collect();
    assert!(recorded.len() > 150, "run testdata/etcd-3.7.3/record.sh");
    let intended: BTreeMap<_, _> = INTENDED.iter().copied().collect();
    let wanted =
        |case: &str| intended.get(case).or(recorded.get(case)).copied().unwrap_or("nothing is recorded");
    let wrong: Vec<_> = ours
        .iter()
        .filter(|(case, answer)| wanted(case) != answer)
        .map(|(case, answer)| format!("{case}\n  wanted: {}\n  ours:   {answer}", wanted(case)))
        .collect();
    assert!(wrong.is_empty(), "{} answers differ:\n{}", wrong.len(), wrong.join("\n"));
}
