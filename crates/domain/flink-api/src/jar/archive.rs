//! Reads a JAR: its manifest, its classes and the JARs nested under `lib/`.

use std::collections::HashMap;
use std::io::{self, Read, Seek};

use super::directory::{Directory, Entry};
use super::manifest::Manifest;

/// JARs under `lib/` that one JAR may contain. Each takes a file and a descriptor when the job runs.
pub(crate) const MAX_NESTED_JARS: usize = 4096;
pub(super) const MANIFEST_PATH: &str = "META-INF/MANIFEST.MF";

/// An open JAR. Of entries with the same name, the last one counts, as in the JVM.
#[derive(Debug)]
pub struct Archive<R> {
    file: R,
    directory: Directory,
    manifest: Manifest,
    has_nested_jars: bool,
}

/// A JAR under `lib/` of another JAR.
#[derive(Debug, Clone)]
pub struct NestedJar {
    name: String,
    entry: Entry,
}

impl NestedJar {
    /// The entry's name. It is untrusted and may contain `..`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The larger of its compressed and its declared size. The content may be longer than declared.
    pub fn declared_bytes(&self) -> u64 {
        self.entry.bytes.max(self.entry.compressed_bytes)
    }
}

impl<R: Read + Seek> Archive<R> {
    /// Scans the central directory and reads the manifest. An unreadable manifest counts as an empty one.
    pub fn open(mut file: R) -> io::Result<Self> {
        let directory = Directory::locate(&mut file)?;
        let (mut manifest, mut has_nested_jars) = (None, false);
        directory.scan(&mut file, |name, entry| {
            has_nested_jars |= is_nested_jar(name);
            if name.eq_ignore_ascii_case(MANIFEST_PATH.as_bytes()) {
                manifest = Some(entry);
            }
        })?;
        let manifest = manifest.and_then(|entry| entry.open(&mut file).ok().map(Manifest::read));
        Ok(Self { file, directory, manifest: manifest.unwrap_or_default(), has_nested_jars })
    }

    /// The main section of its manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Whether it contains JARs under `lib/`.
    pub fn has_nested_jars(&self) -> bool {
        self.has_nested_jars
    }

    /// Whether it contains a class, named with dots or slashes. In a multi-release JAR, any Java version counts.
    pub fn holds_class(&mut self, class: &str) -> io::Result<bool> {
        let wanted = class_file(class);
        let multi_release =
            self.manifest.get("Multi-Release").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let mut found = false;
        self.directory.scan(&mut self.file, |name, _| {
            if let Some(prefix) = name.strip_suffix(wanted.as_bytes()) {
                found |= prefix.is_empty() || (multi_release && is_version_directory(prefix));
            }
        })?;
        Ok(found)
    }

    /// The JARs that Flink puts on the class path, in its order. Fails above `MAX_NESTED_JARS`.
    pub fn nested_jars(&mut self) -> io::Result<Vec<NestedJar>> {
        let (mut jars, mut index_of) = (Vec::<NestedJar>::new(), HashMap::new());
        self.directory.scan(&mut self.file, |name, entry| {
            if is_nested_jar(name) && jars.len() <= MAX_NESTED_JARS {
                let index = *index_of.entry(name.to_vec()).or_insert(jars.len());
                match jars.get_mut(index) {
                    Some(duplicate) => duplicate.entry = entry,
                    None => jars.push(NestedJar { name: String::from_utf8_lossy(name).into_owned(), entry }),
                }
            }
        })?;
        if jars.len() > MAX_NESTED_JARS {
            return Err(io::Error::other(format!("it has more than {MAX_NESTED_JARS} JARs under lib/")));
        }
        Ok(jars)
    }

    /// Opens the content of an entry. The caller must limit how much it reads.
    pub fn read(&mut self, path: &str) -> io::Result<impl Read + use<'_, R>> {
        let mut found = None;
        self.directory.scan(&mut self.file, |name, entry| {
            if name == path.as_bytes() {
                found = Some(entry);
            }
        })?;
        found.ok_or_else(|| io::Error::other(format!("the JAR has no {path}")))?.open(&mut self.file)
    }

    /// Opens the content of a nested JAR. The caller must limit how much it reads.
    pub fn read_nested(&mut self, jar: &NestedJar) -> io::Result<impl Read + use<'_, R>> {
        jar.entry.open(&mut self.file)
    }
}

/// The path of a class in a JAR or in a directory of classes.
pub fn class_file(class: &str) -> String {
    format!("{}.class", class.replace('.', "/"))
}

/// Flink's rule: any depth under `lib/`, and case-sensitive.
pub(super) fn is_nested_jar(name: &[u8]) -> bool {
    name.strip_prefix(b"lib/")
        .and_then(|rest| rest.strip_suffix(b".jar"))
        .is_some_and(|stem| !stem.is_empty())
}

fn is_version_directory(path: &[u8]) -> bool {
    let version = path.strip_prefix(b"META-INF/versions/").and_then(|rest| rest.strip_suffix(b"/"));
    version.is_some_and(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
}
