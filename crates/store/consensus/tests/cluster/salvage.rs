//! Tests `Salvaged::read`, which recovers all readable data from a stopped replica's damaged directory, lists the
//! losses, and modifies no file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;

use consensus::{Loss, Salvaged};
use kv_types::{Command, CompareResult, PutRequest, RangeRequest};
use state_machine::Core;

use crate::common::*;
use crate::repair::{
    damage_beyond_correction, damage_one_byte, files_containing, put_if, start_and_expect_failure,
};
use crate::stored_values::*;

/// Returns the contents of the replica's log, table and checkpoint files.
fn file_contents(node: &Node) -> BTreeMap<PathBuf, Vec<u8>> {
    let dirs = ["log", "tables", "checkpoints"].map(|dir| node.path(dir).read_dir().unwrap());
    let paths = dirs.into_iter().flatten().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Salvages the replica's directory. Returns the losses, and the salvaged state after an export and an import.
/// The `None` argument of `Salvaged::read` means that the WAL directory has not moved.
fn salvage(node: &Node) -> (Vec<Loss>, Core) {
    let before = file_contents(node);
    let salvaged = Salvaged::read(&node.options.data_dir, None, node.options.checkpoints).unwrap();
    let core = Core::import(salvaged.core.freeze().step(usize::MAX).into_iter()).unwrap();
    assert!(file_contents(node) == before, "the salvage changed a file");
    (salvaged.losses, core)
}

fn get(core: &Core, key: &str) -> Option<String> {
    let kvs = core.range(&RangeRequest::get(key.to_owned())).unwrap().kvs;
    kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

/// Returns the keys of `cluster_with_values` that are absent, after checking the values of the others.
fn absent_big_keys(core: &Core) -> Vec<String> {
    let mut absent = Vec::new();
    for number in 0..KEYS {
        let key = format!("big{number}");
        match get(core, &key) {
            Some(found) => assert!(found == big_value(number)),
            None => absent.push(key),
        }
    }
    absent
}

/// Returns the keys whose values are reported as lost.
fn keys_reported_lost(losses: &[Loss]) -> Vec<String> {
    let key = |loss: &Loss| match loss {
        Loss::Value { key, .. } => Some(String::from_utf8(key.to_vec()).unwrap()),
        _ => None,
    };
    losses.iter().filter_map(key).collect()
}

/// Returns a sole member that will write no further checkpoint, so that its next writes stay in its log.
async fn sole_member_without_new_checkpoints() -> Cluster {
    let mut cluster = cluster_with_values(1, values_on_disk).await;
    cluster.stop().await;
    cluster.nodes[0].options.checkpoints.min_log_bytes = 1 << 20;
    cluster.nodes[0].start().await;
    cluster.wait_until_serving().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_of_damaged_tables_loses_only_the_unreadable_records() {
    let mut cluster = sole_member_without_new_checkpoints().await;
    write(cluster.at(0), "big9", &big_value(9)).await; // Gives big9 a second copy, in the log.
    let node = &cluster.nodes[0];
    // The salvage of a running replica is rejected.
    let error = Salvaged::read(&node.options.data_dir, None, node.options.checkpoints).err().unwrap();
    assert!(error.to_string().contains("needs a stopped replica"), "{error}");
    cluster.stop().await;
    let (node, tables) = (&cluster.nodes[0], cluster.nodes[0].path("tables"));
    let (losses, core) = salvage(node);
    assert_eq!(losses, []);
    assert!(absent_big_keys(&core).is_empty());

    // One wrong byte (big4) can be corrected, and big9 is also in the log. Only big5 and "small" are lost.
    damage_one_byte(&tables, &big_value(4));
    damage_beyond_correction(&tables, &big_value(5));
    damage_beyond_correction(&tables, &big_value(9));
    damage_beyond_correction(&tables, SMALL);
    let (losses, core) = salvage(node);
    // "small" is stored with its key, so its whole change is lost. The second loss is the value of big5.
    assert!(matches!(&losses[..], [Loss::Change { key: Some(key), .. }, _] if key == "small"), "{losses:?}");
    assert_eq!(keys_reported_lost(&losses), ["big5"]);
    assert_eq!(absent_big_keys(&core), ["big5"]);
    assert_eq!(get(&core, "small"), None);

    // Truncate one value file after big50, which removes its index but keeps its first records. Delete the file of
    // big80.
    for (file, at) in files_containing(&tables, &big_value(50)) {
        File::options().write(true).open(file).unwrap().set_len(at + big_value(50).len() as u64).unwrap();
    }
    files_containing(&tables, &big_value(80))
        .into_iter()
        .for_each(|(file, _)| fs::remove_file(file).unwrap());
    let (losses, core) = salvage(node);
    let absent = absent_big_keys(&core);
    assert_eq!(keys_reported_lost(&losses), absent);
    assert!(absent.contains(&"big80".into()) && !absent.contains(&"big50".into()), "{absent:?}");

    // Delete the table that holds the keys. A key that is also in the log survives.
    files_containing(&tables, "big20").into_iter().for_each(|(file, _)| fs::remove_file(file).unwrap());
    let (losses, core) = salvage(node);
    assert!(matches!(losses[0], Loss::Table(_)), "{losses:?}");
    assert_eq!(get(&core, "big20"), None);
    assert_eq!(get(&core, "big9"), Some(big_value(9)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_needs_a_lost_value_stops_a_sole_member_until_a_salvage() {
    let mut cluster = sole_member_without_new_checkpoints().await;
    // Replaying either of these two entries needs the value of big5.
    cluster
        .at(0)
        .propose(client_flow(), &put_if("big5", CompareResult::Greater, "0"), TIMEOUT)
        .await
        .unwrap();
    let keep = PutRequest { key: "big5".into(), ignore_value: true, ..PutRequest::default() };
    cluster.at(0).propose(client_flow(), &Command::Put(keep), TIMEOUT).await.unwrap();
    write(cluster.at(0), "later", "v").await;
    cluster.stop().await;
    damage_beyond_correction(&cluster.nodes[0].path("tables"), &big_value(5));
    let reason = start_and_expect_failure(&mut cluster.nodes[0]).await;
    assert!(reason.contains("\"big5\"") && reason.contains("metastored salvage"), "{reason}");

    let (losses, core) = salvage(&cluster.nodes[0]);
    assert!(
        matches!(&losses[..], [Loss::Compare { key, .. }, Loss::Value { .. }] if key == "big5"),
        "{losses:?}"
    );
    assert_eq!(absent_big_keys(&core), ["big5"]);
    assert_eq!(get(&core, "later").as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_of_a_damaged_log_record_loses_only_that_entry() {
    let mut cluster = sole_member_without_new_checkpoints().await;
    write(cluster.at(0), "kept", "before the damage").await;
    write(cluster.at(0), "damaged", "the damaged entry").await;
    // Write 40 KB of intact entries after the one that will be damaged. They span several log segments of 16 KiB.
    let padded_to_1_kb = |n: usize| format!("{n:01000}");
    for n in 0..40 {
        write(cluster.at(0), "after", &padded_to_1_kb(n)).await;
    }
    cluster.stop().await;
    let node = &cluster.nodes[0];
    damage_beyond_correction(&node.path("log"), "the damaged entry");
    let (losses, core) = salvage(node);
    // The only loss is a gap of exactly one log index.
    assert!(
        matches!(&losses[..], [Loss::Gap { indexes, .. }] if indexes.start() == indexes.end()),
        "{losses:?}"
    );
    assert!(
        absent_big_keys(&core).is_empty() && get(&core, "kept").is_some() && get(&core, "damaged").is_none()
    );
    assert_eq!(get(&core, "after"), Some(padded_to_1_kb(39)));

    // Without any log, the salvage still recovers the checkpoint.
    node.remove_dir("log");
    fs::create_dir(node.path("log")).unwrap();
    let (losses, core) = salvage(node);
    assert!(matches!(&losses[..], [Loss::Entries { .. }]), "{losses:?}");
    assert!(absent_big_keys(&core).is_empty() && get(&core, "kept").is_none());
}
