//! Starts and controls job guards from the node's side, and kills the processes that a dead guard or node left behind.

pub(crate) mod attempt;
pub(crate) mod handover;
pub(crate) mod identity;
pub(crate) mod migration;
pub(crate) mod old_guards;
pub(crate) mod orphans;
pub(crate) mod pipes;
pub(crate) mod shipping;
pub(crate) mod work_dir;
