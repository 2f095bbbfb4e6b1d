//! Lists and hashes the local files of a package.

use std::{
    collections::BTreeMap,
    fs::File,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::walk::Walk;
use crate::{exit::Failure, show};

/// The only permission bit that a package records.
const OWNER_EXECUTE: u32 = 0o100;

/// The content of a package.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Content {
    /// The regular files.
    pub files: Vec<ListedFile>,
    /// The paths of the empty directories.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
}

impl Content {
    /// True if a file is executable or a directory is empty.
    pub fn has_modes(&self) -> bool {
        !self.directories.is_empty() || self.files.iter().any(|file| file.executable == Some(true))
    }

    /// Returns only the paths and bytes of the files.
    pub fn without_modes(mut self) -> Self {
        self.files.iter_mut().for_each(|file| file.executable = None);
        Self { files: self.files, directories: Vec::new() }
    }
}

/// A local file of a package, as an archive's list stores it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedFile {
    /// The path inside the package.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The BLAKE3 hash of the content, in hexadecimal.
    pub blake3: String,
    /// Whether its owner may execute it; `None` if that is not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub executable: Option<bool>,
    /// The path on this machine.
    #[serde(skip)]
    pub at: PathBuf,
}

/// Hashes every file at or below `paths`, and lists the empty directories below them.
pub async fn read(paths: &[PathBuf]) -> Result<Content, Failure> {
    read_without(paths, &[]).await
}

/// Like [`read`], without the entries of directories that have a `skipped` name.
pub(super) async fn read_without(paths: &[PathBuf], skipped: &[&str]) -> Result<Content, Failure> {
    let (files, directories) = collect(paths, skipped)?;
    let hashing = tokio::task::spawn_blocking(move || {
        files.iter().map(|(path, at)| hash(path, at, || ())).collect::<Result<Vec<_>, _>>()
    });
    Ok(Content { files: hashing.await.map_err(|error| Failure::failed(error.to_string()))??, directories })
}

/// Hashes a file, and fails if it changes meanwhile. Tests use `after` to change it before the second `stat`.
fn hash(path: &str, at: &Path, after: impl FnOnce()) -> Result<ListedFile, Failure> {
    let failed = |error: std::io::Error| Failure::of_file(at, error);
    let mut file = File::open(at).map_err(failed)?;
    let before = file.metadata().map_err(failed)?;
    let mut hasher = blake3::Hasher::new();
    let size = hasher.update_reader(&mut file).map_err(failed)?.count();
    after();
    let now = file.metadata().map_err(failed)?;
    let state = |of: &std::fs::Metadata| (of.len(), of.mtime(), of.mtime_nsec(), of.ctime(), of.ctime_nsec());
    if state(&before) != state(&now) || size != now.len() {
        return Err(Failure::failed(format!("{} changed while it was read: try again", at.display())));
    }
    let blake3 = hasher.finalize().to_hex().to_string();
    Ok(ListedFile {
        path: path.to_owned(),
        size,
        blake3,
        executable: Some(now.mode() & OWNER_EXECUTE != 0),
        at: at.to_owned(),
    })
}

/// Returns the files by their path in the package, and the empty directories. A duplicate path is an error.
fn collect(paths: &[PathBuf], skipped: &[&str]) -> Result<(BTreeMap<String, PathBuf>, Vec<String>), Failure> {
    let (mut files, mut directories) = (BTreeMap::new(), Vec::new());
    for path in paths {
        let base = if path.is_dir() { path.as_path() } else { path.parent().unwrap_or(Path::new("")) };
        let walk = Walk::of(path, skipped)?;
        for (link, target) in &walk.outside_links {
            let [link, target] = [link, target].map(|path| path.display());
            let text = format!(
                "{link} is a symbolic link that leaves its directory, so the package includes {target}"
            );
            eprintln!("warning: {}", show::one_line(&text));
        }
        for file in walk.found {
            let inside = file.strip_prefix(base).unwrap_or(&file);
            let name = inside
                .to_str()
                .ok_or_else(|| Failure::usage(format!("{}: the path is not valid UTF-8", file.display())))?
                .to_owned();
            if file.is_dir() {
                // An argument that is itself empty is the package's root.
                directories.extend(Some(name).filter(|name| !name.is_empty()));
            } else if files.insert(name.clone(), file).is_some() {
                return Err(Failure::usage(format!("two files would have the path {name} in the package")));
            }
        }
    }
    Ok((files, directories))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_tree_and_a_file_its_name() {
        let collect = |paths: &[PathBuf]| collect(paths, &[]);
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("a/b")).unwrap();
        std::fs::write(dir.path().join("a/b/c.jar"), "c").unwrap();
        std::fs::write(dir.path().join("d.jar"), "d").unwrap();
        let (all, _) = collect(&[dir.path().to_owned()]).unwrap();
        assert_eq!(all.keys().collect::<Vec<_>>(), ["a/b/c.jar", "d.jar"]);
        let (one, _) = collect(&[dir.path().join("a/b/c.jar")]).unwrap();
        assert_eq!(one.keys().collect::<Vec<_>>(), ["c.jar"]);
        assert!(collect(&[dir.path().to_owned(), dir.path().join("d.jar")]).is_err());
        assert!(collect(&[dir.path().join("nosuch")]).is_err());
    }

    #[test]
    fn files_are_hashed_and_a_changed_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().join("d.jar");
        std::fs::write(&at, "d").unwrap();
        let listed = hash("d.jar", &at, || ()).unwrap();
        assert_eq!((listed.size, listed.blake3), (1, blake3::hash(b"d").to_hex().to_string()));
        let changed = hash("d.jar", &at, || std::fs::write(&at, "dd").unwrap()).unwrap_err();
        assert!(changed.to_string().contains("d.jar changed while it was read"), "{changed}");
    }
}
