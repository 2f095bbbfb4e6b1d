//! Finds the deployments and schedules in files and directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use process_kit::yaml::Pair;
use records::record::{DeploymentPolicy, SchedulePolicy};

use crate::commands::jobs::job_file::{JobFile, Settings, documents, local_inputs, read_text};
use crate::exit::Failure;

const MAX_FILES: usize = 10_000;
const MAX_DEPTH: usize = 16;

/// One document.
pub enum Definition {
    Deployment(Box<JobFile<DeploymentPolicy>>),
    Schedule(Box<JobFile<SchedulePolicy>>),
}

impl Definition {
    fn of(path: &Path, pairs: &[Pair]) -> Result<Self, Failure> {
        let is_of_schedules =
            |key| SchedulePolicy::KEYS.contains(&key) && !DeploymentPolicy::KEYS.contains(&key);
        if pairs.iter().any(|pair| is_of_schedules(pair.key.as_str())) {
            Ok(Self::Schedule(Box::new(JobFile::of(path, pairs)?)))
        } else {
            Ok(Self::Deployment(Box::new(JobFile::of(path, pairs)?)))
        }
    }

    pub fn title(&self) -> String {
        match self {
            Self::Deployment(file) => format!("{} {}", DeploymentPolicy::KIND, file.name),
            Self::Schedule(file) => format!("{} {}", SchedulePolicy::KIND, file.name),
        }
    }
}

/// Returns each document, or what is wrong with it, in the order of the paths.
pub fn read(paths: &[PathBuf]) -> Result<Vec<Result<Definition, Failure>>, Failure> {
    let (mut files, mut seen) = (Vec::new(), BTreeSet::new());
    for path in paths {
        if path.is_dir() { find(path, 0, &mut files)? } else { files.push(path.clone()) }
    }
    files.retain(|file| seen.insert(real(file)));
    let parse = |path: PathBuf| (read_text(&path, "job").and_then(|text| documents(&path, &text)), path);
    let mut parsed = Vec::from_iter(files.into_iter().map(parse));
    // A job's own configuration is often YAML too.
    let mut inputs = BTreeSet::new();
    for (documents, path) in &parsed {
        let named = documents.iter().flatten().flat_map(|pairs| local_inputs(path, pairs));
        inputs.extend(named.map(|input| real(&input)).filter(|input| !real(path).starts_with(input)));
    }
    parsed.retain(|(_, path)| !real(path).ancestors().any(|above| inputs.contains(above)));

    let (mut all, mut places) = (Vec::new(), BTreeMap::new());
    for (documents, path) in parsed {
        for pairs in documents.unwrap_or_else(|failure| {
            all.push(Err(failure));
            Vec::new()
        }) {
            let place = format!("{}:{}", path.display(), pairs[0].line);
            all.push(Definition::of(&path, &pairs).and_then(|found| {
                match places.insert(found.title(), place.clone()) {
                    Some(other) => {
                        Err(Failure::usage(format!("{place}: {} is also defined in {other}", found.title())))
                    }
                    None => Ok(found),
                }
            }));
        }
    }
    if all.is_empty() {
        return Err(Failure::usage(
            "found no deployment or schedule: the files are empty, or none in the directory ends with .yaml or .yml",
        ));
    }
    Ok(all)
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Adds the YAML files below a directory, without hidden entries such as `.git`.
fn find(directory: &Path, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), Failure> {
    let invalid = |reason: String| Failure::usage(format!("{}: {reason}", directory.display()));
    let entries =
        directory.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let names: BTreeSet<_> = entries.map_err(|error| invalid(error.to_string()))?;
    for name in names.iter().filter(|name| !name.as_encoded_bytes().starts_with(b".")) {
        let path = directory.join(name);
        if depth > MAX_DEPTH || files.len() > MAX_FILES {
            return Err(invalid(format!("at most {MAX_FILES} files in {MAX_DEPTH} levels are allowed")));
        } else if path.is_dir() {
            find(&path, depth + 1, files)?;
        } else if path
            .extension()
            .is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"))
        {
            files.push(path);
        }
    }
    Ok(())
}
