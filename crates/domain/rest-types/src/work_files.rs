//! Defines the listing of a job's working directory, and the paths in it.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One page of a directory's entries, or the single entry of a path that is not a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct WorkFiles {
    /// The number of the attempt.
    pub attempt: u32,
    /// The node that has the files.
    pub node: String,
    /// The entries. Each page is sorted by path, but the pages of a directory are in no order.
    pub entries: Vec<WorkFile>,
    /// The `cursor` of the next page, if there is one.
    pub next: Option<String>,
    /// True if the node has deleted some of the attempt's files to free disk space.
    pub trimmed: bool,
}

impl WorkFiles {
    /// The most entries of one page.
    pub const MAX_ENTRIES: usize = 1000;
}

/// An entry of a job's working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct WorkFile {
    /// The path, relative to the working directory.
    pub path: String,
    /// What the entry is.
    pub kind: WorkFileKind,
    /// The size of a file in bytes. It is 0 for every other kind.
    pub size: u64,
    /// When the entry was last modified, in Unix milliseconds by the node's clock.
    pub modified_at_ms: u64,
}

/// What an entry is. Only a `file` can be downloaded, and only a `directory` can be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WorkFileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Link,
    /// A FIFO, a socket or a device.
    Special,
    /// A file or directory that the job's user does not own.
    Foreign,
    /// One of the run's secret files.
    Secret,
    /// An entry whose name contains the value of a secret.
    MaskedName,
    /// An entry whose name is not UTF-8.
    InvalidName,
}

impl WorkFileKind {
    /// Describes the kind, to complete "PATH is ...".
    pub fn description(self) -> &'static str {
        match self {
            Self::File => "a file",
            Self::Directory => "a directory",
            Self::Link => "a symbolic link",
            Self::Special => "a FIFO, a socket or a device",
            Self::Foreign => "not owned by the job's user",
            Self::Secret => "a secret file",
            Self::MaskedName => "named with the value of a secret",
            Self::InvalidName => "not named in UTF-8",
        }
    }
}

/// A path that stays inside a working directory. The empty path is that directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct WorkPath(String);

impl WorkPath {
    const MAX_BYTES: usize = 4096;

    /// Returns the path, without `.` and without empty components.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the components.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.split('/').filter(|name| !name.is_empty())
    }

    /// Returns the directory that has this path, and the last component. Both are empty for the working directory.
    pub fn split(&self) -> (Self, &str) {
        let (parent, name) = self.0.rsplit_once('/').unwrap_or(("", &self.0));
        (Self(parent.to_owned()), name)
    }
}

impl FromStr for WorkPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > Self::MAX_BYTES {
            return Err(format!("expected at most {} bytes, found {}", Self::MAX_BYTES, text.len()));
        }
        let names = Vec::from_iter(text.split('/').filter(|name| !matches!(*name, "" | ".")));
        if text.starts_with('/') || text.contains('\0') || names.contains(&"..") {
            return Err(format!(
                "expected a path relative to the working directory, without \"..\", found {text:?}"
            ));
        }
        Ok(Self(names.join("/")))
    }
}

impl TryFrom<String> for WorkPath {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Quotes the path, and escapes what a terminal or a log would interpret.
impl fmt::Display for WorkPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", if self.0.is_empty() { "." } else { self.as_str() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_normalized_and_cannot_leave_the_directory() {
        for (text, path) in [("", ""), (".", ""), ("./out//a.csv/", "out/a.csv"), (" ..a\\b ", " ..a\\b ")] {
            assert_eq!(text.parse::<WorkPath>().unwrap().as_str(), path);
        }
        for text in ["..", "a/../b", "/a", "a\0", &"a/".repeat(2049)] {
            assert!(text.parse::<WorkPath>().is_err(), "{text:?}");
        }
    }
}
