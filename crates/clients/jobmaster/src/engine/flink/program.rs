//! Gives Flink a job's code: its JAR with its packages inside, and the Python modules among its files.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};

use flink_api::jar::{Script, with_libraries, write_resources};
use records::record::{Exit, ExitClass, PackageRef};

use super::conf::Setting;
use super::script;
use crate::engine::failure;
use crate::engine::process::{LaunchError, Start, is_jar};

/// The attempt's JAR with its packages inside. It is in the launch directory, which goes when the attempt ends.
const MERGED_JAR: &str = "job.jar";
/// Flink's key for what it ships to every Python process, and puts on its module path.
const PYTHON_FILES: &str = "python.files";

impl Start<'_> {
    /// Returns the job's JAR with its packages under `lib/`, which Flink ships to wherever the job runs. A Python
    /// program also gets the Java side of PyFlink from the installation `home`.
    pub(super) fn merged_jar(&self, home: Option<&Path>) -> Result<PathBuf, LaunchError> {
        home.map_or(Ok(()), |home| script::check_plugin(self.job, home)).map_err(LaunchError::Flink)?;
        let (jar, mut libraries) = (self.jar()?, Vec::new());
        for package in self.job.libraries().iter().filter(|package| **package != self.job.spec.program) {
            let (jars, resources): (Vec<_>, Vec<_>) =
                self.files_of(package)?.into_iter().partition(|file| is_jar(file));
            libraries.extend(jars);
            if !resources.is_empty() {
                let (root, launch) = (self.package_dir(package)?, self.dir.launch_dir());
                let to = launch.join(format!("resources-{}.jar", libraries.len()));
                let created = self.dir.create().and_then(|()| fs::create_dir_all(&launch));
                created.and_then(|()| write_resources(&root, &resources, &to)).map_err(not_merged)?;
                libraries.push(to);
            }
        }
        if self.is_python() {
            libraries.push(self.python_jar(home)?);
        }
        if libraries.is_empty() {
            return Ok(jar);
        }
        let whole = self.dir.launch_dir().join(MERGED_JAR);
        self.dir.create().and_then(|()| fs::create_dir_all(self.dir.launch_dir())).map_err(not_merged)?;
        with_libraries(&jar, &libraries, &whole).map_err(not_merged)?;
        Ok(whole)
    }

    /// Lets a Python program import its files as if its working directory were on the module path.
    pub(super) fn add_python_modules(&self, settings: &mut Vec<Setting>) {
        if !self.is_python() {
            return;
        }
        let has_modules = |package: &&PackageRef| {
            self.files_of(package)
                .unwrap_or_default()
                .iter()
                .any(|file| file.extension() == Some("py".as_ref()))
        };
        let roots = self
            .job
            .file_packages()
            .iter()
            .filter(has_modules)
            .filter_map(|package| self.package_dir(package).ok());
        let stated = settings.extract_if(.., |(key, _)| key == PYTHON_FILES).map(|(_, value)| value);
        let all = Vec::from_iter(stated.chain(roots.map(|root| root.display().to_string())));
        if !all.is_empty() {
            settings.push((PYTHON_FILES.to_owned(), all.join(",")));
        }
    }

    fn is_python(&self) -> bool {
        self.job.spec.entry_class.as_deref().and_then(Script::of_class) == Some(Script::Python)
    }

    fn python_jar(&self, home: Option<&Path>) -> Result<PathBuf, LaunchError> {
        let mut optional =
            home.and_then(|home| home.join("opt").read_dir().ok()).into_iter().flatten().flatten();
        let found = optional.find(|entry| entry.file_name().to_string_lossy().starts_with("flink-python"));
        let missing =
            || LaunchError::Flink(failure(ExitClass::NoFlink, self.no_flink("opt/ has no flink-python JAR")));
        Ok(found.ok_or_else(missing)?.path())
    }
}

fn not_merged(error: impl Display) -> Exit {
    failure(ExitClass::PackageError, format!("failed to add the job's packages to its JAR: {error}"))
}
