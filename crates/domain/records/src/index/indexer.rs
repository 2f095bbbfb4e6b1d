//! Finds and repairs the entries that differ from their records, and decides when the indexes can be trusted.
//!
//! Only data from before the indexes, or a manual change, causes a difference. A check has three parts:
//!
//! 1. It examines the records that were written since the previous check. The store filters them by revision.
//! 2. It examines the entries of live work, after a repair and otherwise once in [`LIVE_EVERY`] checks.
//! 3. It compares the number of records with the number of entries. A deletion leaves no other trace, so a difference
//!    makes it examine every record and entry of that kind.
//!
//! Every write has preconditions, so concurrent indexers are safe. One that crashes leaves nothing to clean up: its
//! successor starts from [`super::IndexStatus::verified`], or from the beginning if there is no status.

use kv_client::{Kv, TypedKey as _};
use kv_types::Revision;
use kv_types::limits::MAX_TXN_OPS;

use super::entries::RawKey;
use super::repair::{by_subject, withdraw};
use super::{Facet, publish, repair};
use crate::keys::{
    IndexStatusKey, JobAssignedKey, JobIndexKey, JobKey, JobLiveKey, RunIndexKey, RunKey, RunLiveKey,
};
use crate::plan::{Failure, MAX_REPLANS, commit};
use crate::rejection::Class;
use crate::scan::{KeyScan, count};
use crate::view::{Scope, View};

/// The keys that are examined together. With the entries of one job, they fit into a transaction.
const BATCH_KEYS: usize = 64;
/// The entries of live work are examined once in this many checks.
const LIVE_EVERY: u64 = 12;
/// The number of repairs in one check above which the status is withdrawn. Fewer are not worth making every process
/// reload its cache.
const MAX_TRUSTED_REPAIRS: u64 = 100;
/// The number of examined records after which the watermark is stored. Storing it wakes every process.
const STORE_EVERY: u64 = 2000;

const LIVE: [&str; 3] = [JobLiveKey::PREFIX, JobAssignedKey::PREFIX, RunLiveKey::PREFIX];
/// For jobs and for runs: the prefixes of the records, the live entries and the other entries.
const KINDS: [[&str; 3]; 2] = [
    [JobKey::PREFIX, JobLiveKey::PREFIX, JobIndexKey::PREFIX],
    [RunKey::PREFIX, RunLiveKey::PREFIX, RunIndexKey::PREFIX],
];

/// The result of [`Indexer::check`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Checked {
    /// The number of jobs and runs in the store.
    pub records: u64,
    /// The number of keys that were compared with their record.
    pub examined: u64,
    /// The number of records whose entries were repaired.
    pub repaired: u64,
    /// True if readers can trust the indexes.
    pub is_trusted: bool,
}

/// The progress of the checks. Its size does not depend on the number of records.
#[derive(Debug, Default)]
pub struct Indexer {
    /// Every record that was last written up to this revision has been examined.
    verified: Revision,
    /// The keys examined since `verified` was stored.
    unstored: u64,
    checks: u64,
    /// For each of [`KINDS`], the surplus of records that a full examination could not remove: unreadable records.
    known_surplus: [i64; 2],
    /// The current or last check.
    checked: Checked,
}

impl Indexer {
    /// Runs one check. It publishes the status if it found nothing to repair, so call it again at once after a repair.
    pub async fn check(&mut self, kv: &dyn Kv) -> Result<Checked, Failure> {
        let view = View::load(kv, Scope::index_status()).await?;
        let status = view.readable(&IndexStatusKey::current())?;
        // Deleting the status requests a rebuild. A watermark in the future is that of a store that was replaced.
        if (status.is_none() && self.checked.is_trusted) || self.verified > view.revision() {
            *self = Self::default();
        }
        let stored =
            status.as_ref().map(|status| status.verified).filter(|stored| *stored <= view.revision());
        self.verified = self.verified.max(stored.unwrap_or(0));
        self.checked = Checked { is_trusted: status.is_some(), ..Checked::default() };
        self.examine_changes(kv, view.revision()).await?;
        self.examine_surplus(kv).await?;
        self.unstored += self.checked.examined;
        let is_due = !self.checked.is_trusted || stored.is_none() || self.unstored >= STORE_EVERY;
        if is_due && self.checked.repaired == 0 {
            let verified = self.verified;
            commit(kv, &Scope::index_status(), |view| publish(view, verified)).await?;
            (self.checked.is_trusted, self.unstored) = (true, 0);
        }
        Ok(self.checked)
    }

    async fn withdraw(&mut self, kv: &dyn Kv) -> Result<(), Failure> {
        if self.checked.is_trusted {
            commit(kv, &Scope::index_status(), withdraw).await?;
            self.checked.is_trusted = false;
        }
        Ok(())
    }

    /// Advances the watermark to `revision`, which the store had reached before the call.
    async fn examine_changes(&mut self, kv: &dyn Kv, revision: Revision) -> Result<(), Failure> {
        if self.verified == 0 {
            // First, because an upgrade has none of these entries yet.
            self.examine_all(kv, &[JobIndexKey::PREFIX, RunIndexKey::PREFIX], 0).await?;
        }
        if self.verified < revision {
            self.examine_all(kv, &[JobKey::PREFIX, RunKey::PREFIX], self.verified).await?;
        }
        // A record does not name the node that it was assigned to before, so only the entries reveal a stale one.
        if self.checks.is_multiple_of(LIVE_EVERY) || self.checked.repaired > 0 || !self.checked.is_trusted {
            self.examine_all(kv, &LIVE, 0).await?;
        }
        self.checks += 1;
        self.verified = revision;
        Ok(())
    }

    /// Each record has either a live entry or one entry in the list of all finished records.
    async fn examine_surplus(&mut self, kv: &dyn Kv) -> Result<(), Failure> {
        let all_jobs = Facet::All.prefix();
        for (kind, finished) in [all_jobs.as_str(), RunIndexKey::PREFIX].into_iter().enumerate() {
            let [records, live, _] = KINDS[kind];
            let [records, live, finished] = count(kv, [records, live, finished]).await?.value;
            self.checked.records += records.unsigned_abs();
            let (surplus, repaired) = (records - live - finished, self.checked.repaired);
            if surplus != self.known_surplus[kind] {
                self.examine_all(kv, &KINDS[kind], 0).await?;
                if self.checked.repaired == repaired {
                    self.known_surplus[kind] = surplus;
                }
            }
        }
        Ok(())
    }

    async fn examine_all(&mut self, kv: &dyn Kv, prefixes: &[&str], after: Revision) -> Result<(), Failure> {
        for prefix in prefixes {
            let mut scan = KeyScan::written_after(prefix, after);
            while let Some(page) = scan.next(kv).await? {
                for keys in page.chunks(BATCH_KEYS) {
                    self.examine(kv, keys.to_vec()).await?;
                    self.checked.examined += keys.len() as u64;
                    if self.checked.repaired > MAX_TRUSTED_REPAIRS {
                        self.withdraw(kv).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the records to learn the keys of their entries, and then repairs them from a view of both.
    async fn examine(&mut self, kv: &dyn Kv, mut keys: Vec<String>) -> Result<(), Failure> {
        let mut insufficient = Vec::new();
        for _ in 0..MAX_REPLANS {
            for batch in batches(kv, &std::mem::take(&mut keys)).await? {
                let scope = batch.read.iter().fold(Scope::default(), Scope::and_key);
                match commit(kv, &scope, |view| repair(view, &batch.keys)).await {
                    Ok(done) => self.checked.repaired += done.result,
                    // A record has changed, and now calls for an entry outside the scope. If reading the
                    // records again has led to the same scope, that was not the cause.
                    Err(Failure::Rejected(rejection))
                        if rejection.class == Class::Internal && !insufficient.contains(&batch.read) =>
                    {
                        insufficient.push(batch.read);
                        keys.extend(batch.keys);
                    }
                    Err(failure) => return Err(failure),
                }
            }
            if keys.is_empty() {
                return Ok(());
            }
        }
        Err(Failure::Contended)
    }
}

/// The input of one [`repair()`].
#[derive(Default)]
struct Batch {
    keys: Vec<String>,
    read: Vec<RawKey>,
}

async fn batches(kv: &dyn Kv, keys: &[String]) -> Result<Vec<Batch>, Failure> {
    let subjects = by_subject(keys);
    if subjects.is_empty() {
        return Ok(Vec::new());
    }
    let scope = subjects.keys().fold(Scope::default(), |scope, subject| scope.and_key(&subject.record_key()));
    let records = View::load(kv, scope).await?;
    let (mut batches, mut batch) = (Vec::new(), Batch::default());
    for (subject, mut suspects) in subjects {
        let Some(entries) = subject.entries(&records)? else { continue };
        if batch.read.len() + suspects.len() + entries.len() >= MAX_TXN_OPS {
            batches.push(std::mem::take(&mut batch));
        }
        batch.keys.extend(suspects.iter().map(|key| key.0.clone()));
        suspects.extend(entries.into_keys());
        batch.read.extend(suspects.into_iter().chain([subject.record_key()]));
    }
    batches.push(batch);
    batches.retain(|batch| !batch.keys.is_empty());
    Ok(batches)
}
