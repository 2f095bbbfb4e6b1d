//! Defines `/run-quota/<user>`: the caps on one user's runs.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::record::{Cpus, Memory, Resources};
use crate::stored::Extensible;

/// The caps on one user's runs. An absent one does not apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
pub struct Caps {
    /// The memory of the user's running jobs together. With it, each run of engine `process` must state its memory.
    pub memory: Option<Memory>,
    /// The CPUs of the user's running jobs together. A job that states none counts one for each slot.
    pub cpus: Option<Cpus>,
    /// The number of the user's runs that have not started. Further submissions get 429.
    pub waiting: Option<u64>,
}

impl Caps {
    /// Returns what a job with this demand counts against its user's caps.
    pub fn charge(demand: Resources) -> Resources {
        let cpu_millis = if demand.cpu_millis == 0 { demand.slots * 1000 } else { demand.cpu_millis };
        Resources::new(0, demand.memory_bytes, cpu_millis)
    }

    /// Returns the most that the user's running jobs may be charged.
    pub(crate) fn running(self) -> Resources {
        Resources::new(
            0,
            self.memory.map_or(u64::MAX, Memory::bytes),
            self.cpus.map_or(u64::MAX, Cpus::millis),
        )
    }

    /// True if a cap applies to a job with this charge.
    pub(crate) fn apply_to(self, charge: Resources) -> bool {
        (self.memory.is_some() && charge.memory_bytes > 0) || (self.cpus.is_some() && charge.cpu_millis > 0)
    }

    /// Names the caps on running jobs, such as `8GiB of memory and 4 CPUs`.
    pub(crate) fn describe(self) -> String {
        let (memory, cpus) =
            (self.memory.map(|it| format!("{it} of memory")), self.cpus.map(|it| format!("{it} CPUs")));
        memory.into_iter().chain(cpus).collect::<Vec<_>>().join(" and ")
    }
}

/// The record of a user's caps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// What an admin has set.
    pub caps: Extensible<Caps>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Quota {}
