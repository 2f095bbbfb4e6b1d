//! Recognizes another build of the same JAR, whose entries have other timestamps or another order.

use std::io::{self, Read, Seek};

use super::archive::{MANIFEST_PATH, is_nested_jar};
use super::directory::{Directory, Entry};

/// Bounds the memory for sorting.
const MAX_ENTRIES: usize = 500_000;
const MAX_PROPERTIES_BYTES: u64 = 1024;

struct Listed {
    /// `None` for the entries whose order has an effect.
    sort_key: Option<[u8; 32]>,
    name_hash: [u8; 32],
    is_maven_properties: bool,
    entry: Entry,
}

/// Returns a hash of the names and contents of a JAR's entries, or `None` if the file is no ordinary JAR.
///
/// Deployments and schedules store the result, so it must never change. Contents are hashed in their compressed form,
/// which bounds the work by the size of the file.
pub fn content_digest(mut file: impl Read + Seek) -> Option<String> {
    let directory = Directory::locate(&mut file).ok()?;
    let mut entries = Vec::new();
    let mut stored_bytes = 0_u64;
    let list = |name: &[u8], entry: Entry| {
        stored_bytes = stored_bytes.saturating_add(entry.compressed_bytes);
        if entries.len() <= MAX_ENTRIES {
            entries.push(Listed::of(name, entry));
        }
    };
    directory.scan(&mut file, list).ok()?;
    let has_overlaps = stored_bytes > directory.start;
    if entries.len() > MAX_ENTRIES || has_overlaps {
        return None;
    }
    // The sort is stable, because the last of several entries with one name counts.
    entries.sort_by_key(|listed| listed.sort_key);
    let mut hasher = blake3::Hasher::new_derive_key("metastore JAR content 1");
    for listed in entries {
        hasher.update(&listed.name_hash).update(listed.content_hash(&mut file).ok()?.as_bytes());
    }
    Some(hasher.finalize().to_hex().to_string())
}

impl Listed {
    fn of(name: &[u8], entry: Entry) -> Self {
        let name_hash = *blake3::hash(name).as_bytes();
        let has_order = is_nested_jar(name) || name.eq_ignore_ascii_case(MANIFEST_PATH.as_bytes());
        let is_maven_properties = name.starts_with(b"META-INF/maven/") && name.ends_with(b"/pom.properties");
        Self {
            sort_key: if has_order { None } else { Some(name_hash) },
            name_hash,
            is_maven_properties,
            entry,
        }
    }

    fn content_hash(&self, file: &mut (impl Read + Seek)) -> io::Result<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        let mut text = Vec::new();
        if self.is_maven_properties
            && self.entry.open(file)?.take(MAX_PROPERTIES_BYTES).read_to_end(&mut text)?
                < MAX_PROPERTIES_BYTES as usize
        {
            // Maven writes the time of the build into a comment.
            for line in text.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#")) {
                hasher.update(line);
            }
        } else {
            hasher.update(&self.entry.method.to_le_bytes());
            io::copy(&mut self.entry.open_compressed(file)?, &mut hasher)?;
        }
        Ok(hasher.finalize())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write as _};

    use super::*;
    use crate::jar::write::stored;

    const POM: &str = "META-INF/maven/a/b/pom.properties";

    fn digest(year: u16, files: &[(&str, &str)]) -> String {
        let time = zip::DateTime::from_date_and_time(year, 1, 1, 0, 0, 0).unwrap();
        let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (name, text) in files {
            writer.start_file(*name, stored().last_modified_time(time)).unwrap();
            writer.write_all(text.as_bytes()).unwrap();
        }
        content_digest(writer.finish().unwrap()).unwrap()
    }

    #[test]
    fn a_rebuild_has_the_same_digest() {
        let first = digest(2020, &[("A.class", "a"), ("B.class", "b"), (POM, "#Monday\nversion=1\n")]);
        assert_eq!(first, digest(2021, &[(POM, "#Friday\nversion=1\n"), ("B.class", "b"), ("A.class", "a")]));
        assert_eq!(first, "265fa7e8697cb268dd15193b5141ff775169c49634af009e1e775a4e609a77f8");
    }

    #[test]
    fn whatever_a_job_could_notice_changes_the_digest() {
        let jars: [&[(&str, &str)]; 7] = [
            &[("A", "a"), ("B", "b")],
            &[("A", "b"), ("B", "a")],
            &[("A", "a"), ("C", "b")],
            &[(POM, "version=1")],
            &[(POM, "version=2")],
            &[("lib/a.jar", "a"), ("lib/b.jar", "b")],
            &[("lib/b.jar", "b"), ("lib/a.jar", "a")],
        ];
        assert_eq!(std::collections::BTreeSet::from(jars.map(|files| digest(2020, files))).len(), jars.len());
        assert_eq!(content_digest(Cursor::new("SELECT 1")), None);
    }
}
