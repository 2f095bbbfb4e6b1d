//! Warns about keys in `flinkConfiguration` that look like misspellings of ours, or that the engine cannot apply.
//!
//! Unknown keys are accepted, because Flink and the job define their own. The warnings depend only on the request, so
//! every dispatcher returns the same ones for a retry.

use std::collections::BTreeMap;

use axum::response::Response;
use flink_rest::run_request::nearest;
use jobmaster::HostConfig;
use process_kit::Config;
use records::jobs::LaunchSettings;
use records::record::{Engine, RunOptions, StatedRequest};

use super::foreign_keys::foreign_key_warnings;
use crate::config::{JobDefaults, engine};
use crate::services::warning::add_warning;

/// Keys of a run that are not in [`JobDefaults`], including those of Flink that engine `process` applies.
const RUN_KEYS: [&str; 5] =
    ["on-lost-store", "engine.process.created", "parallelism.default", "restart-strategy", "env.java.opts"];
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

/// Returns the warnings for a run request, first those about JVM settings.
pub fn warnings_of(stated: &StatedRequest, options: &RunOptions) -> Vec<String> {
    let Some(configuration) = &stated.flink_configuration else { return Vec::new() };
    let known: Vec<_> = JobDefaults::rows().iter().map(|row| row.key).chain(RUN_KEYS).collect();
    let node_keys: Vec<_> = HostConfig::rows().iter().map(|row| row.key).collect();
    let unknown = configuration.keys().filter(|key| !known.contains(&key.as_str()));
    let misspelt = unknown.filter_map(|key| warning(key, &known, &node_keys));
    let mistakes = launch_warnings(configuration, options).into_iter().chain(misspelt).take(MAX_WARNINGS);
    mistakes.chain(foreign_key_warnings(configuration.keys().map(String::as_str))).collect()
}

/// Returns the warnings about JVM settings without effect. Admission reports an invalid engine or invalid settings.
fn launch_warnings(configuration: &BTreeMap<String, String>, options: &RunOptions) -> Vec<String> {
    let under = |engine| {
        let warnings = LaunchSettings::of(configuration, engine).unwrap_or_default().warnings;
        warnings.into_iter().map(|text| text.chars().take(MAX_WARNING_CHARS).collect::<String>())
    };
    match configuration.get("engine") {
        // The keys of all processes apply, as they do to a single JVM.
        _ if options.is_application() => under(Engine::Process).collect(),
        Some(name) => engine(name).into_iter().flat_map(under).collect(),
        // Dispatchers can differ in their default engine, and each warning names the engine that it is about.
        None => under(Engine::Process).chain(under(Engine::Flink)).collect(),
    }
}

fn warning(key: &str, known: &[&str], node_keys: &[&str]) -> Option<String> {
    let key: String = key.chars().take(MAX_KEY_CHARS).collect();
    let is_closed = CLOSED.iter().any(|namespace| key.starts_with(namespace)) && !key.starts_with(FLINK_ONLY);
    if is_closed && node_keys.contains(&key.as_str()) {
        return Some(format!(
            "flinkConfiguration: key \"{key}\" has no effect in a run; set it on the nodes"
        ));
    }
    let trimmed = key.trim();
    let meant = misspelling_of(&key, known)
        .or_else(|| is_closed.then(|| nearest(&key, known)))
        .or_else(|| (trimmed != key).then_some(trimmed))?;
    Some(format!("flinkConfiguration: unknown key \"{key}\"; did you mean \"{meant}\"?"))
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
pub fn with_warnings(mut response: Response, warnings: &[String]) -> Response {
    warnings.iter().take(MAX_WARNINGS).for_each(|text| add_warning(&mut response, text));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(keys: &[&str]) -> Vec<String> {
        let flink_configuration = Some(keys.iter().map(|&key| (key.into(), String::new())).collect());
        warnings_of(
            &StatedRequest { flink_configuration, ..StatedRequest::default() },
            &RunOptions::default(),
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
