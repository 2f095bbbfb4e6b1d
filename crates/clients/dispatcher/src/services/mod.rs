//! Implements the operations that handlers, admission and reconcilers share.

pub(crate) mod cancel;
mod confirm_copies;
pub(crate) mod created;
pub(crate) mod deployments;
pub(crate) mod download;
pub(crate) mod fan_out;
pub(crate) mod history;
pub(crate) mod holders;
pub(crate) mod jar_packages;
pub(crate) mod logins;
pub(crate) mod mask;
pub(crate) mod outage;
pub(crate) mod output;
pub(crate) mod pruning;
pub(crate) mod schedules;
pub(crate) mod scripts;
pub(crate) mod sharing;
pub(crate) mod teams;
pub(crate) mod wait;
pub(crate) mod warning;
pub(crate) mod work_files;
