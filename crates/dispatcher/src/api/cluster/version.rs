//! Defines the version and commit that are reported in place of Flink's.

/// Version in the answers that name Flink's: ours, since no Flink runs here.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Commit in the answers that name Flink's.
pub const COMMIT: &str = "metastore";
