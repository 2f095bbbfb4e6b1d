//! Reads files that etcd wrote, and damaged copies of them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use kv_types::{Access, KeyRange, Permission};

use super::{Checksum, Item, ReadError, Reader, is_etcd, status};
use crate::bolt::{BRANCH_PAGE, meta_checksum};
use crate::record::Header;

const PAGE: usize = 4096;
const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

fn contents(mut reader: Reader) -> Result<(Header, Vec<Item>), ReadError> {
    let items = std::iter::from_fn(|| reader.next_item().transpose()).collect::<Result<_, _>>()?;
    Ok((reader.finish()?, items))
}

fn read(bytes: &[u8], checksum: Checksum) -> Result<(Header, Vec<Item>), ReadError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    contents(Reader::open(file.path(), checksum)?)
}

/// Returns a database without its trailing checksum, whose mismatch would hide every other error.
fn database(name: &str) -> Vec<u8> {
    let mut bytes = fs::read(testdata(name)).unwrap();
    bytes.truncate(bytes.len() - 32);
    bytes
}

/// Replaces every occurrence, because free pages hold old copies.
fn replaced(mut bytes: Vec<u8>, old: &[u8], new: &[u8]) -> Vec<u8> {
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(old) {
            bytes[at..at + new.len()].copy_from_slice(new);
        }
    }
    bytes
}

fn assert_rejected(bytes: &[u8], cause: &str) {
    let error = read(bytes, Checksum::Optional).unwrap_err().to_string();
    assert!(error.starts_with("offset ") && error.contains(cause), "expected {cause:?}: {error}");
}

#[test]
fn snapshots_of_old_and_new_releases_are_read() {
    for name in ["v3.4.db", "v3.7.db"] {
        assert!(is_etcd(&testdata(name)));
        let (header, items) = contents(Reader::open(&testdata(name), Checksum::Required).unwrap()).unwrap();
        assert_eq!((header.revision, header.compact_revision, header.auth_enabled), (12, 7, true), "{name}");
        let [Item::Lease(lease), Item::User(app), Item::User(cert), Item::User(_), rest @ ..] = &items[..]
        else {
            panic!("{name}: {items:?}")
        };
        assert_eq!((lease.ttl_s, lease.remaining_s), (3600, 0));
        assert!(app.roles == ["reader"] && app.password.as_ref().unwrap().starts_with("$2a$"));
        assert_eq!(cert.password, None);
        let Item::Role(role) = &rest[0] else { panic!("{name}: {rest:?}") };
        assert_eq!(
            role.permissions[1],
            Permission { access: Access::Read, range: KeyRange::prefix("many/") }
        );
        let status = status(&testdata(name)).unwrap();
        assert_eq!((status.keys, status.leases, status.live_bytes), (53, 1, 2 + 50 * 107 + 9005 + 5));
    }
}

#[test]
fn a_bump_sets_the_revision_and_adds_no_key() {
    let (header, items) = contents(Reader::open_data_dir(&testdata("bumped"), None).unwrap()).unwrap();
    assert_eq!((header.revision, header.compact_revision, items.len()), (1003, 1003, 2));
    let status = status(&testdata("bumped.db")).unwrap();
    assert_eq!((status.header.revision, status.header.compact_revision, status.keys), (1005, 1003, 2));
}

#[test]
fn an_etcd_3_4_directory_is_read_if_the_database_reflects_its_remaining_wal_entries() {
    let (header, items) = contents(Reader::open_data_dir(&testdata("stopped-3.4"), None).unwrap()).unwrap();
    assert_eq!((header.revision, header.compact_revision, header.auth_enabled), (3, 3, true));
    assert_eq!(items.iter().filter(|item| matches!(item, Item::Lease(_))).count(), 1);
    let error = Reader::open_data_dir(&testdata("killed-3.4"), None).err().unwrap().to_string();
    assert!(error.contains("the WAL has changes in entries"), "{error}");
}

#[test]
fn a_data_directory_must_be_unlocked_and_have_applied_its_wal() {
    let error = |dir: &Path| Reader::open_data_dir(dir, None).err().unwrap().to_string();
    assert!(error(&testdata("killed")).contains("the WAL has changes in entries"));

    // Build a copy step by step: without a database, without a WAL, with a damaged WAL, and locked.
    let dir = tempfile::tempdir().unwrap();
    assert!(error(dir.path()).contains("not an etcd data directory"));
    let (stopped, db) = (testdata("stopped"), dir.path().join("member/snap/db"));
    fs::create_dir_all(db.parent().unwrap()).unwrap();
    fs::copy(stopped.join("member/snap/db"), &db).unwrap();
    assert!(error(dir.path()).contains("--etcd-wal-dir"));
    let reader = Reader::open_data_dir(dir.path(), Some(&stopped.join("member/wal"))).unwrap();
    assert_eq!(reader.finish().unwrap().revision, 3);

    let mut segment = fs::read(stopped.join(SEGMENT)).unwrap();
    let last = segment.iter().rposition(|byte| *byte != 0).unwrap();
    segment[last] ^= 1;
    fs::create_dir(dir.path().join("member/wal")).unwrap();
    fs::write(dir.path().join(SEGMENT), segment).unwrap();
    assert!(error(dir.path()).contains("torn or damaged"));

    let running = File::open(&db).unwrap();
    running.lock().unwrap();
    assert!(error(dir.path()).contains("locked by a running etcd"));
}

#[test]
fn a_truncated_or_changed_snapshot_is_rejected_with_an_offset() {
    let bytes = fs::read(testdata("bumped.db")).unwrap();
    let rejected = |bytes: &[u8]| read(bytes, Checksum::Required).unwrap_err().to_string();
    for at in (0..bytes.len()).step_by(256).chain([32, PAGE + 32, 3 * PAGE + 32, bytes.len() - 1]) {
        let error = rejected(&bytes[..at]);
        assert!(error.starts_with("offset ") && error.contains("truncated"), "cut at {at}: {error}");
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(rejected(&changed).contains("checksum mismatch"), "byte {at}");
    }
}

#[test]
fn cycles_and_shared_pages_are_rejected() {
    let bytes = database("v3.7.db");
    let is_branch = |page: &usize| (&bytes[page * PAGE + 8..]).get_u16_le() == BRANCH_PAGE;
    let branches: Vec<_> = (2..bytes.len() / PAGE).filter(is_branch).collect();
    for is_cycle in [true, false] {
        let mut changed = bytes.clone();
        // In a branch page, the page ids of the first two children are at offsets 24 and 40.
        for &page in &branches {
            let first_child = (&bytes[page * PAGE + 24..]).get_u64_le();
            let second_child = if is_cycle { page as u64 } else { first_child };
            changed[page * PAGE + 40..][..8].copy_from_slice(&second_child.to_le_bytes());
        }
        assert_rejected(&changed, "is referenced twice");
    }
}

#[test]
fn the_depth_of_a_tree_is_bounded() {
    let mut bytes = database("v3.7.db")[..2 * PAGE].to_vec();
    // In both meta pages, set the root page to 2 and the page count to 50, and update the checksum.
    for meta in [16, PAGE + 16] {
        bytes[meta + 16..][..8].copy_from_slice(&2u64.to_le_bytes());
        bytes[meta + 40..][..8].copy_from_slice(&50u64.to_le_bytes());
        let checksum = meta_checksum(&bytes[meta..meta + 56]);
        bytes[meta + 56..][..8].copy_from_slice(&checksum.to_le_bytes());
    }
    // Each page is a branch whose only child is the next page.
    for page in 2..50u64 {
        bytes.extend([page, 0x1_0001, 0, page + 1].map(u64::to_le_bytes).concat());
        bytes.resize(bytes.len().next_multiple_of(PAGE), 0);
    }
    assert_rejected(&bytes, "more than 32 levels");
}

#[test]
fn unknown_formats_and_gaps_in_the_history_are_rejected() {
    let bytes = database("v3.7.db");
    let changed = |old: &[u8], new: &[u8]| replaced(bytes.clone(), old, new);
    assert_rejected(&changed(b"\xED\xDA\x0C\xED\x02", b"\xED\xDA\x0C\xED\x03"), "bbolt format 3");
    assert_rejected(&changed(b"storageVersion3.7", b"storageVersion3.9"), "storage version \"3.9.0\"");
    assert_rejected(&changed(b"meta", b"metb"), "without etcd's key and meta buckets");
    assert_rejected(&changed(b"CompactRev\0\0\0\0\0\0\0\x07", b"CompactRev\0\0\0\0\0\0\0\x05"), "has a gap");
}

/// Mutates random bytes in the used parts of databases and of a WAL. Set `ROUNDS` for a longer run, and `SEED` for a
/// different one.
#[test]
fn fuzzed_files_cause_no_panic_and_yield_no_more_data_than_they_contain() {
    let setting =
        |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let seed = setting("SEED", 1);
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    // Returns a pseudo-random number below `bound` (xorshift).
    let mut below = |bound: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 16) as usize % bound
    };
    let segment = fs::read(testdata("killed").join(SEGMENT)).unwrap();
    let inputs = [segment, database("v3.7.db"), database("v3.4.db"), database("records.db")];
    let is_structure = |bytes: &[u8], at: usize| !matches!(bytes[at], 0 | b'0');
    let targets = inputs
        .each_ref()
        .map(|input| (0..input.len()).filter(|at| is_structure(input, *at)).collect::<Vec<_>>());
    let wal = tempfile::tempdir().unwrap();
    let rounds = setting("ROUNDS", 1_000);
    let mut rejected = 0;
    for round in 0..rounds {
        let input = below(inputs.len());
        let mut bytes = inputs[input].clone();
        for _ in 0..=below(4) {
            let at = (targets[input][below(targets[input].len())] + below(4)).min(bytes.len() - 1);
            bytes[at] = [0, 0xff, below(20) as u8, below(256) as u8, bytes[at] ^ (1 << below(8))][below(5)];
        }
        if input == 0 {
            fs::write(wal.path().join("0-0.wal"), &bytes).unwrap();
            assert!(matches!(super::wal::pending(wal.path(), 4), Ok(_) | Err(ReadError::Incomplete { .. })));
            continue;
        }
        match read(&bytes, Checksum::Optional) {
            Ok((_, items)) => {
                let size =
                    |item: &Item| if let Item::Version(version) = item { version.kv.value.len() } else { 1 };
                assert!(items.iter().map(size).sum::<usize>() < bytes.len(), "seed {seed}, round {round}");
            }
            Err(ReadError::Damaged { offset, .. } | ReadError::Unsupported { offset, .. }) => {
                assert!(offset <= bytes.len() as u64, "seed {seed}, round {round}: offset {offset}");
                rejected += 1;
            }
            Err(error) => panic!("seed {seed}, round {round}: {error}"),
        }
    }
    assert!(rejected > rounds / 10, "only {rejected} of {rounds} mutations reached a check");
}
