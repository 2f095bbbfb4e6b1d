//! Writes snapshots and reads them back. `cargo xtask conformance round-trip` checks such files with etcd's own tools.

use std::path::Path;

use kv_types::{Access, KeyRange, KeyValue, Permission};

use super::*;
use crate::bolt::BRANCH_PAGE;
use crate::{Checksum, Item, Reader};

/// The whole content of a snapshot.
#[derive(Debug, Clone, PartialEq, Default)]
struct State {
    header: Header,
    versions: Vec<KeyVersion>,
    leases: Vec<Lease>,
    users: Vec<User>,
    roles: Vec<Role>,
}

impl Source for State {
    fn header(&self) -> Header {
        self.header
    }

    fn versions(&self) -> Records<KeyVersion> {
        Box::new(self.versions.clone().into_iter())
    }

    fn leases(&self) -> Records<Lease> {
        Box::new(self.leases.clone().into_iter())
    }

    fn users(&self) -> Records<User> {
        Box::new(self.users.clone().into_iter())
    }

    fn roles(&self) -> Records<Role> {
        Box::new(self.roles.clone().into_iter())
    }
}

impl State {
    fn empty() -> Self {
        Self { header: Header { revision: 1, auth_revision: 1, ..Header::default() }, ..Self::default() }
    }

    /// Adds a revision with one put for each size, or a deletion for `None`.
    fn commit(&mut self, sizes: impl IntoIterator<Item = Option<usize>>) {
        self.header.revision += 1;
        let mod_revision = self.header.revision;
        for (sub, size) in (0..).zip(sizes) {
            let mut kv = KeyValue { key: format!("key\0{sub}").into(), mod_revision, ..KeyValue::default() };
            if let Some(size) = size {
                let value = vec![mod_revision as u8; size].into();
                kv = KeyValue {
                    value,
                    create_revision: 2,
                    version: mod_revision - 1,
                    lease: -(sub as i64),
                    ..kv
                };
            }
            self.versions.push(KeyVersion { kv, sub });
        }
    }

    fn random(seed: u64) -> Self {
        let mut counter = 0u64;
        // Returns a pseudo-random number below `bound`.
        let mut below = |bound: usize| {
            counter += 1;
            let mixed = (seed << 32 | counter).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 33) as usize % bound
        };
        let mut state = Self::empty();
        let largest = [10, 300, 4_200, 20_000][below(4)];
        for _ in 0..below(40) {
            let sizes: Vec<_> = (0..=below(5)).map(|_| (below(5) > 0).then(|| below(largest))).collect();
            state.commit(sizes);
        }
        state.header.compact_revision = below(state.header.revision as usize + 1) as i64;
        state.header.index = below(1000) as u64;
        state.header.auth_enabled = below(2) == 0;
        for n in 1..=below(200) as u64 {
            state.leases.push(Lease { id: (n << 56) as i64, ttl_s: n as i64, remaining_s: below(2) as i64 });
        }
        let longest = [1, 2_500][below(2)];
        for n in 0..below(20) {
            let name = format!("{n:02}{}", "x".repeat(below(longest)));
            let range = KeyRange { key: name.clone().into(), end: ["", "\0"][below(2)].into() };
            let access = [Access::Read, Access::Write, Access::ReadWrite][below(3)];
            let password = [None, Some(""), Some("$2b$04$hash")][below(3)].map(str::to_owned);
            state.users.push(User { name: name.clone(), password, roles: vec![name.clone(); below(2)] });
            state.roles.push(Role { name, permissions: vec![Permission { access, range }; below(2)] });
            state.header.auth_revision += 2;
        }
        state
    }

    fn read(path: &Path) -> Self {
        let mut reader = Reader::open(path, Checksum::Required).unwrap();
        let mut state = Self::default();
        while let Some(item) = reader.next_item().unwrap() {
            match item {
                Item::Lease(lease) => state.leases.push(lease),
                Item::User(user) => state.users.push(user),
                Item::Role(role) => state.roles.push(role),
                Item::Version(version) => state.versions.push(version),
            }
        }
        Self { header: reader.finish().unwrap(), ..state }
    }

    fn write(&self) -> Vec<u8> {
        let writer = Writer::new(self).unwrap();
        let announced = writer.file_bytes();
        let chunks: Vec<Bytes> = writer.map(Result::unwrap).collect();
        assert!(chunks.iter().all(|chunk| (1..=CHUNK_BYTES).contains(&chunk.len())));
        let file = chunks.concat();
        assert_eq!((file.len() as u64, file.len() % 512), (announced, CHECKSUM_BYTES));
        file
    }

    fn written_and_read(&self) -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, self.write()).unwrap();
        Self::read(file.path())
    }
}

/// Returns the number of children of each bbolt branch page in a file.
fn branches(file: &[u8]) -> Vec<u16> {
    let (mut rest, mut children) = (&file[..file.len() - CHECKSUM_BYTES], Vec::new());
    while !rest.is_empty() {
        let [flags, count, overflow] = [8, 10, 12].map(|at| u16::from_le_bytes([rest[at], rest[at + 1]]));
        children.extend((flags == BRANCH_PAGE).then_some(count));
        rest = &rest[(1 + usize::from(overflow)) * PAGE_BYTES..];
    }
    children
}

#[test]
fn random_states_are_read_back_unchanged() {
    for seed in 0..40 {
        let state = State::random(seed);
        assert!(state.written_and_read() == state, "seed {seed}");
    }
}

#[test]
fn an_empty_store_a_large_value_and_a_bumped_revision_are_read_back() {
    let mut state = State::empty();
    assert_eq!(state.written_and_read(), state);
    state.commit([Some(0), Some(3 * CHUNK_BYTES), None]);
    assert!(state.written_and_read() == state);
    (state.header.revision, state.header.compact_revision) = (1_000, 1_000);
    assert!(state.written_and_read() == state);
}

#[test]
fn the_file_checked_in_as_testdata_is_still_readable() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/written.db");
    let mut state = State::empty();
    state.commit([Some(1), Some(5_000)]);
    state.commit([None, Some(2)]);
    state.header.compact_revision = 2;
    state.leases.push(Lease { id: -1, ttl_s: 60, remaining_s: 0 });
    state.users.push(User { name: "u".into(), password: None, roles: vec!["r".into()] });
    state.roles.push(Role { name: "r".into(), permissions: Vec::new() });
    assert_eq!(State::read(&path), state);
}

#[test]
fn every_branch_has_at_least_two_children() {
    let mut state = State::empty();
    for n in 0..40 {
        state.roles.push(Role { name: format!("{n:01300}"), permissions: Vec::new() });
        state.roles[n]
            .permissions
            .push(Permission { access: Access::Read, range: KeyRange::one(vec![1; 1_200]) });
        let branches = branches(&state.write());
        assert!(branches.iter().all(|children| *children >= 2), "{n}: {branches:?}");
        assert!(n < 39 || branches.len() > 10, "the tree must have several levels: {branches:?}");
    }
}

#[test]
fn values_just_above_half_a_page_do_not_double_the_file() {
    let mut state = State::empty();
    state.commit([Some(2_100); 300]);
    assert!(state.write().len() < 300 * 2_100 * 13 / 10);
}

#[test]
fn states_that_etcd_cannot_store_are_rejected_before_the_first_chunk() {
    let with_users = |names: &[&str]| {
        let users = names.iter().map(|name| User { name: (*name).to_owned(), ..User::default() }).collect();
        Writer::new(&State { users, ..State::empty() }).err().map(|error| error.to_string())
    };
    assert_eq!(with_users(&[&"x".repeat(MAX_KEY_BYTES)]), None);
    let too_long = with_users(&[&"x".repeat(MAX_KEY_BYTES + 1)]).unwrap();
    assert!(too_long.contains("authUsers has 32769 bytes"), "{too_long}");
    assert!(with_users(&["a", "a"]).unwrap().contains("not in ascending order"));
}
