//! Reads a config through `metastored --print-config`, which prints `KEY = VALUE  # SOURCE` for every key.

use std::path::Path;
use std::process::Command;

use ctl_client::exit::Failure;

use super::Output;
use crate::setup::Kind;

/// Prints a config file of this machine with the `metastored` in `home`.
pub(crate) fn print(home: &Path, kind: Kind, file: &Path) -> Result<String, Failure> {
    let mut command = Command::new(home.join("bin/metastored"));
    Output::of(command.args([kind.name(), "--print-config", "--config"]).arg(file), None).into_result()
}

/// Each key with its value as TOML, and its source.
fn entries(printed: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    printed.lines().filter_map(|line| {
        let (key, rest) = line.split_once(" = ")?;
        let (value, source) = rest.rsplit_once("  # ")?;
        Some((key, value, source))
    })
}

/// The value of `key`, without the quotes of a string. Empty if it is not set.
pub fn value<'a>(printed: &'a str, key: &str) -> &'a str {
    let found = entries(printed).find(|entry| entry.0 == key);
    found.map_or("", |(_, value, _)| syntax::text::unquote(value))
}

/// The keys that `file` sets, with their values as TOML.
pub(crate) fn set_in<'a>(
    printed: &'a str,
    file: &Path,
) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let place = format!("{}:", file.display());
    entries(printed).filter(move |entry| entry.2.starts_with(&place)).map(|(key, value, _)| (key, value))
}

/// Whether `key` selects how a process is secured. All processes of a cluster must agree on those.
pub(crate) fn is_security_key(key: &str) -> bool {
    let is_file = ["tls.cert-file", "tls.key-file", "tls.ca-file", "tls.crl-file"].contains(&key);
    key.starts_with("security.") || (key.starts_with("tls.") && !is_file)
}

/// The config key of the port that shows whether a process serves, without `listen.`.
pub(crate) fn port_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Replica => "client",
        Kind::Dispatcher => "rest",
        Kind::Jobmaster => "node",
    }
}
