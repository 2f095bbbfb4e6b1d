//! Deploys a local file as a package, for `metactl run submit -C FILE.jar`.
//!
//! The package's name and version are derived from the file's name and content. Repeating the command therefore submits
//! an identical run, and does not upload the file again. Other users may be able to read the package, so a dispatcher checks
//! the request that needs it first.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use records::{
    Scope, UnitId,
    nodes::dispatcher_without,
    packages::{content_version, ready_package},
    record::Capability,
};

use super::{
    deploy::Deployment,
    files::{self, Content, ListedFile},
};
use crate::{client::Client, exit::Failure};

/// Maximum number of characters of the file name that the package name includes.
const MAX_NAME_PART: usize = 100;

/// Timeout for deploying one file.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A class path whose local files are not deployed yet.
#[derive(Default)]
pub struct ClassPath {
    packages: Vec<String>,
    files: Vec<LocalFile>,
}

struct LocalFile {
    path: PathBuf,
    deployment: Deployment,
    is_ready: bool,
}

impl ClassPath {
    /// Reads the entries, each of which has a local file or names a package. It changes nothing.
    pub async fn read(client: Client<'_>, entries: Vec<(String, Option<PathBuf>)>) -> Result<Self, Failure> {
        let mut class_path = Self::default();
        for (text, path) in entries {
            let Some(path) = path else {
                class_path.packages.push(text);
                continue;
            };
            let (unit, content) = read(&path, client.globals.team.as_deref()).await?;
            let is_ready = ready_package(&client.load(Scope::package(&unit)).await?, &unit).is_ok();
            class_path.packages.push(unit.to_string());
            let deployment = Deployment {
                unit,
                content,
                nodes: "all".to_owned(),
                timeout: TIMEOUT,
                waits: true,
                is_private: true,
            };
            class_path.files.push(LocalFile { path, deployment, is_ready });
        }
        Ok(class_path)
    }

    /// Returns the field `packages` of a run.
    pub fn packages(&self) -> Option<Vec<String>> {
        Some(self.packages.clone()).filter(|packages| !packages.is_empty())
    }

    fn missing(&self) -> impl Iterator<Item = &LocalFile> {
        self.files.iter().filter(|file| !file.is_ready)
    }

    /// Returns the parameter `to-upload` of a dry run: the packages that do not exist yet.
    fn to_upload(&self) -> Option<String> {
        self.missing()
            .map(|file| file.deployment.unit.to_string())
            .reduce(|list, next| format!("{list},{next}"))
    }

    /// Says what a dry run would deploy, and returns its parameter `to-upload`.
    pub fn announce(&self) -> Option<String> {
        for LocalFile { path, deployment, .. } in self.missing() {
            eprintln!("{} would be deployed as package {}", path.display(), deployment.unit);
        }
        self.to_upload()
    }

    /// Deploys the files if `check` succeeds, which gets the parameter `to-upload`. The check is left out while a
    /// dispatcher lacks the capability for it.
    pub async fn deploy<T>(
        &self,
        client: Client<'_>,
        capability: Capability,
        check: impl AsyncFnOnce(Option<String>) -> Result<T, Failure>,
    ) -> Result<(), Failure> {
        if self.missing().next().is_some()
            && dispatcher_without(&client.load(Scope::nodes()).await?, capability)?.is_none()
        {
            Box::pin(check(self.to_upload())).await?;
        }
        for LocalFile { path, deployment, .. } in &self.files {
            deployment.deploy(client).await?;
            eprintln!(
                "{} is deployed as package {}, which is removed when no job needs it",
                path.display(),
                deployment.unit
            );
        }
        Ok(())
    }
}

async fn read(file: &Path, team: Option<&str>) -> Result<(UnitId, Content), Failure> {
    // The JVM only reads the file, and its mode must not change the package.
    let content = files::read(&[file.to_owned()]).await?.without_modes();
    icp_store::check_path(&content.files[0].path).map_err(|error| Failure::usage(error.to_string()))?;
    Ok((unit_of(&content.files[0], team)?, content))
}

fn unit_of(file: &ListedFile, team: Option<&str>) -> Result<UnitId, Failure> {
    let plain =
        |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c.to_ascii_lowercase() } else { '_' };
    // Teams do not share these packages, because one may be private.
    let path = team.map_or_else(|| file.path.clone(), |team| format!("{team}-{}", file.path));
    let name: String = path.chars().take(MAX_NAME_PART).map(plain).collect();
    let version = &content_version(&file.path, &file.blake3);
    // The prefix avoids collisions with user-chosen names, and makes reserved names such as `con.jar` valid.
    Ok(UnitId::new(&format!("cp-{name}"), version)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(path: &str, bytes: &str) -> UnitId {
        let file = ListedFile {
            path: path.to_owned(),
            size: bytes.len() as u64,
            blake3: blake3::hash(bytes.as_bytes()).to_hex().to_string(),
            executable: None,
            at: path.into(),
        };
        unit_of(&file, None).unwrap()
    }

    #[test]
    fn name_and_bytes_make_the_package() {
        let lib = unit("lib-1.0.jar", "one");
        assert_eq!(lib.name, "cp-lib-1.0.jar");
        assert_eq!(lib, unit("lib-1.0.jar", "one"));
        assert_ne!(lib.version, unit("lib-1.0.jar", "two").version);
        // Another path in the package is another package.
        assert_ne!(unit("a b.jar", "one"), unit("a_b.jar", "one"));
        assert_ne!(unit("Lib.jar", "one"), unit("lib.jar", "one"));
    }

    #[test]
    fn every_file_name_makes_a_package_name() {
        for path in ["con.jar", "-x.jar", "../a.jar", "ü.jar", &"x".repeat(255), "a:b"] {
            assert!(unit(path, "one").name.starts_with("cp-"), "{path}");
        }
    }
}
