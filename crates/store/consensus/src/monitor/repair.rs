//! Repairs damaged tables while the replica runs, and already while it replays its log.
//!
//! A report names a table. The task reads all its live records, looks for a copy of each damaged one in memory, in other
//! tables, on each peer and in the log, and rewrites the file. Failing that, a value's checksum locates one wrong byte, and
//! its digest confirms the correction. The task repeats the search until every record is repaired or compacted.
//!
//! Only a log entry that depends on such a value can stop the replica. If peers have applied that entry, they may have
//! compacted the value, so the replica fetches a later checkpoint for its next start. Without peers, it needs a salvage.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raft_storage::Wal;
use raft_storage::table::{Kind, Selection, TableError, TableName};
use retry_policy::Policy;
use state_machine::Snapshot;

use crate::bootstrap::discovery::Discovery;
use crate::bootstrap::fetch;
use crate::checkpoint::copies::{Search, Wanted};
use crate::checkpoint::damage::Finding;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::storage::READ_BYTES;
use crate::checkpoint::store::Checkpoints;
use crate::config::RaftOptions;
use crate::seams::workers::blocking;
use crate::state::State;
use crate::transport::peers::Peers;

/// The delay between rounds while records have no copy.
const RETRY: Policy = Policy::new(Duration::from_millis(200), Duration::from_secs(5));
/// Rounds that a log entry waits for a value before the replica gives up on the record.
const BLOCKED_ROUNDS: u32 = 4;
/// Number of rounds between two log lines about unrepaired records.
const LOG_EVERY: u32 = 20;

/// The task that repairs damaged tables.
pub(crate) struct TableRepair {
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) state: Arc<State>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) options: RaftOptions,
}

impl TableRepair {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let damage = &self.checkpoints.storage.damage;
        let mut backoff = RETRY.start_seeded(self.peers.me.member_id);
        let (mut rounds, mut blocked) = (0, (None, 0));
        loop {
            if damage.tables().is_empty() {
                (rounds, blocked) = (0, (None, 0));
                backoff.reset();
                damage.reported.notified().await;
                continue;
            }
            let (addrs, mut errors) = (self.addresses().await, BTreeSet::new());
            for name in damage.tables() {
                if let Err(error) = self.repair(name, &addrs, &mut errors).await {
                    errors.insert(error.to_string());
                }
            }
            let Some(description) = damage.summary().description else {
                // An examination has failed, or there is a new report.
                if !errors.is_empty() {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                continue;
            };
            if rounds % LOG_EVERY == 0 {
                tracing::error!(
                    records = damage.keys(),
                    ?errors,
                    "failed to repair damaged records: {description}"
                );
            }
            rounds += 1;
            let index = damage.blocked_at();
            blocked = (index, if index == blocked.0 { blocked.1 + 1 } else { 0 });
            match blocked {
                (Some(_), 0) => backoff.reset(),
                (Some(index), BLOCKED_ROUNDS..) => {
                    if let Some(reason) = self.give_up(index, &addrs).await {
                        return self.state.mark_failed(reason);
                    }
                }
                _ => {}
            }
            tokio::time::sleep(RETRY.first()).await;
            let _ = tokio::time::timeout(backoff.next_delay(), damage.reported.notified()).await;
        }
    }

    /// Returns the addresses of the other members that have started.
    async fn addresses(&self) -> Vec<String> {
        if let Some(addrs) = self.discovery.other_members(self.peers.me.member_id) {
            return addrs;
        }
        let (options, wal, storage) =
            (self.options.clone(), self.wal.clone(), self.checkpoints.storage.clone());
        let stored = blocking(&*self.checkpoints.workers, move || fetch::addresses(&options, &wal, &storage));
        stored.await.unwrap_or_default()
    }

    /// Makes one attempt to repair a table, and adds the failures of peers to `errors`.
    async fn repair(
        &self,
        name: TableName,
        addrs: &[String],
        errors: &mut BTreeSet<String>,
    ) -> Result<(), CheckpointError> {
        let (workers, storage) = (&*self.checkpoints.workers, &self.checkpoints.storage);
        let (mut finding, is_suspect) = storage.damage.take(name);
        let Some(selection) = self.checkpoints.selection(name) else {
            // Only the older checkpoint or a reader has the table.
            storage.damage.update(name, Finding::default());
            self.checkpoints.owe_checkpoints();
            return Ok(());
        };
        let state = self.state.core.read().snapshot();
        let mut is_outdated = is_suspect;
        if is_suspect {
            let (table, state) = (selection.clone(), state.clone());
            let examined = blocking(workers, move || examine(&table, &state)).await;
            let examined = examined.map_err(CheckpointError::Thread).and_then(|examined| Ok(examined?));
            let now = examined.inspect_err(|_| storage.damage.suspect(name))?;
            let new = now.records.keys().filter(|id| !finding.records.contains_key(id)).count() as u64
                + u64::from(now.has_bad_directory && !finding.has_bad_directory);
            if new > 0 {
                tracing::error!(
                    error = finding.error,
                    records = new,
                    "found damaged records; repairing them"
                );
            }
            storage.damage.count(new, 0);
            finding = Finding { error: finding.error, ..now };
        }
        finding.records.retain(|(revision, _), version| {
            let is_needed = state.version(version.content().key, *revision).is_some();
            is_outdated |= !is_needed;
            is_needed
        });
        storage.damage.update(name, finding.clone());
        let found = self.search(&selection, &finding, (state, is_suspect), addrs, errors).await?.found;
        if name.kind == Kind::Values {
            let with_value = |(id, value): (_, &bytes::Bytes)| finding.records[id].with_value(value);
            storage.damage.hold(found.iter().filter_map(with_value));
        }
        if !found.is_empty() || finding.has_bad_directory {
            let before = finding.count();
            finding.records.retain(|id, _| !found.contains_key(id));
            finding.has_bad_directory = false;
            self.checkpoints.rewrite_table(selection, found).await?;
            let records = before - finding.count();
            tracing::info!(table = %name, records, "repaired damaged records");
            storage.damage.count(0, records);
            storage.damage.update(name, finding);
        }
        // Both checkpoints may have damaged records that the state no longer has, and so are never repaired.
        if is_outdated {
            self.checkpoints.owe_checkpoints();
        }
        Ok(())
    }

    /// Looks for copies of a finding's records. The log and the damaged bytes are read only after an examination,
    /// because no copy appears there later.
    async fn search(
        &self,
        selection: &Selection,
        finding: &Finding,
        (state, reads_log): (Snapshot, bool),
        addrs: &[String],
        errors: &mut BTreeSet<String>,
    ) -> Result<Search, CheckpointError> {
        let (table, workers) = (selection.table(), &*self.checkpoints.workers);
        let mut search = Search::of(finding.records.iter().filter_map(|(id, version)| {
            let wanted = match table.name().kind {
                Kind::Values => Wanted::Value(version.clone()),
                Kind::Versions => Wanted::Version(table.payload_len(table.find(*id)?)),
            };
            Some((*id, wanted))
        }));
        finding.records.values().for_each(|version| search.offer_version(version));
        let storage = self.checkpoints.storage.clone();
        let local = move || {
            search.look_locally(&storage, Some(state));
            search
        };
        let mut search = blocking(workers, local).await.map_err(CheckpointError::Thread)?;
        errors.extend(search.ask_peers(&self.peers, addrs).await);
        let (wal, table) = (self.wal.clone(), table.clone());
        let logged = move || {
            if reads_log {
                search.look_in_log(&wal);
                search.correct(&table);
            }
            search
        };
        blocking(workers, logged).await.map_err(CheckpointError::Thread)
    }

    /// Returns the reason to stop, unless waiting can still unblock the entry at `index`.
    async fn give_up(&self, index: u64, addrs: &[String]) -> Option<String> {
        let damage = &self.checkpoints.storage.damage;
        let what = format!("log entry {index} depends on a damaged value ({})", damage.first_error());
        if addrs.is_empty() {
            return Some(format!(
                "{what}, and no other member has a copy: run metastored salvage {}, or restore a backup",
                self.options.data_dir.display()
            ));
        }
        for addr in addrs {
            match fetch::fetch_from(&self.peers, &self.checkpoints, addr, index, self.options.timing.install)
                .await
            {
                Ok(_) => {
                    return Some(format!(
                        "{what} that no peer has any more: this replica has fetched a later checkpoint and stopped \
                         serving; restart it"
                    ));
                }
                Err(error) => tracing::debug!(addr, %error, "failed to fetch a checkpoint from a peer"),
            }
        }
        None
    }
}

/// Reads a table's live records. The finding omits those that `state` has compacted. Blocks.
fn examine(selection: &Selection, state: &Snapshot) -> Result<Finding, TableError> {
    let (table, mut finding) = (selection.table(), Finding::default());
    finding.has_bad_directory = match table.verify_directory() {
        Err(TableError::Damaged { .. }) => true,
        verified => verified.map(|()| false)?,
    };
    let versions = state.versions_with_ids(table.ids());
    let mut next = 0;
    while let Some(indexes) = selection.next_live(&mut next, READ_BYTES) {
        for (index, payload) in indexes.iter().zip(table.read_intact(&indexes)?) {
            let id = table.ids()[*index];
            let Some(version) = versions.get(&id) else { continue };
            let is_intact = |payload: bytes::Bytes| {
                table.name().kind == Kind::Versions || version.with_value(&payload).is_some()
            };
            if !payload.is_some_and(is_intact) {
                finding.records.insert(id, version.clone());
            }
        }
    }
    Ok(finding)
}
