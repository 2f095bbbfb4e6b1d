//! Reads and writes JARs. The reader accepts every archive and manifest that the JVM accepts, and resolves
//! ambiguities, such as duplicate entries, in the same way.

mod archive;
mod content;
mod directory;
mod manifest;
mod script;
#[cfg(test)]
mod tests;
mod write;

use std::io::{Read, Seek};

pub use archive::{Archive, NestedJar, class_file};
pub use content::content_digest;
pub use manifest::Manifest;
pub use script::Script;
pub use write::write_resources;
pub use write::{with_libraries, write_manifest_only};

/// The result of inspecting an uploaded file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JarInfo {
    /// True if the file is a readable archive.
    pub is_archive: bool,
    /// The manifest's `program-class` (a comma list) or else its `Main-Class`.
    pub entry_classes: Vec<String>,
}

/// Reads the entry classes of a file. A file that is not a JAR has none.
pub fn inspect(file: impl Read + Seek) -> JarInfo {
    let Ok(archive) = Archive::open(file) else { return JarInfo::default() };
    JarInfo { is_archive: true, entry_classes: archive.manifest().entry_classes() }
}

/// Returns whether a JAR contains a class, named with dots or slashes, or `None` if the file is not a readable archive.
pub fn holds_class(file: impl Read + Seek, class: &str) -> Option<bool> {
    Archive::open(file).and_then(|mut archive| archive.holds_class(class)).ok()
}
