//! Deploys a local file as a package, for `metactl run submit -C FILE.jar`.
//!
//! The package's name and version are derived from the file's name and content. Repeating the command therefore submits
//! an identical run, and does not upload the file again.

use std::{path::Path, time::Duration};

use records::{
    Scope, UnitId,
    packages::{content_version, ready_package},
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

impl Client<'_> {
    /// Deploys `file` unless its package already exists, and returns the package's id.
    pub async fn deploy_file(self, file: &Path) -> Result<UnitId, Failure> {
        let (unit, content) = read(file, self.globals.team.as_deref()).await?;
        let deployment = Deployment {
            unit,
            content,
            nodes: "all".to_owned(),
            timeout: TIMEOUT,
            waits: true,
            is_private: true,
        };
        deployment.deploy(self).await?;
        eprintln!(
            "{} is deployed as package {}, which is removed when no job needs it",
            file.display(),
            deployment.unit
        );
        Ok(deployment.unit)
    }

    /// Returns the id that [`Self::deploy_file`] would, and true if that package is READY. It changes nothing.
    pub async fn preview_file(self, file: &Path) -> Result<(UnitId, bool), Failure> {
        let (unit, _) = read(file, self.globals.team.as_deref()).await?;
        let is_ready = ready_package(&self.load(Scope::package(&unit)).await?, &unit).is_ok();
        Ok((unit, is_ready))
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
