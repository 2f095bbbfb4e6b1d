//! Tests the repair of damaged tables (the files that hold a checkpoint's keys and values). A replica fetches each
//! damaged record from a peer. If no peer has a copy, only that record is lost.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use consensus::{RaftHandle, StartError};
use futures_util::future::join_all;
use kv_types::{Command, Compare, CompareResult, CompareTarget, KeyRange, Op, PutRequest, RangeRequest, Txn};
use raft_storage::{DirectoryLock, RealDisk};

use crate::common::*;
use crate::stored_values::*;

/// Returns the files in `dir` that contain `text`, each with its offset.
pub(crate) fn files_containing(dir: &Path, text: &str) -> Vec<(PathBuf, u64)> {
    let locate = |file: PathBuf| {
        let at = fs::read(&file).ok()?.windows(text.len()).position(|window| window == text.as_bytes())?;
        Some((file, at as u64))
    };
    let found: Vec<_> = dir.read_dir().unwrap().filter_map(|file| locate(file.unwrap().path())).collect();
    assert!(!found.is_empty(), "no file in {} has the text", dir.display());
    found
}

/// Damages one byte of `text`, wherever it is stored in `dir`. A replica can correct that without another copy.
pub(crate) fn damage_one_byte(dir: &Path, text: &str) {
    overwrite(dir, text, 1);
}

/// Damages eight bytes of `text`, wherever it is stored in `dir`. Only another copy can repair that.
pub(crate) fn damage_beyond_correction(dir: &Path, text: &str) {
    overwrite(dir, text, 8);
}

/// Overwrites the first `bytes` of `text`, wherever it is stored in `dir`.
fn overwrite(dir: &Path, text: &str, bytes: usize) {
    for (file, at) in files_containing(dir, text) {
        File::options().write(true).open(file).unwrap().write_all_at(&vec![b'!'; bytes], at).unwrap();
    }
}

/// Returns a transaction that puts the key "compared" if the comparison of `key`'s value with `operand` holds.
pub(crate) fn put_if(key: &'static str, result: CompareResult, operand: &str) -> Command {
    let target = CompareTarget::Value(operand.to_owned().into());
    let put = PutRequest { key: "compared".into(), value: "v".into(), ..PutRequest::default() };
    let compare = vec![Compare { range: KeyRange::one(key), result, target }];
    Command::Txn(Txn { compare, success: vec![Op::Put(put)], failure: Vec::new() })
}

/// Starts a replica that stops by itself, during or after the replay of its log. Returns the reason.
pub(crate) async fn start_and_expect_failure(node: &mut Node) -> String {
    let reason = match node.try_start().await {
        Ok(()) => {
            wait_for(node.handle.as_ref().unwrap(), |status| status.failed.is_some()).await.failed.unwrap()
        }
        Err(error) => error.to_string(),
    };
    node.stop().await;
    // The tasks of a failed start release the lock when they end.
    wait_until("the directory lock is released", || {
        DirectoryLock::acquire(&RealDisk, &node.options.data_dir).is_ok()
    })
    .await;
    reason
}

/// Waits until the replica has repaired at least `records` records and has no damage left. Then checks all values.
async fn wait_for_repaired_records(handle: &RaftHandle, records: u64) {
    let is_repaired = || {
        let report = handle.damage_report();
        load_all(handle).is_ok() && report.repaired >= records && report.unrepaired == 0
    };
    wait_until("all damage is repaired", is_repaired).await;
    assert_values(handle);
    assert_eq!(read_local(handle, "small").as_deref(), Some(SMALL));
    assert_eq!(handle.status().borrow().failed, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_truncated_and_missing_files_are_repaired_without_a_restart() {
    let mut cluster = cluster_with_values(3, values_on_disk).await;
    let broken = cluster.leader().await;
    let tables = cluster.nodes[broken].path("tables");
    // Corrupt the value of big3, truncate the file of big40 just before that value, and delete the file of big80.
    damage_beyond_correction(&tables, &big_value(3));
    for (file, at) in files_containing(&tables, &big_value(40)) {
        File::options().write(true).open(file).unwrap().set_len(at).unwrap();
    }
    files_containing(&tables, &big_value(80))
        .into_iter()
        .for_each(|(file, _)| fs::remove_file(file).unwrap());
    // Applying this entry needs the damaged value of `big3`, which starts with "0003".
    cluster
        .at(broken)
        .propose(client_flow(), &put_if("big3", CompareResult::Greater, "0002"), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(read_local(cluster.at(broken), "compared").as_deref(), Some("v"));
    wait_for_repaired_records(cluster.at(broken), 3).await;
    wait_for_same_state(&cluster).await;

    // The repair is durable: the replica has all values after a restart without peers.
    cluster.stop().await;
    cluster.nodes[broken].start().await;
    assert_values(cluster.at(broken));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_cannot_load_their_checkpoints_repair_each_other() {
    let mut cluster = cluster_with_values(3, values_on_disk).await;
    for replica in 0..3 {
        write(cluster.at(0), &format!("own{replica}"), &format!("damaged on replica {replica}")).await;
    }
    let last = cluster.at(0).core().read().applied().unwrap().index;
    write_until_purged(&cluster, Via(0), PastIndex(last)).await;
    cluster.stop().await;
    // Damage different records on each replica, so that every record has an intact copy somewhere.
    for (replica, node) in cluster.nodes.iter_mut().enumerate() {
        damage_beyond_correction(&node.path("tables"), &format!("damaged on replica {replica}"));
        damage_beyond_correction(&node.path("tables"), &big_value(replica));
        // Delete the value file of big30, big60 or big90.
        let (value_file, _) = files_containing(&node.path("tables"), &big_value(30 * replica + 30)).remove(0);
        fs::remove_file(value_file).unwrap();
        // Remove the peers from the configuration, so that the replica must find them in its stored membership.
        let name = node.options.node_name.clone();
        node.options.initial.retain(|member| member.name == name);
    }
    join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    cluster.wait_until_serving().await;
    for replica in 0..3 {
        wait_for_repaired_records(cluster.at(replica), 2).await;
        let own = read_local(cluster.at(replica), &format!("own{replica}"));
        assert_eq!(own, Some(format!("damaged on replica {replica}")));
    }
    cluster.stop().await;
    join_all(cluster.nodes.iter_mut().map(Node::start)).await;
    wait_for_same_state(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_reported_until_a_member_with_a_copy_returns() {
    let mut cluster = cluster_with_values(3, values_on_disk).await;
    cluster.stop().await;
    // Both running members have the same damage. The only intact copy is on the third member, which stays down.
    for node in &mut cluster.nodes[..2] {
        damage_beyond_correction(&node.path("tables"), &big_value(5));
        node.start().await;
    }
    cluster.wait_until_serving().await;
    // No request reads the value, so the background scrub must find the damage.
    wait_until("the damage is reported", || cluster.at(0).damage_report().unrepaired == 1).await;
    write(cluster.at(0), "meanwhile", "v").await;
    assert_eq!(read(cluster.at(0), "big6").await, Some(big_value(6)));
    cluster.nodes[2].start().await;
    for replica in 0..2 {
        wait_for_repaired_records(cluster.at(replica), 1).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_installs_a_peers_checkpoint_if_replay_needs_a_value_that_no_member_has() {
    let mut cluster = cluster_with_values(3, values_on_disk).await;
    // Prevent further checkpoints on replica 2, so that it must replay the transaction below at its next start.
    cluster.nodes[2].stop().await;
    cluster.nodes[2].options.checkpoints.min_log_bytes = 1 << 20;
    cluster.nodes[2].start().await;
    cluster.wait_until_serving().await;
    // A `Greater` comparison needs the bytes of the value.
    cluster
        .at(2)
        .propose(client_flow(), &put_if("big5", CompareResult::Greater, "0"), TIMEOUT)
        .await
        .unwrap();
    write(cluster.at(2), "later", "v").await;
    cluster.nodes[2].stop().await;
    damage_beyond_correction(&cluster.nodes[2].path("tables"), &big_value(5));
    // The peers overwrite the value, compact and defragment, so that no intact copy remains.
    let revision = write(cluster.at(0), "big5", "new").await.revision;
    cluster.at(0).propose(client_flow(), &Command::Compact(revision), TIMEOUT).await.unwrap();
    wait_for_same_state(&cluster).await;
    for replica in 0..2 {
        cluster.at(replica).defragment().await.unwrap();
    }
    // The replay fails. At the next start, the replica fetches a peer's checkpoint that covers the entry.
    let reason = start_and_expect_failure(&mut cluster.nodes[2]).await;
    assert!(reason.starts_with("log entry") && reason.ends_with("restart it"), "{reason}");
    cluster.nodes[2].start().await;
    wait_for_same_state(&cluster).await;
    assert_eq!(read_local(cluster.at(2), "big6"), Some(big_value(6)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_member_corrects_one_wrong_byte() {
    let mut cluster = cluster_with_values(1, values_on_disk).await;
    cluster.stop().await;
    for text in [&big_value(5), SMALL] {
        damage_one_byte(&cluster.nodes[0].path("tables"), text);
    }
    cluster.nodes[0].start().await;
    wait_for_repaired_records(cluster.at(0), 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_member_with_a_corrupt_value_loses_only_that_value() {
    let mut cluster = cluster_with_values(1, values_on_disk).await;
    cluster.stop().await;
    damage_beyond_correction(&cluster.nodes[0].path("tables"), &big_value(5));
    cluster.nodes[0].start().await;
    cluster.wait_until_serving().await;
    let handle = cluster.at(0);
    assert!(handle.core().read().lookup(&RangeRequest::get("big5")).unwrap().load().is_err());
    wait_until("the damage is reported", || handle.damage_report().unrepaired == 1).await;
    assert_eq!(read(handle, "big6").await, Some(big_value(6)));
    // A comparison for equality still works without the value's bytes. If it holds, the key "compared" is written.
    for (operand, holds) in [("other".to_owned(), false), (big_value(5), true)] {
        handle
            .propose(client_flow(), &put_if("big5", CompareResult::Equal, &operand), TIMEOUT)
            .await
            .unwrap();
        assert_eq!(read_local(handle, "compared").is_some(), holds);
    }

    // Overwriting the key and compacting clears the damage, as the report advises.
    assert!(handle.damage_report().description.unwrap().contains("overwrite or delete the keys"));
    let revision = write(handle, "big5", "new").await.revision;
    handle.propose(client_flow(), &Command::Compact(revision), TIMEOUT).await.unwrap();
    wait_until("the damage report is cleared", || handle.damage_report().unrepaired == 0).await;
    cluster.stop().await;

    // A missing file may only have been moved, so the replica fails to start instead of dropping the file's values.
    let (file, _) = files_containing(&cluster.nodes[0].path("tables"), &big_value(50)).remove(0);
    fs::rename(&file, cluster.nodes[0].path("moved")).unwrap();
    let error = cluster.nodes[0].try_start().await.unwrap_err();
    assert!(matches!(&error, StartError::Recovery(why) if why.contains("put back any file")), "{error}");
    fs::rename(cluster.nodes[0].path("moved"), &file).unwrap();
    cluster.nodes[0].start().await;
    assert_eq!(read_local(cluster.at(0), "big50"), Some(big_value(50)));
    cluster.stop().await;
}
