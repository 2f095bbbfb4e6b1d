//! Lists the fields of a deployment or a schedule by the names of its file, and compares two versions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::record::RunTemplate;

/// A field that a change sets, replaces or removes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Difference {
    /// The field, as the file of the deployment or schedule names it, such as `run.args`.
    pub field: String,
    /// The value before. Null if it was not set.
    pub old: Option<String>,
    /// The value afterwards. Null if it is not set.
    pub new: Option<String>,
}

type Fields = BTreeMap<String, String>;

/// Returns what a run states. Equal runs have equal fields: the JAR counts by its content, and a package as it is named.
pub fn run_fields(run: &RunTemplate) -> BTreeMap<String, String> {
    let (stated, options) = (&run.stated, &run.options);
    let mut config = stated.flink_configuration.clone().unwrap_or_default();
    config.remove("engine");
    let digest = stated.jar_digest.as_deref().map(|digest| digest.get(..32).unwrap_or(digest));
    let fields = json!({
        "engine": run.spec.engine.as_str(), "jar": digest, "class": stated.entry_class, "args": stated.program_args,
        "parallelism": stated.parallelism, "classpath": stated.packages, "config": config,
        "allow-non-restored-state": run.spec.allow_non_restored_state.then_some(true), "labels": options.labels,
        "memory": options.memory, "cpus": options.cpus, "time-limit": options.time_limit, "require": options.require,
        "mode": options.mode, "flink-version": options.flink_version,
        "priority": options.priority, "secret-env": options.secret_env, "secret-files": options.secret_files,
    });
    flatten("run.", &fields)
}

pub(crate) fn flatten(prefix: &str, object: &Value) -> Fields {
    let mut fields = Fields::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        match value {
            Value::Null => {}
            Value::Array(items) if items.is_empty() => {}
            Value::Object(_) => fields.extend(flatten(&format!("{prefix}{name}."), value)),
            Value::String(text) => drop(fields.insert(format!("{prefix}{name}"), text.clone())),
            _ => drop(fields.insert(format!("{prefix}{name}"), value.to_string())),
        }
    }
    fields
}

pub(crate) fn between(old: &Fields, new: &Fields) -> Vec<Difference> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let difference = |name: &String| Difference {
        field: name.clone(),
        old: old.get(name).cloned(),
        new: new.get(name).cloned(),
    };
    names.into_iter().map(difference).filter(|it| it.old != it.new).collect()
}
