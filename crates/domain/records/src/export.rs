//! Converts a [`View`] to and from the body of `GET /records`, for clients that have no access to the store.
//!
//! Every user of the REST API may read the result. So only kinds with that [`Exposure`] can be selected, and a run's
//! inputs are withheld from all but the users who may change it.

use std::sync::Arc;

use kv_client::{Record as _, Snapshot, TypedKey as _};
use kv_types::{KeyRange, KeyValue, LeaseId, Revision};
use reserved_keys::{Exposure, KINDS, prefixes};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use crate::keys::{JobKey, RunKey, RunTokenKey};
use crate::live::{self, Totals};
use crate::record::owned::{CREATED_BY, OWNED_BY};
use crate::record::{Job, Run, RunToken};
use crate::rejection::{Class, Rejection};
use crate::view::{Scope, View};

/// The most keys and prefixes in one selection.
const MAX_SELECTED: usize = 16;

/// The stored name of [`Job::inputs_withheld`], which runs and tokens have too.
const WITHHELD: &str = "inputs_withheld";

/// The fields of a job's `spec` that every reader gets. Arguments, configuration and the savepoint path are not.
const SPEC_FIELDS: [&str; 9] = [
    "engine",
    "name",
    "program",
    "jar_file",
    "class_path",
    "entry_class",
    "parallelism",
    "restart",
    "on_lost_store",
];

/// Formats a scope as a list of keys and prefixes, separated by commas. A prefix ends with a slash.
pub fn selection(scope: &Scope) -> String {
    let items = scope.ranges().iter().map(|range| String::from_utf8_lossy(&range.key));
    items.collect::<Vec<_>>().join(",")
}

/// Parses a [`selection`], and rejects keys that are not exported.
pub fn parse_selection(text: &str) -> Result<Scope, Rejection> {
    let bad = |reason: String| Rejection::new(Class::BadRequest, format!("select: {reason}"));
    let mut items: Vec<&str> = text.split(',').map(str::trim).collect();
    if items.len() > MAX_SELECTED {
        return Err(bad(format!("expected at most {MAX_SELECTED} keys and prefixes, found {}", items.len())));
    }
    // Overlapping items would multiply the size of the store's response.
    items.sort_unstable();
    items.dedup_by(|item, kept| item == kept || (kept.ends_with('/') && item.starts_with(*kept)));
    let list = |exposure| prefixes(|kind| kind.rest == exposure).collect::<Vec<_>>().join(" ");
    let range = |item: &str| match item.ends_with('/') {
        true if is_exposed(item, Exposure::ByPrefix) => Ok(KeyRange::prefix(item.to_owned())),
        false if is_exposed(item, Exposure::ByKey) => Ok(KeyRange::one(item.to_owned())),
        _ => Err(bad(format!(
            "expected a key or prefix under {}, or a key under {}; found \"{item}\"",
            list(Exposure::ByPrefix),
            list(Exposure::ByKey)
        ))),
    };
    items.into_iter().map(range).collect::<Result<_, _>>().map(Scope::of_ranges)
}

fn is_exposed(key: &str, at_least: Exposure) -> bool {
    KINDS.iter().any(|kind| kind.rest >= at_least && key.starts_with(kind.prefix))
}

/// Records as of one revision of the store.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Records)]
pub struct Export {
    /// The store revision at which the records were read. No record of a list's page is older.
    #[schema(value_type = i64)]
    revision: Revision,
    /// The records, ordered by key.
    #[schema(inline)]
    records: Vec<Entry>,
}

/// A key and its record.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
struct Entry {
    /// The record's key in the store.
    key: String,
    /// The record in its stored format `v`. With `inputs_withheld`, it lacks the run's arguments, configuration, savepoint path and code.
    value: Value,
    /// The revision that created the key.
    #[schema(value_type = i64)]
    create_revision: Revision,
    /// The revision that last changed the key.
    #[schema(value_type = i64)]
    mod_revision: Revision,
    /// Whether the key is attached to a lease.
    leased: bool,
}

impl Export {
    /// Exports a view for a list, which has no run's inputs.
    pub(crate) fn of_list(view: &View) -> Self {
        Self::of(view, |_| false)
    }

    /// Exports a view of a scope that [`parse_selection`] returned. `may_see_inputs` gets the owner of each run and job.
    pub fn of(view: &View, may_see_inputs: impl Fn(Option<&str>) -> bool) -> Self {
        let entry = |kv: &Arc<KeyValue>| {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            Entry {
                value: exported(&key, &kv.value, &may_see_inputs),
                key,
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                leased: kv.lease != 0,
            }
        };
        Self { revision: view.revision(), records: view.snapshot().iter().map(entry).collect() }
    }

    /// Returns the view of `scope`, which the export was requested for. It is for display, not for planning writes.
    pub fn into_view(self, scope: &Scope) -> View {
        let kvs = self.records.into_iter().map(|entry| {
            Arc::new(KeyValue {
                key: entry.key.into(),
                value: entry.value.to_string().into(),
                create_revision: entry.create_revision,
                mod_revision: entry.mod_revision,
                version: 1,
                lease: LeaseId::from(entry.leased),
            })
        });
        Snapshot::new(self.revision, scope.ranges().to_vec(), kvs).into()
    }
}

/// The body of `GET /records/live`: live work as of one revision, and the number of all runs and jobs.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LiveRecords)]
pub struct LiveExport {
    #[serde(flatten)]
    records: Export,
    #[schema(inline)]
    totals: Totals,
}

impl LiveExport {
    /// Exports a view that [`live::load`] returned for a scope from [`parse_selection`].
    pub fn of(view: &View, totals: Totals) -> Self {
        let mut records = Export::of_list(view);
        // The view also has the status of the index.
        records.records.retain(|entry| is_exposed(&entry.key, Exposure::ByKey));
        Self { records, totals }
    }

    /// Returns a view for display, in which finished jobs and runs appear absent. `extra` is the scope that the export was
    /// requested for.
    pub fn into_view(self, extra: Scope) -> View {
        let scope = live::scope(extra).and_all::<JobKey>().and_all::<RunKey>();
        self.records.into_view(&scope)
    }
}

/// Returns a record as its reader gets it. An unreadable record stays unreadable.
fn exported(key: &str, bytes: &[u8], may_see_inputs: impl Fn(Option<&str>) -> bool) -> Value {
    let Ok(Value::Object(mut record)) = serde_json::from_slice(bytes) else {
        return json!("not a JSON object");
    };
    let kinds = [
        (JobKey::PREFIX, Job::VERSION),
        (RunKey::PREFIX, Run::VERSION),
        (RunTokenKey::PREFIX, RunToken::VERSION),
    ];
    let Some((_, known)) = kinds.into_iter().find(|(prefix, _)| key.starts_with(prefix)) else {
        return record.into();
    };
    // Another version may keep its owner and its inputs in other fields.
    if record.get("v").and_then(Value::as_u64).is_none_or(|version| version > known.into()) {
        record.retain(|name, _| name == "v");
        return record.into();
    }
    let owner = record.get(OWNED_BY).or(record.get(CREATED_BY)).and_then(Value::as_str);
    if !may_see_inputs(owner) {
        withhold_inputs(&mut record);
    }
    record.into()
}

fn withhold_inputs(record: &mut Map<String, Value>) {
    // They name the savepoint.
    record.remove("state_check");
    record.remove("readable_state");
    // A digest would confirm a guess about a script or a local file.
    record.remove("code");
    if let Some(stated) = record.get_mut("stated") {
        *stated = if stated.is_object() { json!({}) } else { Value::Null };
    }
    match record.get_mut("spec") {
        Some(Value::Object(spec)) => spec.retain(|name, _| SPEC_FIELDS.contains(&name.as_str())),
        Some(malformed) => *malformed = Value::Null,
        None => {}
    }
    record.insert(WITHHELD.to_owned(), true.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exported_kinds_can_be_selected() {
        for text in
            ["", "/", "/token/", "/token/a", "/run", "/icp/", "/icp/req/", "/job/,/token/", "\0", "/jar/"]
        {
            assert!(parse_selection(text).is_err(), "{text:?}");
        }
        assert!(parse_selection(&["/job/"; MAX_SELECTED + 1].join(",")).is_err());
        let scope = parse_selection("/run/a,/job/1,/job/,/job/,/run/ab,/icp/req/r").unwrap();
        assert_eq!(selection(&scope), "/icp/req/r,/job/,/run/a,/run/ab");
    }

    #[test]
    fn what_a_submitter_passed_to_its_program_is_not_exported() {
        let spec =
            json!({ "name": "n", "args": ["sesame"], "configuration": { "k": "sesame" }, "new": "sesame" });
        let stated = json!({ "v": 1, "stated": { "programArgs": ["sesame"] } }).to_string();
        for (key, value) in [
            ("/job/1", json!({ "v": 1, "spec": spec }).to_string()),
            ("/job/1", json!({ "v": 1, "spec": "sesame" }).to_string()),
            ("/job/1", json!({ "v": 2, "moved": "sesame" }).to_string()),
            ("/job/1", json!({ "v": 1, "code": { "jar": { "digest": "sesame" } } }).to_string()),
            ("/run/t", stated.clone()),
            ("/run/t", stated[..stated.len() - 1].to_owned()),
            ("/run-token/t", stated),
        ] {
            let exported = exported(key, value.as_bytes(), |_| false).to_string();
            assert!(!exported.contains("sesame"), "{key}: {exported}");
        }
    }

    #[test]
    fn the_team_of_a_job_decides_and_not_its_creator() {
        let job =
            json!({ "v": 1, "spec": { "args": ["sesame"] }, "created_by": "ada", "owned_by": "team:pay" });
        for (reader, sees) in [("team:pay", true), ("ada", false)] {
            let exported = exported("/job/1", job.to_string().as_bytes(), |owner| owner == Some(reader));
            assert_eq!(exported == job, sees, "{reader}: {exported}");
        }
    }
}
