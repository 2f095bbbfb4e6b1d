//! Turns the keys of a run that Metastore does not read into system properties, as `java -Dname=value` sets them.

use std::collections::BTreeMap;

use super::jvm_options;
use crate::record::{Engine, LaunchKey};

/// The keys that Metastore reads under engine `process`, besides those of [`LaunchKey`].
const OWN_KEYS: [&str; 4] = ["engine", "on-lost-store", "parallelism.default", "restart-strategy"];
/// Admission rejects an unknown key in these namespaces.
const OWN_NAMESPACES: [&str; 2] = ["engine.", "restart-strategy."];

/// Returns the entries that are system properties.
pub(super) fn of(configuration: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    configuration.iter().filter(|(key, _)| {
        !OWN_KEYS.contains(&key.as_str())
            && !OWN_NAMESPACES.iter().any(|namespace| key.starts_with(namespace))
            && LaunchKey::of(key, Engine::Process).is_none()
    })
}

/// Returns the JVM option that sets a property. An error never quotes the value.
pub(super) fn option(name: &str, value: &str) -> Result<String, String> {
    if name.is_empty() || name.contains(['=', '\0']) {
        return Err("the name of a system property cannot be empty, or contain = or a NUL character".into());
    }
    if value.contains('\0') {
        return Err("the value contains a NUL character".into());
    }
    if name.starts_with("containerized.") {
        return Err("unknown key; set a variable with containerized.master.env.NAME".into());
    }
    let option = format!("-D{name}={value}");
    jvm_options::check(&option)?;
    Ok(option)
}
