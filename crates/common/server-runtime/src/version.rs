//! Holds the version that this process reports to others.
//!
//! The binary sets it at startup, so that a new commit does not recompile the libraries.

use std::sync::OnceLock;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the version with its commit, such as `0.2.0+1a2b3c4d`. Only the first call has an effect.
pub fn set(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// Returns the version, without a commit unless the binary has set one.
pub fn get() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
