//! Finds the keys in `flinkConfiguration` that look like misspellings of ours, or that the engine cannot apply.
//!
//! Under engine `process` they are errors. Under engine `flink` they are warnings, because Flink defines its own keys. The
//! warnings depend only on the request and the default engine, so every dispatcher returns the same ones for a retry.

use std::collections::BTreeMap;

use axum::response::Response;
use client_runtime::body::SpooledFile;
use flink_api::spelling::nearest;
use records::jobs::LaunchSettings;
use records::record::{Engine, RunOptions, StatedRequest};
use server_runtime::Config;

use super::foreign_keys::foreign_key_warnings;
use super::settings::engine_of;
use crate::config::JobDefaults;
use crate::services::warning::add_warning;
use crate::state::AppState;

/// Keys of a run that are not in [`JobDefaults`], including those of Flink that engine `process` applies.
const RUN_KEYS: [&str; 6] = [
    "on-lost-store",
    "engine.process.created",
    "parallelism.default",
    "restart-strategy",
    "env.java.opts",
    "env.java.opts.all",
];
/// Namespaces in which every key is known, so an unknown one is always a mistake.
const CLOSED: [&str; 2] = ["engine.", "restart-strategy."];
/// Flink's keys in those namespaces.
const FLINK_ONLY: &str = "restart-strategy.failure-rate.";
/// The maximum number of `Warning` headers. nginx rejects a response whose headers exceed 4 KiB.
const MAX_WARNINGS: usize = 8;
/// Characters of a key that are compared and shown.
const MAX_KEY_CHARS: usize = 100;
/// Characters of a warning that quotes a whole key.
const MAX_WARNING_CHARS: usize = 250;

/// Returns the warnings for a run request with this attached `file`, first those about JVM settings.
pub(crate) fn warnings_of(
    app: &AppState,
    stated: &StatedRequest,
    options: &RunOptions,
    file: Option<&SpooledFile>,
) -> Vec<String> {
    let Some(configuration) = &stated.flink_configuration else { return Vec::new() };
    // Admission reports an invalid engine.
    match engine_of(app, configuration, options, file) {
        Ok(Engine::Flink) => flink_warnings(configuration, options, &app.node_keys),
        Ok(Engine::Process) | Err(_) => Vec::new(),
    }
}

/// Rejects a key that engine `process` would ignore, or would pass to the program although it was meant for Metastore.
pub(super) fn check_process_keys(
    configuration: &BTreeMap<String, String>,
    node_keys: &[&str],
) -> Result<(), String> {
    mistakes(configuration, node_keys).next().map_or(Ok(()), |mistake| {
        Err(format!(
            "{mistake} (to set a system property of this name, use -DNAME=VALUE in env.java.opts.all)"
        ))
    })
}

fn flink_warnings(
    configuration: &BTreeMap<String, String>,
    options: &RunOptions,
    node_keys: &[&str],
) -> Vec<String> {
    // In an application the keys of all processes apply, as they do to a single JVM.
    let engine = if options.is_application() { Engine::Process } else { Engine::Flink };
    let launch = LaunchSettings::of(configuration, engine).unwrap_or_default().warnings;
    let launch = launch.into_iter().map(|text| text.chars().take(MAX_WARNING_CHARS).collect::<String>());
    let misspelt = mistakes(configuration, node_keys).map(|mistake| format!("flinkConfiguration: {mistake}"));
    let foreign = foreign_key_warnings(configuration.keys().map(String::as_str));
    launch.chain(misspelt).take(MAX_WARNINGS).chain(foreign).collect()
}

/// Describes each key that is misspelt, or that only a node reads.
fn mistakes(configuration: &BTreeMap<String, String>, node_keys: &[&str]) -> impl Iterator<Item = String> {
    let known: Vec<_> = JobDefaults::rows().iter().map(|row| row.key).chain(RUN_KEYS).collect();
    configuration.keys().filter_map(move |key| {
        if known.contains(&key.as_str()) || LaunchSettings::is_key(key) {
            return None;
        }
        mistake(key, &known, node_keys)
    })
}

fn mistake(key: &str, known: &[&str], node_keys: &[&str]) -> Option<String> {
    let key: String = key.chars().take(MAX_KEY_CHARS).collect();
    let is_closed = CLOSED.iter().any(|namespace| key.starts_with(namespace)) && !key.starts_with(FLINK_ONLY);
    if is_closed && node_keys.contains(&key.as_str()) {
        return Some(format!("key \"{key}\" has no effect in a run; set it on the nodes"));
    }
    let trimmed = key.trim();
    let meant = misspelling_of(&key, known)
        .or_else(|| is_closed.then(|| nearest(&key, known)))
        .or_else(|| (trimmed != key).then_some(trimmed))?;
    Some(format!("unknown key \"{key}\"; did you mean \"{meant}\"?"))
}

/// The known key that differs from `key` only in case, separators, and one typo for every six letters, up to two.
fn misspelling_of<'a>(key: &str, known: &[&'a str]) -> Option<&'a str> {
    let letters = |key: &str| key.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
    let typed = letters(key);
    let candidates = known.iter().filter_map(|&candidate| {
        let wanted = letters(candidate);
        let allowed = (wanted.len() / 6).min(2);
        let is_near = typed.len().abs_diff(wanted.len()) <= allowed;
        let typos = is_near.then(|| strsim::osa_distance(&typed, &wanted))?;
        (typos <= allowed).then_some((typos, candidate))
    });
    candidates.min().map(|(_, candidate)| candidate)
}

/// Adds a `Warning` header for each of the first `warnings`.
pub(crate) fn with_warnings(mut response: Response, warnings: &[String]) -> Response {
    warnings.iter().take(MAX_WARNINGS).for_each(|text| add_warning(&mut response, text));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(keys: &[&str]) -> Vec<String> {
        let node_keys: Vec<_> = jobmaster::NodeConfig::rows().iter().map(|row| row.key).collect();
        flink_warnings(
            &keys.iter().map(|&key| (key.into(), String::new())).collect(),
            &RunOptions::default(),
            &node_keys,
        )
    }

    #[test]
    fn a_misspelt_key_gets_the_nearest_name() {
        for (key, advice) in [
            ("on_lost_store", "\"on-lost-store\"?"),
            ("onLostStore", "\"on-lost-store\"?"),
            ("on-lost-stoer ", "\"on-lost-store\"?"),
            ("Engine", "\"engine\"?"),
            ("engnie", "\"engine\"?"),
            ("paralelism.default", "\"parallelism.default\"?"),
            ("restart_strategy.type", "\"restart-strategy.type\"?"),
            ("restart-strategy.fixed-delay.attempt-count", "\"restart-strategy.fixed-delay.attempts\"?"),
            ("engine.process.create", "\"engine.process.created\"?"),
            ("engine.process.limits.memory", "set it on the nodes"),
            ("env.java.opts.taskmanager", "TaskManagers in the Flink cluster"),
            ("pipeline.name ", "\"pipeline.name\"?"),
        ] {
            let found = warnings(&[key]);
            assert!(found.len() == 1 && found[0].ends_with(advice), "{key}: {found:?}");
        }
    }

    #[test]
    fn keys_of_flink_and_of_the_job_get_no_warning() {
        let keys = [
            "engine",
            "on-lost-store",
            "restart-strategy",
            "restart-strategy.failure-rate.delay",
            "restart-strategy.fixed-delay.delay",
            "pipeline.max-parallelism",
            "env.java.opts.all",
            "engineer",
            "my.store",
        ];
        assert_eq!(warnings(&keys), [""; 0]);
    }
}
