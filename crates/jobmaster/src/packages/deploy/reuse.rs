//! Decides which files of a new package its user need not send.
//!
//! Nodes store files by their hashes. If a hash were enough to put a file into one's own package, anyone who knew the hash of a
//! private team's file could download it.

use std::collections::BTreeSet;

use icp_store::{Digest, Manifest};
use records::keys::{ManifestKey, UnitKey, versions};
use records::ownership::{Actor, Owned as _};
use records::record::UnitState;
use records::{Scope, View};

use crate::packages::operation::Operation;
use crate::transfer::error::CreateError;

/// How many of a package's latest versions are searched for equal files.
const SEARCHED_VERSIONS: usize = 3;

/// Returns the hashes that may be taken from the nodes. For a submitter, those are the files of the package's own earlier versions.
pub(super) async fn reusable(
    operation: &Operation,
    manifest: &Manifest,
    actor: &Actor,
) -> Result<BTreeSet<Digest>, CreateError> {
    if !actor.is_restricted() {
        return Ok(manifest.files().iter().map(|file| file.blake3).collect());
    }
    let name = &operation.unit.name;
    let mut earlier =
        load(operation, Scope::default().and_versions(name)).await?.under::<UnitKey>(&versions(name))?;
    // Only a version that is READY has proven its files.
    earlier.retain(|(_, unit)| unit.state == UnitState::Ready && unit.owned_by() == actor.owner());
    earlier.sort_by_key(|(_, unit)| std::cmp::Reverse(unit.create_revision));
    earlier.truncate(SEARCHED_VERSIONS);
    let mut hashes = BTreeSet::new();
    for (_, unit) in earlier {
        let Some(digest) = unit.value.manifest else { continue };
        let key = ManifestKey { digest };
        if let Some(stored) = load(operation, Scope::default().and_key(&key)).await?.readable(&key)? {
            hashes.extend(stored.files.iter().filter_map(|file| file.hash.parse::<Digest>().ok()));
        }
    }
    Ok(hashes)
}

async fn load(operation: &Operation, scope: Scope) -> Result<View, CreateError> {
    View::load(&*operation.host.kv, scope).await.map_err(|error| CreateError::Unknown(error.to_string()))
}
