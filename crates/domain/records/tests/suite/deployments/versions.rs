//! The program versions that misbehave in the model. A version is the program's only argument. Any other version, such as
//! `v1`, runs normally.

/// Fails on submission, because it cannot restore its state.
pub(crate) const CANNOT_RESTORE: &str = "broken";
/// Starts, and then Flink keeps restarting it.
pub(crate) const KEEPS_RESTARTING: &str = "crash";
/// Takes ten minutes to restore its state.
pub(crate) const RESTORES_SLOWLY: &str = "slow";
/// Asks for 1 TiB of memory.
pub(crate) const FITS_NO_NODE: &str = "huge";
/// Sets its own, outdated savepoint path.
pub(crate) const SETS_OLD_SAVEPOINT: &str = "names-savepoint";
/// Fails in main() with the message `boom`, during an early start or a check.
pub(crate) const MAIN_THROWS: &str = "throws";
/// Never submits its job during an early start or a check.
pub(crate) const MAIN_HANGS: &str = "hangs";
/// Reports to a check that it needs nine slots.
pub(crate) const NEEDS_NINE_SLOTS: &str = "wide";
/// Reports that it needs a savepoint, because it cannot read the current job's checkpoints.
pub(crate) const NEEDS_SAVEPOINT: &str = "elsewhere";
