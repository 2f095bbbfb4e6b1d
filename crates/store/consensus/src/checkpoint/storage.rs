//! Loads checkpoints, and defines how one refers to its tables.
//!
//! A checkpoint's generation has no keys. After the state's other records, it has one record for each table that holds
//! keys or values:
//!
//! ```text
//! 20 kind:u8 number:u64be      which of the table's records are live; kind 0 is values, and 1 is versions
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raft_storage::generation::Record;
use raft_storage::table::{Kind, Selection, TableError, TableName, TableSet, TableWriter, Tables};
use raft_storage::{Generation, GenerationError, Generations, Position};
use state_machine::{Core, ValueSource, Version};

use super::damage::Damage;
use super::error::CheckpointError;
use super::extra::decode_extra;
use super::readers::Readers;
use super::values::{Cache, StoredValues};
use crate::config::CheckpointOptions;
use crate::types::StoredMembership;

const TABLE_SECTION: u8 = 0x20;
/// Bytes of a table that are read at a time.
pub(crate) const READ_BYTES: u64 = 1 << 20;

/// The tables of one checkpoint, indexed by kind.
pub(crate) type TableSets = [TableSet; 2];

/// Iterates over the tables of both kinds.
pub(crate) fn selections(sets: &TableSets) -> impl Iterator<Item = &Selection> {
    sets.iter().flat_map(TableSet::selections)
}

/// The space that a replica's keys and values take outside its state, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableUsage {
    /// Records of the newest checkpoint.
    pub live: u64,
    /// Records on disk that it does not need, and that later checkpoints will free.
    pub dead: u64,
    /// Memory that the value cache uses.
    pub cached: u64,
}

/// A checkpoint that was loaded.
pub(crate) struct Loaded {
    pub(crate) core: Core,
    pub(crate) membership: StoredMembership,
    pub(crate) tables: Arc<TableSets>,
}

/// A replica's checkpoint files. Clones share everything. Methods that touch the disk block.
#[derive(Clone)]
pub(crate) struct Storage {
    pub(crate) generations: Arc<dyn Generations>,
    pub(crate) tables: Arc<Tables>,
    pub(crate) options: CheckpointOptions,
    pub(crate) cache: Arc<Cache>,
    pub(crate) damage: Arc<Damage>,
    pub(crate) readers: Arc<Readers>,
    /// The results of [`Storage::tables_of`], by the generation's number and checksum.
    known: Arc<Mutex<BTreeMap<(u64, u32), TableNames>>>,
}

/// The tables that a generation refers to; `None` for a full checkpoint, which `bootstrap::upgrade` left as a fallback.
type TableNames = Option<Vec<TableName>>;

impl Storage {
    pub(crate) fn new(generations: Arc<dyn Generations>, tables: Tables, options: CheckpointOptions) -> Self {
        let cache = Arc::new(Cache::new(options.cache_bytes));
        Self {
            generations,
            tables: Arc::new(tables),
            options,
            cache,
            damage: Arc::default(),
            readers: Arc::default(),
            known: Arc::default(),
        }
    }

    #[cfg(test)]
    pub(crate) fn on(disk: Arc<dyn raft_storage::Disk>) -> Self {
        let generations =
            raft_storage::DiskGenerations::open_dir(disk.clone(), "/checkpoints".as_ref()).unwrap();
        let tables = Tables::open_dir(disk, "/tables".as_ref()).unwrap();
        Self::new(Arc::new(generations), tables, CheckpointOptions::default())
    }

    pub(crate) fn writer(&self, kind: Kind) -> TableWriter {
        TableWriter::new(self.tables.clone(), kind, self.options.table_bytes())
    }

    /// Returns the source of the values in `sets`. It keeps their files on disk until it is dropped or released.
    pub(crate) fn source(&self, sets: &TableSets) -> Option<Arc<dyn ValueSource>> {
        let set = sets[Kind::Values as usize].clone();
        let is_needed = !set.selections().is_empty();
        is_needed.then(|| {
            let set = self.readers.pin(set);
            Arc::new(StoredValues { set, cache: self.cache.clone(), damage: self.damage.clone() }) as _
        })
    }

    /// Writes the generation of a checkpoint. Its tables must be durable.
    pub(crate) fn write_root(
        &self,
        position: Position,
        extra: &[u8],
        state: impl Iterator<Item = Record>,
        sets: &TableSets,
    ) -> Result<Generation, GenerationError> {
        let tables =
            selections(sets).map(|selection| (table_key(selection.table().name()), selection.encode()));
        let generation = self.generations.build(position, extra, &mut state.chain(tables).map(Ok))?;
        self.remember(&generation, sets);
        Ok(generation)
    }

    /// Records a generation's tables, so that it need not be opened to learn them.
    fn remember(&self, generation: &Generation, sets: &TableSets) {
        let names = Some(selections(sets).map(|selection| selection.table().name()).collect());
        self.known.lock().insert((generation.number, generation.checksum), names);
    }

    /// Returns the tables that a generation refers to, or `None` if it is a full checkpoint.
    pub(crate) fn tables_of(&self, generation: &Generation) -> Result<TableNames, GenerationError> {
        let key = (generation.number, generation.checksum);
        if let Some(known) = self.known.lock().get(&key) {
            return Ok(known.clone());
        }
        let mut records = self.generations.open(generation)?;
        let names = match records.next().transpose()? {
            Some(first) if Core::is_incremental(&first) => {
                let records: Vec<_> = records.collect::<Result<_, _>>()?;
                Some(records.iter().filter_map(|(key, _)| parse_table_key(key)).collect())
            }
            _ => None,
        };
        self.known.lock().insert(key, names.clone());
        Ok(names)
    }

    /// Deletes the tables that neither `generations` nor a reader needs. Returns true if only a reader needs one.
    pub(crate) fn remove_unused_tables(&self, generations: &[Generation]) -> Result<bool, CheckpointError> {
        let mut keep = BTreeSet::new();
        for generation in generations {
            match self.tables_of(generation) {
                Ok(names) => keep.extend(names.into_iter().flatten()),
                Err(GenerationError::Damaged { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.known.lock().retain(|(number, _), _| generations.iter().any(|kept| kept.number == *number));
        Ok(self.tables.remove_unused(&keep)?)
    }

    /// Separates the records of a checkpoint's generation into those of the state, and its tables.
    pub(crate) fn open_root(&self, records: Vec<Record>) -> Result<(Vec<Record>, TableSets), TableError> {
        let (mut state, mut sets) = (Vec::new(), TableSets::default());
        for (key, value) in records {
            match parse_table_key(&key) {
                Some(name) => {
                    sets[name.kind as usize].extend([Selection::open_tolerantly(&self.tables, name, &value)?])
                }
                None => state.push((key, value)),
            }
        }
        Ok((state, sets))
    }

    /// Decodes and verifies a checkpoint, except for its stored values.
    pub(crate) fn load(&self, generation: &Generation) -> Result<Loaded, CheckpointError> {
        let mut records = self.generations.open(generation)?.peekable();
        if records.peek().is_some_and(|first| first.as_ref().is_ok_and(|first| !Core::is_incremental(first)))
        {
            return Err(CheckpointError::Unconverted);
        }
        let loaded = self.load_state(generation, records.collect::<Result<_, _>>()?);
        if let Err(CheckpointError::Table(TableError::Damaged { name, .. })) = &loaded {
            self.tables.distrust(*name);
        }
        let (core, sets) = loaded?;
        let membership = check_description(generation, &core)?;
        self.remember(generation, &sets);
        Ok(Loaded { core, membership, tables: Arc::new(sets) })
    }

    fn load_state(
        &self,
        generation: &Generation,
        records: Vec<Record>,
    ) -> Result<(Core, TableSets), CheckpointError> {
        let (state, sets) = self.open_root(records)?;
        let live = |kind: Kind| sets[kind as usize].selections().iter().flat_map(Selection::live).count();
        let mut versions = Vec::with_capacity(live(Kind::Versions));
        for selection in sets[Kind::Versions as usize].selections() {
            let (table, mut next) = (selection.table(), 0);
            while let Some(indexes) = selection.next_live(&mut next, READ_BYTES) {
                for payload in table.read(&indexes)? {
                    versions.push(Version::decode(&payload).ok_or_else(|| table.damaged("invalid version"))?);
                }
            }
        }
        let core = if versions.iter().filter(|version| version.is_stored()).count() == live(Kind::Values) {
            Core::import_incremental(&state, versions, self.source(&sets)).map_err(|error| error.to_string())
        } else {
            Err("its values do not match its keys".to_owned())
        };
        match core {
            Ok(core) => Ok((core, sets)),
            Err(reason) => {
                // The checksums match, so any of the tables may be wrong.
                selections(&sets).for_each(|selection| self.tables.distrust(selection.table().name()));
                Err(CheckpointError::content(generation, reason))
            }
        }
    }
}

/// Verifies that `core` is the state at the generation's position, and returns the generation's membership.
pub(crate) fn check_description(
    generation: &Generation,
    core: &Core,
) -> Result<StoredMembership, CheckpointError> {
    let at = core.applied().map(|at| Position { term: at.term, index: at.index });
    if at != Some(generation.position) {
        return Err(CheckpointError::content(generation, format!("it contains the state at {at:?}")));
    }
    decode_extra(&generation.extra).map_err(|error| CheckpointError::content(generation, error.to_string()))
}

fn table_key(name: TableName) -> Vec<u8> {
    [&[TABLE_SECTION, name.kind as u8][..], &name.number.to_be_bytes()].concat()
}

pub(super) fn parse_table_key(key: &[u8]) -> Option<TableName> {
    let [TABLE_SECTION, kind, number @ ..] = key else { return None };
    Some(TableName {
        kind: *Kind::ALL.get(usize::from(*kind))?,
        number: u64::from_be_bytes(number.try_into().ok()?),
    })
}
