//! Decides whether a release that may not run beside this one has started a job guard.
//!
//! A guard outlives upgrades of its node, so neither the node's version nor a record shows its release. The environment of its
//! process does. `metactl cluster upgrade` names the jobs of such guards, and a node kills them instead of reattaching.
//! The rule follows [`crate::version::OLDEST_SUPPORTED`].

use crate::version::is_too_old;

/// Since 0.8.0, a guard has its version in this variable.
const RELEASE: &str = "JOB_GUARD_RELEASE";
/// Release 0.7.0 was the first to give every guard this variable, with [`ALLOCATOR_SETTINGS`].
const ALLOCATOR: &str = "_RJEM_MALLOC_CONF";
const ALLOCATOR_SETTINGS: &str = "narenas:1,tcache:false";

/// The variables that [`is_guard_too_old`] reads. A guard's other variables may hold secrets.
pub const GUARD_RELEASE_VARIABLES: [&str; 2] = [RELEASE, ALLOCATOR];

/// True if the guard with this environment is of an unsupported release. Each entry is `NAME=VALUE`.
pub fn is_guard_too_old(environment: &[&str]) -> bool {
    let value = |name: &str| environment.iter().find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    match value(RELEASE) {
        Some(version) => is_too_old(version),
        None if value(ALLOCATOR) == Some(ALLOCATOR_SETTINGS) => is_too_old("0.7.0"),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_of_a_guard_shows_whether_it_is_too_old() {
        for (entry, expected) in [
            (concat!("JOB_GUARD_RELEASE=", env!("CARGO_PKG_VERSION")), false),
            ("JOB_GUARD_RELEASE=0.1.0", true),
            ("_RJEM_MALLOC_CONF=narenas:1,tcache:false", false),
            // An older guard inherits the settings of its node's allocator.
            ("_RJEM_MALLOC_CONF=narenas:4", true),
            ("JOB_GUARD_SECRET_JOB_GUARD_RELEASE=9.0.0", true),
        ] {
            assert_eq!(is_guard_too_old(&["PATH=/bin", entry]), expected, "{entry}");
        }
    }
}
