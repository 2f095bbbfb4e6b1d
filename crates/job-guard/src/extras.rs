//! Passes to a job guard, in its environment, what `spec.json` does not hold: the CPU limit, and the values of
//! secrets, which must not be written to disk.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;

const CPU_MILLIS: &str = "JOB_GUARD_CPU_MILLIS";
/// The prefix keeps a name such as `LD_PRELOAD` from taking effect in the guard, which is outside the sandbox.
const SECRET_PREFIX: &str = "JOB_GUARD_SECRET_";
/// Each such variable has a key, a line break and a value.
const HIDDEN_PREFIX: &str = "JOB_GUARD_HIDDEN_";

/// The values of an attempt's secrets, by their names.
pub type Secrets = BTreeMap<String, Vec<u8>>;

/// An attempt's settings beyond its spec. It has no `Debug`, because of the secrets.
#[derive(Default)]
pub struct Extras {
    pub cpu_millis: Option<u64>,
    pub secret_variables: BTreeMap<String, String>,
    /// The keys and values of the settings to hide in the output.
    pub hidden: Vec<(String, String)>,
}

impl Extras {
    /// Returns the variables to start the guard with.
    pub fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let secrets = self
            .secret_variables
            .iter()
            .map(|(name, value)| (format!("{SECRET_PREFIX}{name}"), value.clone()));
        let hidden =
            self.hidden.iter().filter(|(key, value)| !key.contains(['\0', '\n']) && !value.contains('\0'));
        let hidden = hidden
            .enumerate()
            .map(|(at, (key, value))| (format!("{HIDDEN_PREFIX}{at}"), format!("{key}\n{value}")));
        secrets.chain(hidden).chain(self.cpu_millis.map(|millis| (CPU_MILLIS.to_owned(), millis.to_string())))
    }
}

/// Returns the CPU limit that this guard was started with.
pub(super) fn cpu_millis() -> Option<u64> {
    std::env::var(CPU_MILLIS).ok()?.parse().ok()
}

/// Returns the keys and values to hide in the program's output.
pub(super) fn hidden() -> Vec<(String, String)> {
    let variables = (0..).map_while(|at| std::env::var(format!("{HIDDEN_PREFIX}{at}")).ok());
    let settings =
        variables.filter_map(|text| text.split_once('\n').map(|(key, value)| (key.into(), value.into())));
    settings.collect()
}

/// Replaces this guard's own variables with the program's secrets.
pub(super) fn pass_on(command: &mut Command) {
    command.env_remove(CPU_MILLIS).env_remove(super::control::CONTROL_ENV);
    for (name, value) in std::env::vars_os() {
        if let Some(plain) = name.to_str().and_then(|name| name.strip_prefix(SECRET_PREFIX)) {
            command.env_remove(&name).env(OsString::from(plain), value);
        } else if name.as_encoded_bytes().starts_with(HIDDEN_PREFIX.as_bytes()) {
            command.env_remove(&name);
        }
    }
}
