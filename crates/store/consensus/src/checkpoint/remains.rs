//! Reads what remains of an incremental checkpoint that cannot be loaded.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_storage::Generation;
use raft_storage::generation::Record;
use raft_storage::table::{Kind, Selection, TableError, TableName};
use state_machine::{Core, Version};

use super::copies::{Search, Wanted};
use super::error::CheckpointError;
use super::extra::decode_extra;
use super::storage::{Loaded, READ_BYTES, Storage, TableSets, parse_table_key};

/// The intact parts of a checkpoint whose root is intact.
#[derive(Default)]
pub(crate) struct Remains {
    /// The state's records, without the keys.
    pub(crate) state: Vec<Record>,
    /// The tables that can be opened.
    pub(crate) sets: TableSets,
    /// The others, each with its error.
    pub(crate) lost: BTreeMap<TableName, String>,
    pub(crate) versions: Vec<Version>,
    /// The tables with damaged versions, each with the indexes of those.
    pub(crate) unreadable: Vec<(Selection, Vec<usize>)>,
}

impl Remains {
    /// Returns `None` for a full checkpoint. Blocks.
    pub(crate) fn of(storage: &Storage, generation: &Generation) -> Result<Option<Self>, CheckpointError> {
        if storage.tables_of(generation)?.is_none() {
            return Ok(None);
        }
        let mut remains = Self::default();
        for record in storage.generations.open(generation)? {
            let (key, value) = record?;
            let Some(name) = parse_table_key(&key) else {
                remains.state.push((key, value));
                continue;
            };
            match Selection::open_tolerantly(&storage.tables, name, &value) {
                Ok(selection) => remains.sets[name.kind as usize].extend([selection]),
                Err(error @ TableError::Damaged { .. }) => drop(remains.lost.insert(name, error.to_string())),
                Err(error) => return Err(error.into()),
            }
        }
        for selection in remains.sets[Kind::Versions as usize].selections() {
            let (mut next, mut unreadable) = (0, Vec::new());
            while let Some(indexes) = selection.next_live(&mut next, READ_BYTES) {
                for (index, payload) in indexes.iter().zip(selection.table().read_intact(&indexes)?) {
                    match payload.and_then(|payload| Version::decode(&payload)) {
                        Some(version) => remains.versions.push(version),
                        None => unreadable.push(*index),
                    }
                }
            }
            remains.unreadable.extend((!unreadable.is_empty()).then(|| (selection.clone(), unreadable)));
        }
        Ok(Some(remains))
    }

    /// True if a table of versions cannot be opened. Nothing says which records it had.
    pub(crate) fn lacks_versions(&self) -> bool {
        self.lost.keys().any(|name| name.kind == Kind::Versions)
    }

    /// Starts a search for the damaged versions.
    pub(crate) fn search_versions(&self) -> Search {
        Search::of(self.unreadable.iter().flat_map(|(selection, indexes)| {
            let table = selection.table();
            indexes.iter().map(|index| (table.ids()[*index], Wanted::Version(table.payload_len(*index))))
        }))
    }

    /// Adds the values that the lost tables still begin with to a search. Blocks.
    pub(crate) fn scavenge(&self, storage: &Storage, search: &mut Search) {
        if self.lost.is_empty() {
            return;
        }
        // Only the lengths of the dead values before a live one lead to it, and dead versions still have those.
        let mut candidates = Vec::new();
        for table in storage.tables.all(Kind::Versions) {
            let (all, mut next) = (Selection::all(table.clone()), 0);
            while let Some(indexes) = all.next_live(&mut next, READ_BYTES) {
                let payloads = table.read_intact(&indexes).into_iter().flatten().flatten();
                let stored =
                    payloads.filter_map(|payload| Version::decode(&payload)).filter(Version::is_stored);
                candidates.extend(stored.map(|version| (version.id(), version.content().value_len() as u32)));
            }
        }
        candidates.sort_unstable();
        candidates.dedup();
        for name in self.lost.keys().filter(|name| name.kind == Kind::Values) {
            for (id, value) in storage.tables.scavenge(*name, &candidates) {
                search.offer_value(id, value);
            }
        }
    }

    /// Loads the checkpoint, which must have all its versions. The values of lost tables become the damaged records of
    /// new ones, which are repaired while the replica runs. Blocks.
    pub(crate) fn load(
        mut self,
        storage: &Storage,
        generation: &Generation,
    ) -> Result<Loaded, CheckpointError> {
        let invalid = |reason: &dyn ToString| CheckpointError::content(generation, reason.to_string());
        let membership = decode_extra(&generation.extra).map_err(|error| invalid(&error))?;
        let is_absent = |version: &&Version| {
            version.is_stored() && self.sets[Kind::Values as usize].find(version.id()).is_none()
        };
        let mut absent: Vec<_> = self.versions.iter().filter(is_absent).cloned().collect();
        absent.sort_by_key(Version::id);
        let mut search = Search::of(absent.iter().map(|stored| (stored.id(), Wanted::Value(stored.clone()))));
        self.scavenge(storage, &mut search);
        let mut absent =
            absent.iter().map(|stored| (stored.id(), stored.content().value_len() as u32)).peekable();
        let mut placeholders = Vec::new();
        while absent.peek().is_some() {
            let mut bytes = 0;
            let mut fits = |(_, len): &(_, u32)| {
                let before = bytes;
                bytes += u64::from(*len);
                before < storage.options.table_bytes()
            };
            let records: Vec<_> = std::iter::from_fn(|| absent.next_if(&mut fits)).collect();
            placeholders.push(Selection::all(storage.tables.placeholder(Kind::Values, &records)));
        }
        self.sets[Kind::Values as usize].extend(placeholders.iter().cloned());
        let core = Core::import_incremental(&self.state, self.versions, storage.source(&self.sets));
        let core = core.map_err(|error| invalid(&error))?;
        let errors: Vec<_> = self.lost.into_values().collect();
        for placeholder in &placeholders {
            // The lost table's file is deleted with this checkpoint, so what it still has must be copied first.
            if placeholder.table().ids().iter().any(|id| search.found.contains_key(id)) {
                storage.tables.rewrite(placeholder, &search.found)?;
            }
            let what = format!("it stands in for a lost table ({})", errors.join("; "));
            storage.damage.report(&placeholder.table().damaged(what));
        }
        Ok(Loaded { core, membership, tables: Arc::new(self.sets) })
    }
}
