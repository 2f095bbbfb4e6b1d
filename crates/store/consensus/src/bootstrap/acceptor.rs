//! Persists this replica's part in forming a cluster, in the file `formation` of the data directory.
//!
//! The file has no effect once the log has an entry.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use kv_types::codec;
use raft_storage::disk::{read_file, replace_file};
use raft_storage::{DirectoryLock, Disk};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::data_dir::DataDir;
use super::paxos::{Formation, Ledger, Reply, Request};
use crate::config::{RaftOptions, Seams};
use crate::error::StartError;
use crate::seams::workers::blocking;

const FILE: &str = "formation";
const VERSION: u16 = 1;
const MAX_BYTES: u64 = 1 << 20;

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    ledger: Ledger,
    /// The formation with which this replica initializes its log.
    chosen: Option<Formation>,
}

/// A copy of the acceptor's state.
#[derive(Debug, Clone, Default)]
pub(crate) struct AcceptorState {
    /// True if this replica votes on formations, false if it waits for all initial members.
    pub(crate) by_majority: bool,
    pub(crate) ledger: Ledger,
    pub(crate) chosen: Option<Formation>,
}

/// Votes on formations, for peers and for this replica's own proposals.
pub(crate) struct Acceptor {
    state: Arc<Mutex<AcceptorState>>,
    seams: Seams,
    dir: PathBuf,
    /// Weak, so that an open peer connection does not keep the directory locked after a stop.
    lock: Weak<DirectoryLock>,
}

impl Acceptor {
    /// Loads the file, if there is one.
    pub(crate) async fn open(
        options: &RaftOptions,
        seams: &Seams,
        data: &DataDir,
        by_majority: bool,
    ) -> Result<Self, StartError> {
        let (disk, dir) = (seams.disk.clone(), options.data_dir.clone());
        let loaded = blocking(&*seams.workers, move || load(&*disk, &dir)).await.and_then(|loaded| loaded);
        let Record { ledger, chosen } = match loaded {
            Ok(record) => record,
            Err(_) if !data.log_is_empty() => Record::default(),
            Err(error) => return Err(file_error(&options.data_dir, &error)),
        };
        // A majority of two is both members. An accepted formation may have been chosen, so it overrides the option.
        let by_majority = (by_majority && options.initial.len() > 2) || ledger.accepted.is_some();
        let by_majority = by_majority && data.identity.cluster_id == 0;
        Ok(Self {
            state: Arc::new(Mutex::new(AcceptorState { by_majority, ledger, chosen })),
            seams: seams.clone(),
            dir: options.data_dir.clone(),
            lock: Arc::downgrade(&data.lock),
        })
    }

    pub(crate) async fn state(&self) -> AcceptorState {
        self.state.lock().await.clone()
    }

    /// Stops voting and waits for all initial members instead, unless a formation was accepted.
    pub(crate) async fn require_all_members(&self) {
        let mut state = self.state.lock().await;
        state.by_majority = state.ledger.accepted.is_some();
    }

    /// Handles a request durably. Returns `None` if this replica does not vote on formations.
    pub(crate) async fn vote(&self, request: Request) -> Result<Option<Reply>, StartError> {
        self.update(|state| state.by_majority.then(|| state.ledger.handle(request))).await
    }

    /// Persists the formation with which this replica is about to initialize its log.
    pub(crate) async fn set_chosen(&self, formation: Formation) -> Result<(), StartError> {
        self.update(|state| state.chosen = Some(formation)).await
    }

    async fn update<T>(&self, change: impl FnOnce(&mut AcceptorState) -> T) -> Result<T, StartError> {
        let mut state = self.state.clone().lock_owned().await;
        let mut next = state.clone();
        let result = change(&mut next);
        if (&next.ledger, &next.chosen) == (&state.ledger, &state.chosen) {
            return Ok(result);
        }
        let (disk, dir, lock) = (self.seams.disk.clone(), self.dir.clone(), self.lock.upgrade());
        // The closure owns the guard, so a cancelled caller cannot let two writes overlap.
        let write = move || {
            let _lock = lock.ok_or_else(|| io::Error::other("the replica has stopped"))?;
            let record = Record { ledger: next.ledger.clone(), chosen: next.chosen.clone() };
            replace_file(&*disk, &dir, FILE, &codec::encode(VERSION, &record).map_err(io::Error::other)?)?;
            *state = next;
            Ok(())
        };
        let written: io::Result<()> = blocking(&*self.seams.workers, write).await.and_then(|written| written);
        written.map(|()| result).map_err(|error| file_error(&self.dir, &error))
    }
}

fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Record> {
    match read_file(disk, &dir.join(FILE), MAX_BYTES) {
        Ok(bytes) => codec::decode(VERSION, &bytes).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Record::default()),
        Err(error) => Err(error),
    }
}

fn file_error(dir: &Path, error: &io::Error) -> StartError {
    StartError::Disk { dir: dir.display().to_string(), why: format!("file {FILE}: {error}") }
}

#[cfg(test)]
mod tests {
    use super::super::paxos::{Ballot, Founder};
    use super::*;
    use crate::types::member_record::MemberV1;

    #[test]
    fn the_stored_format_is_frozen() {
        let member = MemberV1 { name: "a".into(), peer_addr: "a:1".into(), client_addr: "a:2".into() };
        let formation = Formation {
            cluster_id: 9,
            founders: [(1, Founder { member, level: 4 })].into(),
            slots: [(2, "b:1".to_owned())].into(),
        };
        let ballot = Ballot { round: 3, proposer: 1 };
        let ledger = Ledger { promised: ballot, accepted: Some((ballot, formation.clone())) };
        let bytes = codec::encode(VERSION, &Record { ledger, chosen: Some(formation) }).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, include_str!("../../testdata/formation-v1.hex").trim());
    }
}
