//! Names the packages that `metactl run submit -C FILE` creates: `cp-FILE`, with a version that hashes the file.
//!
//! Users share these names, so they have no owner. A submitter cannot put other content under such a version.

use crate::names::UnitId;
use crate::record::Manifest;
use crate::refusal::Rejection;

const NAME_PREFIX: &str = "cp-";
const VERSION_DIGITS: usize = 32;

/// Returns the version for a file's path in the package and its BLAKE3 in hex.
pub fn content_version(path: &str, hash: &str) -> String {
    let mut digest = blake3::Hasher::new();
    digest.update(path.as_bytes()).update(&[0]).update(hash.as_bytes());
    digest.finalize().to_hex()[..VERSION_DIGITS].to_owned()
}

/// True for the package of a class path file.
pub fn is_content_named(unit: &UnitId) -> bool {
    unit.name.starts_with(NAME_PREFIX)
        && unit.version.len() == VERSION_DIGITS
        && unit.version.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Fails unless the manifest is the one file that the version hashes.
pub(super) fn check_content(unit: &UnitId, manifest: Option<&Manifest>) -> Result<(), Rejection> {
    match manifest.map(|manifest| manifest.files.as_slice()) {
        Some([file]) if content_version(&file.path, &file.hash) == unit.version => Ok(()),
        _ => Err(Rejection::bad_request(format!(
            "{unit} is reserved for the file that its version hashes: choose a name that does not start with {NAME_PREFIX}"
        ))),
    }
}
