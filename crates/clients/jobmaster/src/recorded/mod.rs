//! Loads what the node and the job guards of each release have written (`testdata/README.md`), for tests.

mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use job_guard::spec::AttemptDir;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::TempDir;

/// The previous release. It is the only one whose processes run beside this version.
const PREVIOUS: &str = "16538ec";

/// The content of `recording.json`.
#[derive(Deserialize)]
struct Index {
    work_dir: String,
    jobs: BTreeMap<String, String>,
}

/// One release's recording, with a copy of its work directory.
pub(crate) struct Recording {
    source: PathBuf,
    index: Index,
    work_dir: PathBuf,
    _scratch: TempDir,
}

impl Recording {
    pub(crate) fn all() -> Vec<Self> {
        let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata")).unwrap();
        let releases = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
        let all: Vec<_> = releases.map(Self::load).collect();
        assert!(!all.is_empty(), "testdata has no recording");
        all
    }

    fn previous() -> Self {
        Self::load(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(PREVIOUS))
    }

    fn load(source: PathBuf) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let index = serde_json::from_slice(&fs::read(source.join("recording.json")).unwrap()).unwrap();
        let work_dir = scratch.path().canonicalize().unwrap();
        let recording = Self { source, index, work_dir, _scratch: scratch };
        String::from_utf8(recording.read("paths.txt"))
            .unwrap()
            .lines()
            .for_each(|line| recording.create(line));
        recording
    }

    /// Creates one entry of `paths.txt`. A file whose content was not recorded is empty.
    fn create(&self, line: &str) {
        let created = if let Some((name, target)) = line.split_once(" -> ") {
            symlink(self.relocate(target), self.work_dir.join(name))
        } else if line.ends_with('/') {
            fs::create_dir_all(self.work_dir.join(line))
        } else {
            let mut content = fs::read(self.source.join("work").join(line)).unwrap_or_default();
            if line.ends_with(".json") {
                content = self.relocate(str::from_utf8(&content).unwrap()).into_bytes();
            }
            fs::write(self.work_dir.join(line), content)
        };
        created.unwrap_or_else(|error| panic!("failed to create {line}: {error}"));
    }

    /// Replaces the recorded work directory with the copy.
    fn relocate(&self, text: &str) -> String {
        text.replace(&self.index.work_dir, self.work_dir.to_str().unwrap())
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.source.join(name)).unwrap_or_else(|error| panic!("failed to read {name}: {error}"))
    }

    pub(crate) fn work_dir(&self) -> &Path {
        &self.work_dir
    }

    /// Returns the id of a job that the README names.
    pub(crate) fn job(&self, name: &str) -> &str {
        &self.index.jobs[name]
    }

    /// Returns that job's only attempt.
    pub(crate) fn attempt(&self, name: &str) -> AttemptDir {
        AttemptDir::at(self.work_dir.join("jobs").join(self.job(name)).join("1"))
    }
}

/// Panics unless `parsed` still has every field of the recorded JSON. Parsing alone accepts a renamed field that has a default.
#[track_caller]
pub(crate) fn assert_keeps_fields(recorded: &[u8], parsed: &impl Serialize) {
    let (recorded, written) =
        (serde_json::from_slice(recorded).unwrap(), serde_json::to_value(parsed).unwrap());
    if let Some(path) = lost_field(&recorded, &written) {
        panic!("the field {path} of an earlier release is lost:\nrecorded: {recorded}\nread as:  {written}");
    }
}

/// Returns the path of a value that `written` lacks or has changed. It may have more fields.
fn lost_field(recorded: &Value, written: &Value) -> Option<String> {
    match (recorded, written) {
        (Value::Object(fields), Value::Object(others)) => fields.iter().find_map(|(key, value)| {
            let below = others.get(key).map_or(Some(String::new()), |other| lost_field(value, other))?;
            Some(format!("/{key}{below}"))
        }),
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            items.iter().zip(others).find_map(|(item, other)| lost_field(item, other))
        }
        _ => (recorded != written).then(String::new),
    }
}
