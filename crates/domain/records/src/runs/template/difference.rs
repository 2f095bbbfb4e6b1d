//! Lists the fields of a deployment or a schedule by the names of its file, and compares two versions.
//!
//! [`run_fields`] is the only comparison of runs: a run is replaced exactly if its fields differ, and the response lists
//! those fields. They come from the template's serialized form, so a new field is compared unless [`IGNORED`] lists it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::is_pinned;
use super::resolve::unversioned_name;
use crate::keys::PinKey;
use crate::names::JobId;
use crate::record::{ENV_PREFIX, RunTemplate, kebab_case};
use crate::rejection::Rejection;
use crate::stored::UnknownFields;
use crate::view::View;

/// The parts of a template whose fields count as fields of the run. If two have a field, the later part's value counts.
const PARTS: [&str; 3] = ["stated", "options", "spec"];

/// The fields that do not make another run, as JSON pointers into a template.
const IGNORED: [&str; 12] = [
    // The JAR counts by its digest, from which the rest follows.
    "/jar_name",
    "/jar_content",
    "/requires",
    "/stated/jarId",
    "/spec/name",
    "/spec/program",
    "/spec/jar_file",
    "/spec/entry_class",
    // These have a dispatcher's defaults, which need not be the same on every dispatcher.
    "/spec/parallelism",
    "/spec/restart",
    "/spec/on_lost_store",
    // `run_fields` adds the versions that the request leaves open.
    "/spec/class_path",
];

/// The fields whose name in a file is not their stored name in kebab case.
const RENAMED: [(&str, &str); 7] = [
    ("jar-digest", "jar"),
    ("entry-class", "class"),
    ("program-args", "args"),
    ("packages", "classpath"),
    ("flink-configuration", "config"),
    ("configuration", "config"),
    ("savepoint-path", "savepoint"),
];

/// The length at which a JAR's digest is cut.
const DIGEST_DIGITS: usize = 32;

/// A field that a change sets, replaces or removes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Difference {
    /// The field, as the file of the deployment or schedule names it, such as `run.args`.
    pub field: String,
    /// The value before. Null if it was not set.
    pub old: Option<String>,
    /// The value afterwards. Null if it is not set.
    pub new: Option<String>,
    /// For `run.jar` in a dry run, the changed lines of a script as a unified diff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diff: Option<String>,
}

type Fields = BTreeMap<String, String>;

/// Returns the fields of a run. Two runs are the same exactly if their fields are equal.
///
/// The JAR counts by its content. A package that is named without a version has the field `run.classpath.NAME`, with the
/// version that it was resolved to. The fields of a later release are left out.
pub fn run_fields(run: &RunTemplate) -> BTreeMap<String, String> {
    let mut stored = json!(without_unknown_fields(run));
    for (part, name) in IGNORED.iter().filter_map(|pointer| pointer.rsplit_once('/')) {
        if let Some(Value::Object(part)) = stored.pointer_mut(part) {
            part.remove(name);
        }
    }
    let parts = PARTS.map(|part| stored[part].take());
    let mut fields = Fields::new();
    for (name, value) in parts.iter().chain([&stored]).filter_map(Value::as_object).flatten() {
        fields.extend(flatten("run.", &json!({ name_in_file(name): value })));
    }
    // The stored form omits the default engine.
    fields.insert("run.engine".into(), run.spec.engine.as_str().into());
    fields.remove("run.config.engine");
    let properties = run.system_properties();
    if !properties.is_empty() {
        fields.insert("run.system-properties".into(), properties.join(", "));
    }
    if !run.spec.allow_non_restored_state {
        fields.remove("run.allow-non-restored-state");
    }
    if let Some(digest) = fields.get_mut("run.jar") {
        *digest = digest.chars().take(DIGEST_DIGITS).collect();
    }
    let libraries = run.stated.packages.iter().flatten().map(|text| ("classpath", text));
    let files = run.options.files.iter().map(|text| ("files", text));
    for ((key, text), package) in libraries.chain(files).zip(&run.spec.class_path) {
        if let Some(name) = unversioned_name(text) {
            fields.insert(format!("run.{key}.{name}"), package.id.version.clone());
        }
    }
    let variables = format!("run.config.{ENV_PREFIX}");
    let shorten = |(field, value): (String, String)| match field.strip_prefix(&variables) {
        Some(name) => (format!("run.env.{name}"), value),
        None => (field, value),
    };
    fields.into_iter().map(shorten).collect()
}

/// The values that are nested deeper keep their unknown fields, because all of them are [`IGNORED`].
fn without_unknown_fields(run: &RunTemplate) -> RunTemplate {
    let mut known = run.clone();
    known.extra.clear();
    known.stated.extra = UnknownFields::NONE;
    known.spec.extra = UnknownFields::NONE;
    known.options = run.options.known.clone().into();
    known
}

fn name_in_file(stored: &str) -> String {
    let name = kebab_case(stored).replace('_', "-");
    RENAMED.iter().find(|(from, _)| *from == name).map_or(name, |(_, to)| (*to).to_owned())
}

impl RunTemplate {
    /// Returns the [`run_fields`] of a stored run. If one of its packages was removed by force, the field that names it
    /// says so, and therefore differs from that of any new run. Scope: [`Self::add_pins`].
    pub(crate) fn stored_fields(&self, view: &View, holder: &JobId) -> Result<Fields, Rejection> {
        let mut fields = run_fields(self);
        for package in self.packages() {
            // A view that lacks the pin was selected before this run was stored with its pins.
            if view.knows(&PinKey::new(&package.id, holder)) && !is_pinned(view, holder, package)? {
                let field =
                    if self.spec.jar_package() == Some(package) { "run.jar" } else { "run.classpath" };
                *fields.entry(field.into()).or_default() += &format!(" ({} was removed)", package.id);
            }
        }
        Ok(fields)
    }
}

/// Returns the values in a JSON object by their dotted paths. A null and an empty list count as absent.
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

/// Returns the fields whose values differ, ordered by name.
pub(crate) fn between(old: &Fields, new: &Fields) -> Vec<Difference> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let difference = |name: &String| Difference {
        field: name.clone(),
        old: old.get(name).cloned(),
        new: new.get(name).cloned(),
        diff: None,
    };
    names.into_iter().map(difference).filter(|it| it.old != it.new).collect()
}
