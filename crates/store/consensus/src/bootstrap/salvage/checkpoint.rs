//! Chooses the checkpoint that a salvage starts from, and recovers as many of its records as possible.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use raft_storage::Generation;
use raft_storage::table::Kind;
use state_machine::{Access, Core, LoadError, ValueSource, Version, VersionId};

use super::log::Log;
use super::{Loss, key_of};
use crate::bootstrap::upgrade;
use crate::checkpoint::copies::{Search, Wanted};
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::remains::Remains;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::store::usable;

/// The state to which a salvage applies the log.
#[derive(Default)]
pub(super) struct Base {
    pub(super) core: Core,
    /// The puts and deletes that it lacks.
    pub(super) losses: Vec<Loss>,
    /// The number of damaged records that were recovered.
    pub(super) recovered: usize,
    /// The live versions whose values are lost.
    pub(super) unreadable: BTreeSet<VersionId>,
    /// The highest index that a checkpoint or the log is known to have reached.
    pub(super) known_index: Option<u64>,
}

impl Base {
    /// Prefers a complete state from which the log leads to the newest checkpoint. Otherwise takes the newest state that
    /// can be read at all. Blocks.
    pub(super) fn choose(storage: &Storage, log: &Log) -> Result<Self, String> {
        let generations = usable(&*storage.generations).map_err(|error| error.to_string())?;
        let newest = generations.first().map(|newest| newest.position.index);
        let last = log.wal.last().map(|last| last.index);
        let (mut chosen, mut errors) = (None, Vec::new());
        // The last candidate is the empty state.
        for generation in generations.iter().map(Some).chain(log.continues(None).then_some(None)) {
            let base = match generation.map_or_else(|| Ok(Self::default()), |it| Self::of(storage, it, log)) {
                Ok(base) => base,
                Err(error) if error.is_transient() => return Err(error.to_string()),
                Err(error) => {
                    errors.push(error.to_string());
                    continue;
                }
            };
            let at = base.core.applied();
            let has_no_gap = log.gaps_after(at).all(|gap| Some(*gap.start()) > newest);
            let is_current =
                at.map(|at| at.index) == newest || (log.continues(at) && has_no_gap && last >= newest);
            if is_current && base.losses.is_empty() {
                chosen = Some(base);
                break;
            }
            chosen.get_or_insert(base);
        }
        let none = || {
            let errors: String = errors.iter().map(|error| format!(" ({error})")).collect();
            format!("no checkpoint is readable{errors}, and the log has been purged: restore a backup")
        };
        Ok(Self { known_index: newest.max(log.reached), ..chosen.ok_or_else(none)? })
    }

    fn of(storage: &Storage, generation: &Generation, log: &Log) -> Result<Self, CheckpointError> {
        let Some(remains) = Remains::of(storage, generation)? else {
            return Ok(Self { core: upgrade::read_full(storage, generation)?.0, ..Self::default() });
        };
        let values = Arc::new(Values { tables: storage.source(&remains.sets), copies: OnceLock::new() });
        let mut base = Self::import(storage, &remains, values.clone())
            .map_err(|error| CheckpointError::content(generation, error.to_string()))?;
        let stored = base.core.live_versions().filter(|version| version.is_stored());
        let damaged = stored.filter(|stored| values.load(stored, Access::Scan).is_err());
        let mut search = Search::of(damaged.map(|stored| (stored.id(), Wanted::Value(stored.clone()))));
        search.look_locally(storage, None);
        search.look_in_log(&log.wal);
        remains.scavenge(storage, &mut search);
        remains.sets[Kind::Values as usize].selections().iter().for_each(|it| search.correct(it.table()));
        base.recovered += search.found.len();
        base.unreadable = search.wanted.into_keys().collect();
        values.copies.get_or_init(|| search.found);
        Ok(base)
    }

    /// Builds the state from the versions. Corrected ones count only if the state's hash confirms them.
    fn import(
        storage: &Storage,
        remains: &Remains,
        values: Arc<Values>,
    ) -> Result<Self, state_machine::ImportError> {
        let with = |search: &Search| {
            let found = search.found.values().filter_map(|payload| Version::decode(payload));
            remains.versions.iter().cloned().chain(found).collect()
        };
        let mut copies = remains.search_versions();
        copies.look_locally(storage, None);
        let mut corrected = copies.clone();
        remains.unreadable.iter().for_each(|(selection, _)| corrected.correct(selection.table()));
        if let Ok(core) = Core::import_incremental(&remains.state, with(&corrected), Some(values.clone())) {
            return Ok(Self { core, recovered: corrected.found.len(), ..Self::default() });
        }
        let tables = remains.lost.iter().filter(|(name, _)| name.kind == Kind::Versions);
        let mut losses: Vec<_> = tables.map(|(_, error)| Loss::Table(error.clone())).collect();
        for (selection, indexes) in &remains.unreadable {
            let table = selection.table();
            for index in indexes.iter().filter(|index| copies.wanted.contains_key(&table.ids()[**index])) {
                let damaged =
                    table.read_unverified(*index).and_then(|(_, payload)| Version::decode(&payload));
                losses.push(Loss::Change {
                    key: damaged.as_ref().map(key_of),
                    revision: table.ids()[*index].0,
                });
            }
        }
        // Without a known loss, nothing explains a wrong hash.
        let import = if losses.is_empty() { Core::import_incremental } else { Core::import_remains };
        let core = import(&remains.state, with(&copies), Some(values))?;
        Ok(Self { core, losses, recovered: copies.found.len(), ..Self::default() })
    }
}

/// The values of a checkpoint, and the copies that were found of its damaged ones.
struct Values {
    tables: Option<Arc<dyn ValueSource>>,
    copies: OnceLock<BTreeMap<VersionId, Bytes>>,
}

impl ValueSource for Values {
    fn cached(&self, stored: &Version) -> Option<Version> {
        stored.with_value(self.copies.get()?.get(&stored.id())?)
    }

    fn load(&self, stored: &Version, access: Access) -> Result<Version, LoadError> {
        let tables = self.tables.as_ref().ok_or_else(|| LoadError::Unreadable("its file is lost".into()));
        self.cached(stored).map_or_else(|| tables?.load(stored, access), Ok)
    }
}
