//! Defines the version and commit that are reported in place of Flink's.

/// Metastore's version, which responses report in place of Flink's.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The text that responses report in place of Flink's commit id.
pub(crate) const COMMIT: &str = "metastore";
