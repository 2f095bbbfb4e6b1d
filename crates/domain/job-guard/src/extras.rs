//! Passes to a job guard, in its environment, what `spec.json` does not hold: the CPU limit, and the values of
//! secrets, which must not be written to disk.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;

const CPU_MILLIS: &str = "JOB_GUARD_CPU_MILLIS";
/// The prefix keeps a name such as `LD_PRELOAD` from taking effect in the guard, which is outside the sandbox.
const SECRET_PREFIX: &str = "JOB_GUARD_SECRET_";
/// These variables are numbered, and have the chunks of [`Extras::hidden`].
const HIDDEN_PREFIX: &str = "JOB_GUARD_HIDDEN_";
/// The allocator's settings for the guard. It allocates little, so arenas and caches for its threads would only add a fifth
/// to its page faults.
pub(super) const ALLOCATOR: (&str, &str) = ("_RJEM_MALLOC_CONF", "narenas:1,tcache:false");
/// The guard's version, by which a later release decides whether it reattaches. `records::jobs` has that rule.
const RELEASE: (&str, &str) = ("JOB_GUARD_RELEASE", env!("CARGO_PKG_VERSION"));
/// Linux passes at most 128 KiB in one variable, and a character has up to four bytes.
const CHUNK_CHARS: usize = 30_000;

/// The values of an attempt's secrets, by their names.
pub type Secrets = BTreeMap<String, Vec<u8>>;

/// An attempt's settings beyond its spec. It has no `Debug`, because of the secrets.
#[derive(Default)]
pub struct Extras {
    /// The CPUs of the attempt, in thousandths.
    pub cpu_millis: Option<u64>,
    /// The variables whose values contain secrets.
    pub secret_variables: BTreeMap<String, String>,
    /// What to hide in the output, in the format of the guard's [`crate::NewMask`]. It has no NUL character.
    pub hidden: String,
}

impl Extras {
    /// Returns the variables to start the guard with.
    pub fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let secrets = self
            .secret_variables
            .iter()
            .map(|(name, value)| (format!("{SECRET_PREFIX}{name}"), value.clone()));
        let characters = Vec::from_iter(self.hidden.chars());
        let chunks = Vec::from_iter(characters.chunks(CHUNK_CHARS).map(String::from_iter));
        let hidden =
            chunks.into_iter().enumerate().map(|(at, chunk)| (format!("{HIDDEN_PREFIX}{at}"), chunk));
        let cpus = self.cpu_millis.map(|millis| (CPU_MILLIS.to_owned(), millis.to_string()));
        let fixed = [ALLOCATOR, RELEASE].map(|(name, value)| (name.to_owned(), value.to_owned()));
        secrets.chain(hidden).chain(cpus).chain(fixed)
    }
}

/// Returns the CPU limit that this guard was started with.
pub(super) fn cpu_millis() -> Option<u64> {
    std::env::var(CPU_MILLIS).ok()?.parse().ok()
}

/// Returns the [`Extras::hidden`] that this guard was started with.
pub(super) fn hidden() -> String {
    (0..).map_while(|at| std::env::var(format!("{HIDDEN_PREFIX}{at}")).ok()).collect()
}

/// Replaces this guard's own variables with the program's secrets.
pub(super) fn pass_on(command: &mut Command) {
    command.env_remove(CPU_MILLIS).env_remove(RELEASE.0).env_remove(super::control::CONTROL_ENV);
    for (name, value) in std::env::vars_os() {
        if let Some(plain) = name.to_str().and_then(|name| name.strip_prefix(SECRET_PREFIX)) {
            command.env_remove(&name).env(OsString::from(plain), value);
        } else if name.as_encoded_bytes().starts_with(HIDDEN_PREFIX.as_bytes()) {
            command.env_remove(&name);
        }
    }
}
