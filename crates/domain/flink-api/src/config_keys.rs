//! Names the keys of Flink's configuration that both dispatchers and nodes read.

/// The keys of `flinkConfiguration` that name a savepoint: since Flink 1.20, and before it.
pub const SAVEPOINT_KEYS: [&str; 2] = ["execution.state-recovery.path", "execution.savepoint.path"];
