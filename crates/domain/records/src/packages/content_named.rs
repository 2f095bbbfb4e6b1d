//! Names the packages that `metactl` creates of a run's local files: `cp-FILE`, with a version that hashes the content.
//!
//! In a secured cluster, the name ends with a hash of the job's owner, and no other submitter can create it. Names without that
//! hash are shared. A submitter cannot put other content under such a version.

use std::collections::BTreeSet;

use crate::keys::PackageKey;
use crate::names::PackageId;
use crate::ownership::Actor;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Manifest, ManifestFile, Package, PackageOrigin, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

const NAME_PREFIX: &str = "cp-";
const VERSION_DIGITS: usize = 32;
const OWNER_MARK: &str = ".of-";
const OWNER_DIGITS: usize = 16;

/// Returns the version for a file's path in the package and its BLAKE3 in hex.
pub fn content_version(path: &str, hash: &str) -> String {
    let mut digest = blake3::Hasher::new();
    digest.update(path.as_bytes()).update(&[0]).update(hash.as_bytes());
    digest.finalize().to_hex()[..VERSION_DIGITS].to_owned()
}

/// Returns the version for any content. For one file that is not executable, that is its [`content_version`].
pub fn tree_version(files: &[ManifestFile], empty_directories: &[String]) -> String {
    if let ([file @ ManifestFile { executable: false, .. }], []) = (files, empty_directories) {
        return content_version(&file.path, &file.hash);
    }
    let files = files.iter().map(|file| format!("{}\0{}{}\0", file.path, file.hash, file.executable));
    let entries =
        BTreeSet::from_iter(files.chain(empty_directories.iter().map(|path| format!("{path}\0\0"))));
    content_version("", &String::from_iter(entries))
}

/// True for the package of a run's local file or directory.
pub fn is_content_named(package: &PackageId) -> bool {
    package.name.starts_with(NAME_PREFIX)
        && package.version.len() == VERSION_DIGITS
        && package.version.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// True if two requests name the same packages in the same order. A local file counts by its version, which hashes its
/// paths and bytes. The name of its package depends on its owner and on the release of `metactl`.
pub(crate) fn are_same_packages(first: &[String], second: &[String]) -> bool {
    let content = |text: &String| text.parse().ok().filter(is_content_named).map(|package| package.version);
    let is_same = |(one, other)| one == other || content(one).is_some_and(|it| Some(it) == content(other));
    first.len() == second.len() && first.iter().zip(second).all(is_same)
}

/// Marks a local file that a further submission has sent as reused, and restarts its grace period by advancing its creation
/// time. A time within `min_age_ms` stays, because each write makes the concurrent admissions plan again.
/// Scope: the package's key.
pub fn renew_file(
    view: &View,
    package: &PackageId,
    now_ms: u64,
    min_age_ms: u64,
) -> Result<Plan<()>, Rejection> {
    let key = PackageKey::new(package);
    let found = view.get(&key)?.filter(|found| {
        found.state == PackageState::Ready
            && found.origin == PackageOrigin::Private
            && (!found.is_reused || now_ms.abs_diff(found.created_at_ms) > min_age_ms)
    });
    let Some(found) = found else { return Ok(Plan::already(())) };
    let mut record = Package { created_at_ms: now_ms, ..found.value.clone() };
    record.is_reused = true;
    Ok(TxnBuilder::new().if_unchanged(&key, &found).put(&key, &record).returning(()))
}

/// Returns the names that an owner may use in place of a shared name. There are several, because a package keeps its name
/// when it is handed to a team.
pub fn owned_names(shared: &str, owner: &str) -> Vec<String> {
    (0..10).map(|number| format!("{shared}{OWNER_MARK}{}{number}", owner_hash(owner))).collect()
}

/// True if the package has the name of this directory, or one that `metactl` gives to a local directory with that name.
pub fn is_named_after(package: &str, directory: &str) -> bool {
    let (package, directory) = (package.to_ascii_lowercase(), directory.to_ascii_lowercase());
    let shared = package.rsplit_once(OWNER_MARK).map_or(package.as_str(), |(shared, _)| shared);
    // The name of a team may precede that of the directory.
    package == directory || (shared.starts_with(NAME_PREFIX) && shared.ends_with(&format!("-{directory}")))
}

/// True if the package has one of the [`owned_names`] of this owner.
pub fn is_named_for(package: &PackageId, owner: &str) -> bool {
    hash_in(package) == Some(owner_hash(owner))
}

fn owner_hash(owner: &str) -> String {
    blake3::hash(owner.as_bytes()).to_hex()[..OWNER_DIGITS].to_owned()
}

/// Ignores the letter case, because a name also reserves its other spellings.
fn hash_in(package: &PackageId) -> Option<String> {
    let name = package.name.to_ascii_lowercase();
    let (_, digits) = name.strip_prefix(NAME_PREFIX)?.rsplit_once(OWNER_MARK)?;
    let is_hash = digits.len() == OWNER_DIGITS + 1 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| digits[..OWNER_DIGITS].to_owned())
}

/// Fails if the name is that of another owner's file.
pub(super) fn check_owner(package: &PackageId, actor: &Actor) -> Result<(), Rejection> {
    if actor.is_restricted()
        && hash_in(package).is_some()
        && !actor.owner().is_some_and(|owner| is_named_for(package, owner))
    {
        return Err(Rejection::wrong_state(format!(
            "the name {} is reserved for a file of another user or team",
            package.name
        )));
    }
    Ok(())
}

/// Fails unless the manifest has the content that the version hashes.
pub(super) fn check_content(package: &PackageId, manifest: Option<&Manifest>) -> Result<(), Rejection> {
    match manifest.map(|manifest| manifest.files.as_slice()) {
        Some([file]) if content_version(&file.path, &file.hash) == package.version => Ok(()),
        Some(files)
            if manifest.is_some_and(|all| tree_version(files, &all.directories) == package.version) =>
        {
            Ok(())
        }
        _ => Err(Rejection::bad_request(format!(
            "{package} is reserved for the file that its version hashes: choose a name that does not start with {NAME_PREFIX}"
        ))),
    }
}
