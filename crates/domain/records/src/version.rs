//! Decides which releases may run in one cluster with this one.
//!
//! An older process would silently ignore records and settings, such as teams or secrets. It cannot be made to stop, so the
//! newer side refuses: `metactl cluster upgrade` does not begin, and no new dispatcher or node registers. An older process that
//! joins later is reported as an odd host, and no job is placed on it.

use semver::Version;

/// The previous release. Raise it when the code that serves that release is deleted.
pub const OLDEST_SUPPORTED: Version = Version::new(0, 7, 0);

/// True if `version`, as `VERSION` or `VERSION+COMMIT`, is before [`OLDEST_SUPPORTED`]. Every release reports its version in
/// that form, so any other text counts as supported.
pub fn is_too_old(version: &str) -> bool {
    Version::parse(version).is_ok_and(|it| Version::new(it.major, it.minor, it.patch) < OLDEST_SUPPORTED)
}

/// Returns the problem and its remedies if `version` [is too old](is_too_old). `kind` is a word such as `host` or `replica`.
pub fn too_old(kind: &str, name: &str, version: &str) -> Option<String> {
    is_too_old(version).then(|| {
        format!(
            "{kind} {name} has version {version}, which cannot run beside this release: first upgrade the cluster to \
             {OLDEST_SUPPORTED} with that release's metactl, or stop all processes for the upgrade; see \
             docs/operate/upgrades.md#older-clusters"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_before_the_oldest_supported_one_is_too_old() {
        for version in ["0.1.0", "0.2.0+58bc8d12", "0.6.0+0df8c452", "0.6.12"] {
            assert!(is_too_old(version), "{version}");
        }
        // 3.7.3 is the version of a member that runs etcd.
        for version in ["0.7.0", "0.7.0+16538ec6", "0.10.0", "3.7.3", "", "test", env!("CARGO_PKG_VERSION")] {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
