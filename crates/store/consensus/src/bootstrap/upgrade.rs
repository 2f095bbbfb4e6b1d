//! Converts a data directory of a lower feature level when it is opened.
//!
//! | old form | up to level | conversion |
//! |---|---|---|
//! | no `watermark` file | 6 | the log writes one, and then [`mark`] makes it required |
//! | a table that was renamed for one damaged record | 6 | [`open_tables`] renames it back |
//! | a *full* checkpoint: a generation with all keys and values | 5 | [`load`] writes the same state with tables |
//!
//! No step changes the log or the replicated state, so each replica converts alone, at its own log position. The level in
//! the state rises later, through the log: see `maintenance::cluster`.
//!
//! The mark precedes the first converted checkpoint, which an old binary would delete as damaged. A full checkpoint stays
//! until it is pruned like any other, so the next start repeats an interrupted conversion.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kv_types::limits::MIN_FEATURE_LEVEL;
use raft_storage::generation::until_error;
use raft_storage::table::{TableError, TableName, Tables};
use raft_storage::{Disk, Generation, Identity, IdentityError};
use state_machine::Core;

use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::increment::write_at_once;
use crate::checkpoint::storage::{Loaded, Storage, TableSets, check_description};
use crate::types::StoredMembership;

/// The feature level from which every data directory has a watermark.
const WATERMARK_LEVEL: u32 = 7;
/// The suffix that a table's file got for a damaged record.
const DAMAGED_SUFFIX: &str = ".damaged";

/// True if a missing watermark in the data directory `dir` is damage. Blocks.
pub(super) fn has_watermark(disk: &dyn Disk, dir: &Path) -> bool {
    Identity::marked_level(disk, dir) >= WATERMARK_LEVEL
}

/// Raises the directory's level, so that old binaries refuse to open it. The watermark must be durable. Blocks.
pub(super) fn mark(disk: &dyn Disk, dir: &Path, identity: &Identity) -> Result<(), IdentityError> {
    identity.mark_level(disk, dir, MIN_FEATURE_LEVEL)
}

/// Opens the directory of tables. Blocks.
pub(super) fn open_tables(disk: Arc<dyn Disk>, dir: &Path) -> Result<Tables, TableError> {
    reinstate_tables(&*disk, dir).map_err(|source| TableError::Io { path: dir.to_owned(), source })?;
    // This syncs the directory, which makes the renames durable.
    Tables::open_dir(disk, dir)
}

/// Renames back the tables that were set aside as damaged, so that their intact records can be used. Deletes such a file
/// if its table exists.
fn reinstate_tables(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let files = match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };

    for file in &files {
        let Some(table) = file.strip_suffix(DAMAGED_SUFFIX).and_then(TableName::parse) else { continue };
        let name = table.to_string();
        if files.contains(&name) {
            disk.remove_file(&dir.join(file))?;
        } else {
            disk.rename(&dir.join(file), &dir.join(name))?;
        }
    }
    Ok(())
}

/// Loads a checkpoint, and returns it with its generation. For a full checkpoint, that is a new one at the same position.
/// Blocks.
pub(super) fn load(
    storage: &Storage,
    generation: &Generation,
) -> Result<(Generation, Loaded), CheckpointError> {
    match storage.load(generation) {
        Err(CheckpointError::Unconverted) => {}
        loaded => return Ok((generation.clone(), loaded?)),
    }
    tracing::info!(
        name = generation.name,
        bytes = generation.bytes,
        "converting a checkpoint to the current format"
    );
    let (core, membership) = read_full(storage, generation)?;
    remove_leftovers(storage);
    convert(storage, core, &membership).map_err(|error| {
        remove_leftovers(storage);
        CheckpointError::Conversion(Box::new(error))
    })
}

/// Decodes and verifies a full checkpoint. Blocks.
pub(super) fn read_full(
    storage: &Storage,
    generation: &Generation,
) -> Result<(Core, StoredMembership), CheckpointError> {
    let mut broken = None;
    let core = Core::import(until_error(storage.generations.open(generation)?, &mut broken));
    if let Some(error) = broken {
        return Err(error.into());
    }
    let core = core.map_err(|error| CheckpointError::content(generation, error.to_string()))?;
    let membership = check_description(generation, &core)?;
    Ok((core, membership))
}

fn convert(
    storage: &Storage,
    mut core: Core,
    membership: &StoredMembership,
) -> Result<(Generation, Loaded), CheckpointError> {
    let converted = write_at_once(storage, &mut core, membership, TableSets::default())?;
    // Loading it again verifies it, and leaves the large values on disk.
    drop(core);
    let loaded = storage.load(&converted)?;
    Ok((converted, loaded))
}

/// Deletes the tables of failed conversions, so that repeated starts do not fill the disk.
fn remove_leftovers(storage: &Storage) {
    // A generation that cannot be listed may be intact, and then its tables must stay.
    let Ok(listed) = storage.generations.list() else { return };
    let Ok(generations) = listed.into_iter().collect::<Result<Vec<_>, _>>() else { return };
    if let Err(error) = storage.remove_unused_tables(&generations) {
        tracing::warn!(%error, "failed to remove unused checkpoint files");
    }
}

#[cfg(test)]
mod tests;
