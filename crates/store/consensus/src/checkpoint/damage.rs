//! Records the damage that reads of tables have found, until `monitor::repair` has repaired it.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use raft_storage::table::{RecordId, TableError, TableName};
use state_machine::Version;
use tokio::sync::Notify;

/// Keys that a log line about damage names, and the bytes that it shows of each.
const NAMED_KEYS: usize = 20;
const NAMED_KEY_BYTES: usize = 200;

/// Damage to a replica's files, in records. The directory of a table counts as one record, and so does the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// Records that were found damaged since startup.
    pub found: u64,
    /// Records that were repaired since startup.
    pub repaired: u64,
    /// Records that are damaged now, and still needed.
    pub unrepaired: u64,
    /// What is unrepaired and what an operator can do, if anything is. It names no keys, so any user may see it.
    pub description: Option<String>,
}

/// What is known about one damaged table.
#[derive(Clone, Default)]
pub(crate) struct Finding {
    /// The first error.
    pub(crate) error: String,
    /// The damaged records, each with its version in the state.
    pub(crate) records: BTreeMap<RecordId, Version>,
    pub(crate) has_bad_directory: bool,
}

impl Finding {
    pub(crate) fn count(&self) -> u64 {
        self.records.len() as u64 + u64::from(self.has_bad_directory)
    }
}

#[derive(Default)]
struct Known {
    findings: BTreeMap<TableName, Finding>,
    /// Tables that may have more damage than their findings say.
    suspects: BTreeSet<TableName>,
    /// Good copies of damaged values that are not on disk yet, for example because it is full.
    held: BTreeMap<RecordId, Version>,
    blocked_at: Option<u64>,
    found: u64,
    repaired: u64,
}

/// The damage to a replica's tables.
#[derive(Default)]
pub(crate) struct Damage {
    known: Mutex<Known>,
    /// Notified when there is new work for the repair.
    pub(crate) reported: Notify,
    /// Notified when values have become readable again.
    pub(crate) relieved: Notify,
    /// Notified when records were taken into a checkpoint without being read.
    pub(crate) unverified: Notify,
}

impl Damage {
    /// Has the table examined, if the error is one of damage.
    pub(crate) fn report(&self, error: &TableError) {
        let TableError::Damaged { name, .. } = error else { return };
        let mut known = self.known.lock();
        known
            .findings
            .entry(*name)
            .or_insert_with(|| Finding { error: error.to_string(), ..Finding::default() });
        known.suspects.insert(*name);
        self.reported.notify_one();
    }

    /// Like [`Damage::report`], unless this record is known to be damaged. Clients may read it at any rate.
    pub(crate) fn report_record(&self, id: RecordId, error: &TableError) {
        if !self.known.lock().findings.values().any(|finding| finding.records.contains_key(&id)) {
            self.report(error);
        }
    }

    /// Returns the tables with damage.
    pub(crate) fn tables(&self) -> Vec<TableName> {
        self.known.lock().findings.keys().copied().collect()
    }

    /// Returns a table's finding, and whether the table must be examined because of a report since the last call.
    pub(crate) fn take(&self, name: TableName) -> (Finding, bool) {
        let mut known = self.known.lock();
        (known.findings.get(&name).cloned().unwrap_or_default(), known.suspects.remove(&name))
    }

    /// Makes the next [`Damage::take`] ask for an examination again.
    pub(crate) fn suspect(&self, name: TableName) {
        self.known.lock().suspects.insert(name);
    }

    /// Replaces a table's finding. An empty one clears it, unless there is a newer report.
    pub(crate) fn update(&self, name: TableName, finding: Finding) {
        let mut known = self.known.lock();
        let Known { findings, suspects, held, .. } = &mut *known;
        if finding.count() == 0 && !suspects.contains(&name) {
            findings.remove(&name);
        } else {
            findings.insert(name, finding);
        }
        held.retain(|id, _| findings.values().any(|finding| finding.records.contains_key(id)));
    }

    /// Adds to the counters of records.
    pub(crate) fn count(&self, found: u64, repaired: u64) {
        let mut known = self.known.lock();
        known.found += found;
        known.repaired += repaired;
    }

    /// Serves these values from memory for as long as their records are damaged.
    pub(crate) fn hold(&self, versions: impl Iterator<Item = Version>) {
        for version in versions {
            self.known.lock().held.insert(version.id(), version);
            self.relieved.notify_one();
        }
    }

    pub(crate) fn held(&self, id: RecordId) -> Option<Version> {
        self.known.lock().held.get(&id).cloned()
    }

    /// Records the index of the log entry that waits for an unreadable value, or that none does.
    pub(crate) fn set_blocked(&self, index: Option<u64>) {
        if std::mem::replace(&mut self.known.lock().blocked_at, index) != index && index.is_some() {
            self.reported.notify_one();
        }
    }

    pub(crate) fn blocked_at(&self) -> Option<u64> {
        self.known.lock().blocked_at
    }

    /// Returns the error of a table that has damaged records.
    pub(crate) fn first_error(&self) -> String {
        let known = self.known.lock();
        let finding = known.findings.values().find(|finding| !finding.records.is_empty());
        finding.map(|finding| finding.error.clone()).unwrap_or_default()
    }

    /// Names the first of the damaged records.
    pub(crate) fn keys(&self) -> String {
        let known = self.known.lock();
        let versions = known.findings.values().flat_map(|finding| finding.records.values());
        versions.take(NAMED_KEYS).map(describe).collect::<Vec<_>>().join(", ")
    }

    pub(crate) fn summary(&self) -> DamageReport {
        let known = self.known.lock();
        let unrepaired = known.findings.values().map(Finding::count).sum();
        let description = (unrepaired > 0).then(|| {
            let remedy = match known.blocked_at {
                Some(_) => "applying the log waits for one of them: start a member that has a copy, or else stop \
                            this one and run metastored salvage",
                None => "start a member that has a copy, or else overwrite or delete the keys that the replica's log \
                         names, and compact",
            };
            format!("{unrepaired} unrepaired; {remedy}")
        });
        DamageReport { found: known.found, repaired: known.repaired, unrepaired, description }
    }
}

/// Names a version's key and revision.
pub(crate) fn describe(version: &Version) -> String {
    let content = version.content();
    let key = &content.key[..content.key.len().min(NAMED_KEY_BYTES)];
    format!("key \"{}\" at revision {}", key.escape_ascii(), content.mod_revision)
}
