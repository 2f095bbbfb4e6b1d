//! Resolves how a job restores its state, and passes that to Flink's CLI.
//!
//! A run can state these settings as parameters or in its `flinkConfiguration`. The CLI overwrites the configuration
//! keys with its flags or their defaults, so both forms must become flags.

use flink_api::config_keys::SAVEPOINT_KEYS;
use records::record::JobSpec;

use crate::engine::restore_mode_name;

// Each setting has a key since Flink 1.20, and an older one.
const IGNORE_KEYS: [&str; 2] =
    ["execution.state-recovery.ignore-unclaimed-state", "execution.savepoint.ignore-unclaimed-state"];
pub(super) const MODE_KEYS: [&str; 2] =
    ["execution.state-recovery.claim-mode", "execution.savepoint-restore-mode"];

/// The effective restore settings. A parameter takes precedence over a configuration key.
pub(super) struct Restore<'a> {
    pub path: Option<&'a str>,
    pub allows_non_restored_state: bool,
    /// Flink's name of the mode. Flink validates one that comes from the configuration.
    pub mode: Option<String>,
}

impl<'a> Restore<'a> {
    pub(crate) fn of(spec: &'a JobSpec) -> Self {
        let setting = |keys: [&str; 2]| {
            let value = keys.iter().find_map(|key| spec.configuration.get(*key));
            value.map(|value| value.trim()).filter(|value| !value.is_empty())
        };
        let mode = spec.restore_mode.map(restore_mode_name);
        Self {
            path: spec.savepoint_path.as_deref().or_else(|| setting(SAVEPOINT_KEYS)),
            allows_non_restored_state: spec.allow_non_restored_state
                || setting(IGNORE_KEYS).is_some_and(|value| value.eq_ignore_ascii_case("true")),
            mode: mode.or_else(|| setting(MODE_KEYS)).map(str::to_ascii_uppercase),
        }
    }

    /// The flags of `flink run`.
    pub(crate) fn flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        flags.extend(self.path.into_iter().flat_map(|path| flag("-s", "--fromSavepoint", path)));
        if self.allows_non_restored_state {
            flags.push("-n".to_owned());
        }
        // Every supported version accepts this flag; `-cm` needs Flink 1.20.
        flags.extend(self.mode.iter().flat_map(|mode| flag("-rm", "--restoreMode", mode)));
        flags
    }
}

/// A flag with its value. A separate value that starts with `-` would be parsed as another flag.
fn flag(short: &str, long: &str, value: &str) -> Vec<String> {
    if value.starts_with('-') { vec![format!("{long}={value}")] } else { vec![short.into(), value.into()] }
}
