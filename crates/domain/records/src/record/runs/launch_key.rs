//! Classifies the keys of a run's configuration that set JVM options and environment variables. The names are Flink's.

use crate::record::Engine;

/// The prefix of the keys that set a variable for the process that runs main().
pub const ENV_PREFIX: &str = "containerized.master.env.";
const TASK_MANAGER_ENV_PREFIX: &str = "containerized.taskmanager.env.";

/// The keys of JVM options, in the order in which they apply. Under engine `process` one JVM has every role of Flink's.
const JVM_OPTION_KEYS: [&str; 8] = [
    "env.java.default-opts.all",
    "env.java.opts",
    "env.java.opts.all",
    "env.java.opts.client",
    "env.java.default-opts.jobmanager",
    "env.java.opts.jobmanager",
    "env.java.default-opts.taskmanager",
    "env.java.opts.taskmanager",
];
/// The number of leading [`JVM_OPTION_KEYS`] that apply to Flink's client.
const CLIENT_KEYS: usize = 4;

/// What a key means for the JVM that runs main().
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaunchKey<'a> {
    /// JVM options. Those of a higher `rank` come later on the command line, and so take precedence.
    JvmOptions { rank: usize },
    /// The environment variable of this name.
    Variable(&'a str),
    /// A setting for a JVM that the engine does not start.
    NoEffect,
}

impl<'a> LaunchKey<'a> {
    /// Returns `None` for a key that has nothing to do with starting a JVM.
    pub(crate) fn of(key: &'a str, engine: Engine) -> Option<Self> {
        if let Some(name) = key.strip_prefix(ENV_PREFIX) {
            return Some(Self::Variable(name));
        }
        if let Some(name) = key.strip_prefix(TASK_MANAGER_ENV_PREFIX) {
            return Some(if engine.is_process() { Self::Variable(name) } else { Self::NoEffect });
        }
        if !key.starts_with("env.java.") {
            return None;
        }
        let rank = JVM_OPTION_KEYS.iter().position(|known| *known == key);
        let rank = rank.filter(|rank| engine.is_process() || *rank < CLIENT_KEYS);
        Some(rank.map_or(Self::NoEffect, |rank| Self::JvmOptions { rank }))
    }
}
