//! Describes values that are on disk, and lets the caller decide when to read them.
//!
//! A *stored* version holds only its value's length and digest. Nothing that applies an entry or finds keys reads a
//! value. Instead it returns one of these types, whose `load` method blocks on the caller's [`ValueSource`]:
//!
//! | type | values that |
//! |---|---|
//! | [`Needs`] | decide what a command does, and so must be loaded before it is applied |
//! | [`Lookup`] | a range returns |
//! | [`DeferredReply`] | the response to a write returns |
//! | [`Unloaded`] | watch events carry |
//!
//! Each keeps the source of the state that it came from, so its values stay readable after a compaction.

mod events;
mod lookup;
mod needs;
mod reply;

use std::sync::Arc;

use thiserror::Error;

pub use self::events::Unloaded;
pub use self::lookup::Lookup;
pub use self::needs::{Loaded, Needs};
pub use self::reply::DeferredReply;
use crate::version::Version;

/// Maximum size of the stored values in a result that must be in memory at once.
pub const MAX_LOAD_BYTES: u64 = 1 << 30;

/// Supplies the values of stored versions. Both methods return the version with its value.
pub trait ValueSource: Send + Sync {
    /// Returns the version if that needs no I/O.
    fn cached(&self, stored: &Version) -> Option<Version>;

    /// Reads the version, and may block.
    fn load(&self, stored: &Version, access: Access) -> Result<Version, LoadError>;
}

/// Lets the caller keep values out of a state that is being built. It returns the version, or [`Version::to_stored`] of it.
/// [`Core::mark_saved`](crate::Core::mark_saved) then gives the state the source of those values.
pub type Store<'a> = dyn FnMut(Version) -> Version + 'a;

/// How a value is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Alone or with a few others, so it is worth caching.
    Random,
    /// As one of many, which would displace everything else in a cache.
    Scan,
}

/// The reason why stored values could not be loaded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LoadError {
    /// The source failed, for this reason.
    #[error("failed to read a value: {0}")]
    Unreadable(String),
    /// The values, of this many bytes, exceed [`MAX_LOAD_BYTES`].
    #[error("the result needs {0} bytes of values in memory at once, and the limit is {MAX_LOAD_BYTES}")]
    TooLarge(u64),
    /// The value was compacted after the read began, and its file has been deleted.
    #[error(
        "the read was canceled, because values that it still needed were compacted and removed from disk"
    )]
    Removed,
}

/// The source of a state's stored values; `None` if it has none.
pub(crate) type Source = Option<Arc<dyn ValueSource>>;

/// Returns `version` with its value, if that needs no I/O.
fn in_memory(source: &Source, version: &Version) -> Option<Version> {
    if version.is_stored() { source.as_ref()?.cached(version) } else { Some(version.clone()) }
}

/// Returns `version` with its value, and may block.
pub(crate) fn load(source: &Source, version: &Version, access: Access) -> Result<Version, LoadError> {
    if !version.is_stored() {
        return Ok(version.clone());
    }
    let source =
        source.as_ref().ok_or_else(|| LoadError::Unreadable("the state has no value source".into()))?;
    source.cached(version).map_or_else(|| source.load(version, access), Ok)
}

/// Checks the size of values that are loaded together, and chooses how to read them.
fn access_for(bytes: u64) -> Result<Access, LoadError> {
    match bytes {
        _ if bytes > MAX_LOAD_BYTES => Err(LoadError::TooLarge(bytes)),
        _ if bytes > 4 << 20 => Ok(Access::Scan),
        _ => Ok(Access::Random),
    }
}

/// Unwraps a load for a method whose signature has no such error. A value must never appear to be empty or missing.
pub(crate) fn or_panic<T>(loaded: Result<T, LoadError>) -> T {
    loaded.unwrap_or_else(|error| panic!("{error}"))
}
