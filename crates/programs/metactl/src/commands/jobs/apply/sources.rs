//! Finds the deployments and schedules in files and directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ctl_client::exit::Failure;
use records::record::{DeploymentPolicy, SchedulePolicy};
use syntax::yaml::Pair;

use crate::commands::jobs::job_file::{JobFile, Settings, documents, local_inputs, read_text};

const MAX_FILES: usize = 10_000;
/// Entries of any kind, including build outputs.
const MAX_ENTRIES: usize = 1_000_000;
const MAX_DEPTH: usize = 16;

/// One document.
pub(crate) enum Definition {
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

    pub(crate) fn title(&self) -> String {
        match self {
            Self::Deployment(file) => format!("{} {}", DeploymentPolicy::KIND, file.name),
            Self::Schedule(file) => format!("{} {}", SchedulePolicy::KIND, file.name),
        }
    }
}

/// Returns each document, or what is wrong with it, in the order of the paths.
pub(crate) fn read(paths: &[PathBuf]) -> Result<Vec<Result<Definition, Failure>>, Failure> {
    let mut search = Search::default();
    for path in paths {
        if path.is_dir() { search.add_directory(path, 0)? } else { search.files.push(path.clone()) }
    }
    let (mut files, mut seen) = (search.files, BTreeSet::new());
    files.retain(|file| seen.insert(real(file)));
    let parse = |path: PathBuf| (read_text(&path, "job").and_then(|text| documents(&path, &text)), path);
    let mut parsed = Vec::from_iter(files.into_iter().map(parse));
    // A job's own configuration is often YAML too. It is skipped, unless the command line names it.
    let requested: BTreeSet<_> = paths.iter().map(|path| real(path)).collect();
    let mut inputs = BTreeSet::new();
    for (documents, path) in &parsed {
        let named = documents.iter().flatten().flat_map(|pairs| local_inputs(path, pairs));
        inputs.extend(named.map(|input| real(&input)).filter(|input| !real(path).starts_with(input)));
    }
    parsed.retain(|(_, path)| {
        let path = real(path);
        requested.contains(&path) || !path.ancestors().any(|above| inputs.contains(above))
    });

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

/// Finds the YAML files below directories, without hidden entries such as `.git`.
#[derive(Default)]
struct Search {
    files: Vec<PathBuf>,
    /// Links can lead to one directory on any number of paths.
    visited: BTreeSet<PathBuf>,
    entries: usize,
}

impl Search {
    fn add_directory(&mut self, directory: &Path, depth: usize) -> Result<(), Failure> {
        if !self.visited.insert(real(directory)) {
            return Ok(());
        }
        let invalid = |reason: String| Failure::usage(format!("{}: {reason}", directory.display()));
        let entries = directory
            .read_dir()
            .and_then(|entries| entries.take(MAX_ENTRIES + 1).map(|entry| Ok(entry?.file_name())).collect());
        let names: BTreeSet<_> = entries.map_err(|error| invalid(error.to_string()))?;
        self.entries += names.len();
        if self.entries > MAX_ENTRIES {
            return Err(invalid(format!("the directories may have at most {MAX_ENTRIES} entries")));
        }
        for name in names.iter().filter(|name| !name.as_encoded_bytes().starts_with(b".")) {
            let path = directory.join(name);
            if depth > MAX_DEPTH || self.files.len() > MAX_FILES {
                return Err(invalid(format!("at most {MAX_FILES} files in {MAX_DEPTH} levels are allowed")));
            } else if path.is_dir() {
                self.add_directory(&path, depth + 1)?;
            } else if is_yaml(&path) {
                // Reading a pipe or a device might never end.
                if path.exists() && !path.is_file() {
                    return Err(Failure::usage(format!("{} is not a regular file", path.display())));
                }
                self.files.push(path);
            }
        }
        Ok(())
    }
}

fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_among_the_inputs_of_a_job_is_skipped_unless_it_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let (a, b) = (directory.path().join("a.yaml"), directory.path().join("conf/b.yaml"));
        let jar = "jar: 00000000-0000-4000-8000-000000000000_a.jar";
        fs::create_dir(directory.path().join("conf")).unwrap();
        fs::write(&a, format!("name: a\nrun: {{{jar}, files: [conf]}}")).unwrap();
        fs::write(&b, format!("name: b\nrun: {{{jar}}}")).unwrap();
        let titles = |paths: &[PathBuf]| {
            Vec::from_iter(read(paths).unwrap().into_iter().map(|found| found.unwrap().title()))
        };
        assert_eq!(titles(&[directory.path().to_owned()]), ["deployment a"]);
        assert_eq!(titles(&[a, b]), ["deployment a", "deployment b"]);
    }
}
