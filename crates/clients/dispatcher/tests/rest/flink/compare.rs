//! Compares a dispatcher's response ("ours") with one recorded from Flink ("theirs"). Field names and enum values must be
//! equal. Ids, times, numbers and free text need only have the same JSON type. Errors are compared by their first line,
//! with ids and directories masked.

use serde_json::Value;

/// The fields whose value is an enum constant.
const ENUM_FIELDS: [&str; 7] =
    ["application-status", "job-type", "jobType", "schedulerType", "state", "status", "type"];

/// Describes the first difference between `ours` and `theirs`, if any. `other` is the other Flink version's response to
/// the same request: `ours` may also have a field that only `other` has. The fields in `ignored` are not compared.
pub(crate) fn difference(ours: &Value, theirs: &Value, other: &Value, ignored: &[&str]) -> Option<String> {
    match (ours["errors"].as_array(), theirs["errors"].as_array()) {
        (Some(ours), Some(theirs)) => {
            let (ours, theirs) = (errors(ours), errors(theirs));
            (ours != theirs).then(|| format!("errors {ours:?} instead of {theirs:?}"))
        }
        _ => Fields { ignored }.compare("", ours, theirs, other),
    }
}

struct Fields<'a> {
    ignored: &'a [&'a str],
}

impl Fields<'_> {
    /// `at` is the JSON path of the values. Of an array, only the first element is compared.
    fn compare(&self, at: &str, ours: &Value, theirs: &Value, other: &Value) -> Option<String> {
        match (ours, theirs) {
            (Value::Object(_), Value::Object(_)) => self.objects(at, ours, theirs, other),
            (Value::Array(ours), Value::Array(theirs)) => match (ours.first(), theirs.first()) {
                (Some(ours), Some(theirs)) => self.compare(&format!("{at}[0]"), ours, theirs, &other[0]),
                (None, None) => None,
                _ => Some(format!("{at}: {} elements instead of {}", ours.len(), theirs.len())),
            },
            (Value::String(ours), Value::String(theirs)) => {
                let is_enum = at.rsplit('.').next().is_some_and(|name| ENUM_FIELDS.contains(&name));
                let is_enum = is_enum && !theirs.contains(|c: char| c.is_ascii_lowercase());
                (is_enum && ours != theirs).then(|| format!("{at}: {ours} instead of {theirs}"))
            }
            (Value::Number(_), Value::Number(_)) => None,
            _ => (ours != theirs).then(|| format!("{at}: {ours} instead of {theirs}")),
        }
    }

    fn objects(&self, at: &str, ours: &Value, theirs: &Value, other: &Value) -> Option<String> {
        let is_compared = |name: &&String| {
            // Skip Flink 2.3's application ids, which only repeat the job id.
            !matches!(name.as_str(), "applicationId" | "application-id")
                && !self.ignored.contains(&name.as_str())
        };
        let fields = |value: &Value| {
            value.as_object().into_iter().flat_map(|object| object.keys().cloned()).collect::<Vec<_>>()
        };
        for name in fields(theirs).iter().filter(is_compared) {
            let Some(our) = ours.get(name) else { return Some(format!("{at}.{name} is missing")) };
            let found = self.compare(&format!("{at}.{name}"), our, &theirs[name], &other[name]);
            if found.is_some() {
                return found;
            }
        }
        for name in fields(ours).iter().filter(|name| theirs.get(name).is_none()).filter(is_compared) {
            let Some(known) = other.get(name) else { return Some(format!("{at}.{name} is new")) };
            let found = self.compare(&format!("{at}.{name}"), &ours[name], known, known);
            if found.is_some() {
                return found;
            }
        }
        None
    }
}

fn errors(errors: &[Value]) -> Vec<String> {
    errors
        .iter()
        .map(|error| error.as_str().unwrap_or_default())
        // Flink puts causes on later lines of its first error, which are not compared. The dispatcher lists them
        // separately.
        .filter(|error| !error.starts_with("Caused by: "))
        .map(mask)
        .collect()
}

/// Returns the first line of an error, or of the exception that it wraps, with ids and directories masked.
fn mask(text: &str) -> String {
    let text = text.strip_prefix("<Exception on server side:\n").unwrap_or(text);
    let line = text.lines().next().unwrap_or_default();
    line.split(' ').map(mask_word).collect::<Vec<_>>().join(" ")
}

fn mask_word(word: &str) -> String {
    let is_id = |text: &str| text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    // Strips the id from `<id>_NAME`.
    let without_id = |text: &str| match text.split_once('_') {
        Some((id, name)) if id.len() >= 32 => name.to_owned(),
        _ => text.to_owned(),
    };
    if is_id(word) {
        "ID".to_owned()
    } else if word.trim_end_matches(['.', '\'']).ends_with("flink-web-upload") {
        "DIRECTORY".to_owned()
    } else if word.contains("flink-web-upload") {
        without_id(word.rsplit('/').next().unwrap_or(word))
    } else if word.starts_with('/') {
        let steps = word.split('/').map(|step| {
            let bare = step.trim_end_matches('.');
            if is_id(bare) { step.replace(bare, "ID") } else { without_id(step) }
        });
        steps.collect::<Vec<_>>().join("/")
    } else {
        without_id(word)
    }
}

#[test]
fn each_kind_of_difference_is_detected() {
    use serde_json::json;
    let theirs = json!({ "a": 1, "state": "RUNNING", "of": [{ "b": "x" }], "none": null });
    let other = json!({ "a": 1, "state": "RUNNING", "of": [{ "b": "x", "c": true }], "none": null });
    let diff = |ours: Value| difference(&ours, &theirs, &other, &[]);
    assert_eq!(
        diff(json!({ "a": 2, "state": "RUNNING", "of": [{ "b": "y", "c": true }], "none": null })),
        None
    );
    for (ours, expected) in [
        (json!({ "a": 1, "state": "FAILED", "of": [{ "b": "x" }], "none": null }), ".state: FAILED"),
        (json!({ "a": "1", "state": "RUNNING", "of": [{ "b": "x" }], "none": null }), ".a: \"1\""),
        (json!({ "a": 1, "state": "RUNNING", "of": [], "none": null }), ".of: 0 elements"),
        (json!({ "a": 1, "state": "RUNNING", "of": [{}], "none": null }), ".of[0].b is missing"),
        (
            json!({ "a": 1, "state": "RUNNING", "of": [{ "b": "x", "d": 1 }], "none": null }),
            ".of[0].d is new",
        ),
        (json!({ "a": 1, "state": "RUNNING", "of": [{ "b": "x" }], "none": 0 }), ".none: 0 instead of null"),
    ] {
        let found = diff(ours).unwrap_or_default();
        assert!(found.contains(expected), "{found}");
    }
    let error = |text: &str| json!({ "errors": [text] });
    let diff = |ours: &str, theirs: &str| difference(&error(ours), &error(theirs), &Value::Null, &[]);
    let (one, two) = ("a".repeat(32), "b".repeat(32));
    assert_eq!(diff(&format!("Job {one} not found\nat x"), &format!("Job {two} not found")), None);
    assert!(diff("Job was found", "Job not found").is_some());
}
