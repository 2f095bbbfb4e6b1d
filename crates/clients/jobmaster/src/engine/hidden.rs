//! Lists what the mask hides in a job's output: its secrets, and the run's values where the JVM or Flink's scripts echo them.

use std::collections::BTreeSet;

use flink_api::mask::Mask;
use job_guard::extras::Secrets;
use records::record::Job;
use serde::{Deserialize, Serialize};
use syntax::text;

/// The variables that a JVM prints when it starts.
const ECHOED_VARIABLES: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];
/// The guard gets the echoes in its environment, which Linux limits to 2 MiB by default.
const MAX_ECHO_BYTES: usize = 256 << 10;
const MAX_KEYED_BYTES: usize = 256;

/// The input of a job's mask. It has no `Debug`, because of the secrets.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Hidden {
    /// Each key, and its value in hexadecimal.
    secrets: BTreeSet<(String, String)>,
    /// See [`Mask::with_echoes`].
    echoes: Vec<(String, String)>,
}

impl Hidden {
    /// Hides the values of the job's secrets, also those that have been replaced since.
    pub(crate) fn of(job: &Job, secrets: &Secrets) -> Self {
        let values =
            records::secrets::masked_values(job, secrets, |bytes| text::decode(bytes).ok().map(Into::into));
        // A long value is hidden whatever its key, so the guard needs it only once.
        let entry = |(key, value): (String, Vec<u8>)| {
            (if value.len() > MAX_KEYED_BYTES { String::new() } else { key }, hex::encode(value))
        };
        Self { secrets: values.into_iter().map(entry).collect(), echoes: Vec::new() }
    }

    /// Adds a run's variable, if the JVM prints it.
    pub(super) fn add_variable(&mut self, name: &str, value: &str) {
        if ECHOED_VARIABLES.contains(&name) {
            self.add_echo(format!("Picked up {name}: "), value);
        }
    }

    /// Adds the value of a JVM option. The JVM quotes an option that it rejects, and its name is enough to find it.
    pub(super) fn add_jvm_option(&mut self, option: &str) {
        let Some((name, value)) = option.split_once('=') else { return };
        match name.strip_prefix("-XX:") {
            Some(flag) => self.add_echo(format!("VM option '{flag}="), value),
            // The JVM accepts every system property.
            None if name.starts_with("-D") => {}
            None => self.add_echo(format!("Unrecognized option: {name}="), value),
        }
    }

    /// Adds a setting of Flink. When Flink's scripts fail, they print all settings, whatever the logging configuration.
    pub(super) fn add_setting(&mut self, key: &str, value: &str) {
        self.add_echo(format!("Loading configuration property: {key}, "), value);
    }

    fn add_echo(&mut self, prefix: String, value: &str) {
        let bytes: usize = self.echoes.iter().map(|(prefix, value)| prefix.len() + value.len()).sum();
        if bytes + prefix.len() + value.len() <= MAX_ECHO_BYTES {
            self.echoes.push((prefix, value.to_owned()));
        }
    }

    /// Creates the mask.
    pub(crate) fn mask(&self) -> Mask {
        let decode = |(key, value): &(String, String)| {
            (key.clone(), hex::decode(value).expect("Self::of has encoded it"))
        };
        Mask::with_echoes(&Vec::from_iter(self.secrets.iter().map(decode)), &self.echoes)
    }

    /// Returns the text that a job guard passes to [`Self::decode`].
    pub(super) fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// The node's own programs, such as a self-test, have an empty text.
    pub(crate) fn decode(text: &str) -> Self {
        if text.is_empty() {
            return Self::default();
        }
        // The parser's message could quote a secret. Without a mask, no output is stored.
        serde_json::from_str(text)
            .unwrap_or_else(|_| panic!("the node has passed an invalid list of values to hide"))
    }
}
