//! Writes and reads package archives. An archive is a tar file whose first entry, `package.json`, lists each file with
//! its size and BLAKE3 hash. The files follow under `files/`. An entry that is unlisted or differs from the list is
//! rejected.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufReader, BufWriter, Read, Seek as _, Write as _},
    path::{Path, PathBuf},
};

use ctl_client::{
    client::{
        Sink,
        packages::{Content, ListedFile},
    },
    exit::Failure,
    local::private,
};
use serde::{Deserialize, Serialize};
use tar::EntryType;

/// Name of the first entry.
const LIST: &str = "package.json";
/// Path prefix of the package's files in the archive.
const FILES: &str = "files/";
/// Format version of an archive without executable files or empty directories.
const FORMAT: u32 = 1;
/// Version of an archive with executable files or empty directories, which an older metactl must not import.
const FORMAT_WITH_MODES: u32 = 2;
/// Maximum size of `package.json`.
const MAX_LIST_BYTES: u64 = 64 << 20;
/// Size of the buffers for reading and writing.
const CHUNK_BYTES: usize = 256 * 1024;
/// The content of an entry is padded to a multiple of this size.
const BLOCK_BYTES: u64 = 512;

/// The content of `package.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct List {
    /// The format version.
    v: u32,
    /// The package's name in the cluster that exported it.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// The digest of the package's manifest.
    pub digest: String,
    /// The package's files and empty directories.
    #[serde(flatten)]
    pub content: Content,
}

impl List {
    /// Describes a package in the oldest format version that can represent it.
    pub(crate) fn new(name: &str, version: &str, digest: &str, content: Content) -> Self {
        let v = if content.has_modes() { FORMAT_WITH_MODES } else { FORMAT };
        Self { v, name: name.into(), version: version.into(), digest: digest.into(), content }
    }
}

/// Writes an archive to a `.partial` file and renames it when it is complete. Dropping it earlier deletes the file.
pub(crate) struct Writer {
    builder: Option<tar::Builder<BufWriter<File>>>,
    partial: PathBuf,
    target: PathBuf,
}

impl Writer {
    /// Starts the archive next to `target`, which must not exist.
    pub(crate) fn begin(target: &Path, list: &List) -> Result<Self, Failure> {
        if target.exists() {
            return Err(Failure::usage(format!("{} already exists: choose another name", target.display())));
        }
        let mut name = target.as_os_str().to_owned();
        name.push(".partial");
        let partial = PathBuf::from(name);
        let file = private::create_file(&partial).map_err(|error| Failure::of_file(&partial, error))?;
        let builder = tar::Builder::new(BufWriter::with_capacity(CHUNK_BYTES, file));
        let mut writer = Self { builder: Some(builder), partial, target: target.to_owned() };
        let text = serde_json::to_vec_pretty(list).expect("the file list serializes to JSON");
        writer.append(LIST, (EntryType::Regular, 0o644), text.len() as u64, text.as_slice())?;
        for directory in &list.content.directories {
            writer.append(
                &format!("{FILES}{directory}/"),
                (EntryType::Directory, 0o755),
                0,
                std::io::empty(),
            )?;
        }
        Ok(writer)
    }

    /// Appends a file. `fill` must fail unless it has written exactly that file.
    pub(crate) async fn add(
        &mut self,
        file: &ListedFile,
        fill: impl AsyncFnOnce(&mut dyn Sink) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mode = if file.executable == Some(true) { 0o755 } else { 0o644 };
        // Only the header, because the builder could not start the content again after a failed download.
        self.append(
            &format!("{FILES}{}", file.path),
            (EntryType::Regular, mode),
            file.size,
            std::io::empty(),
        )?;
        let archive = self.builder.as_mut().expect("nothing is appended to a finished archive").get_mut();
        let mut entry = EntryContent { archive, path: &self.partial, written: 0 };
        fill(&mut entry).await?;
        let padding = file.size.next_multiple_of(BLOCK_BYTES) - file.size;
        entry.append(&[0; BLOCK_BYTES as usize][..padding as usize])
    }

    /// Syncs the archive and renames it to its target.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        let failed = |error: std::io::Error| Failure::of_file(&self.partial, error);
        let builder = self.builder.take().expect("an archive is finished only once");
        let mut file = builder.into_inner().map_err(failed)?;
        file.flush().and_then(|()| file.get_ref().sync_all()).map_err(failed)?;
        std::fs::rename(&self.partial, &self.target).map_err(failed)
    }

    fn append(
        &mut self,
        name: &str,
        (kind, mode): (EntryType, u32),
        size: u64,
        bytes: impl Read,
    ) -> Result<(), Failure> {
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(mode);
        header.set_entry_type(kind);
        let builder = self.builder.as_mut().expect("nothing is appended to a finished archive");
        // `append_data` sets the checksum and supports names that do not fit in a tar header.
        builder.append_data(&mut header, name, bytes).map_err(|error| Failure::of_file(&self.partial, error))
    }
}

/// Receives the content of the archive's last entry.
struct EntryContent<'a> {
    archive: &'a mut BufWriter<File>,
    path: &'a Path,
    written: i64,
}

impl Sink for EntryContent<'_> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.written += bytes.len() as i64;
        self.archive.write_all(bytes).map_err(|error| Failure::of_file(self.path, error))
    }

    /// The next attempt overwrites the discarded bytes, which are never more than the file has.
    fn restart(&mut self) -> Result<(), Failure> {
        let written = std::mem::take(&mut self.written);
        self.archive.seek_relative(-written).map_err(|error| Failure::of_file(self.path, error))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // This fails harmlessly after `finish`, which has renamed the file.
        let _ = std::fs::remove_file(&self.partial);
    }
}

/// Extracts an archive into the directory `into`, and verifies each file's size and hash. Files are named by number,
/// never by a path from the archive.
pub(crate) fn unpack(archive: &Path, into: &Path) -> Result<List, Failure> {
    let reject = |reason: String| Failure::usage(format!("{}: {reason}", archive.display()));
    let broken = |error: std::io::Error| reject(format!("not a complete tar archive: {error}"));
    let file = File::open(archive).map_err(|error| reject(error.to_string()))?;
    let mut tar = tar::Archive::new(BufReader::new(file));
    let mut entries = tar.entries().map_err(broken)?;
    let first = entries.next().ok_or_else(|| reject("the archive is empty".into()))?.map_err(broken)?;
    let mut list = read_list(first).map_err(reject)?;
    let mut left: BTreeMap<String, usize> = BTreeMap::new();
    for (number, file) in list.content.files.iter().enumerate() {
        if left.insert(file.path.clone(), number).is_some() {
            return Err(reject(format!("{LIST} lists {} twice", file.path)));
        }
    }
    for entry in entries {
        let mut entry = entry.map_err(broken)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let directory = name.strip_prefix(FILES).map(|path| path.trim_end_matches('/'));
        if entry.header().entry_type().is_dir()
            && list.content.directories.iter().any(|it| Some(it.as_str()) == directory)
        {
            continue;
        }
        let number = name.strip_prefix(FILES).and_then(|path| left.remove(path));
        let Some(number) = number.filter(|_| entry.header().entry_type() == EntryType::Regular) else {
            return Err(reject(format!(
                "{name} is not listed in {LIST}, is a duplicate, or is not a regular file"
            )));
        };
        let listed = &mut list.content.files[number];
        listed.at = into.join(number.to_string());
        extract(&mut entry, listed).map_err(reject)?;
    }
    match left.into_keys().next() {
        Some(missing) => Err(reject(format!("{missing} is missing: the archive is truncated"))),
        None => Ok(list),
    }
}

fn read_list(entry: impl Read) -> Result<List, String> {
    let mut text = Vec::new();
    entry.take(MAX_LIST_BYTES).read_to_end(&mut text).map_err(|error| error.to_string())?;
    let list: List = serde_json::from_slice(&text).map_err(|error| {
        format!("not an archive from metactl icp export: its first entry is not a valid {LIST}: {error}")
    })?;
    if !(FORMAT..=FORMAT_WITH_MODES).contains(&list.v) {
        return Err(format!(
            "archive format {} is not supported; this metactl supports {FORMAT} and {FORMAT_WITH_MODES}",
            list.v
        ));
    }
    Ok(list)
}

/// Writes an entry to the file's local path, and verifies its size and hash.
fn extract(entry: &mut impl Read, listed: &ListedFile) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", listed.path);
    let mut file = File::create_new(&listed.at).map_err(failed)?;
    let (mut hasher, mut size, mut chunk) = (blake3::Hasher::new(), 0, vec![0; CHUNK_BYTES]);
    loop {
        let read = entry.read(&mut chunk).map_err(failed)?;
        if read == 0 {
            break;
        }
        hasher.update(&chunk[..read]);
        size += read as u64;
        file.write_all(&chunk[..read]).map_err(failed)?;
    }
    if size != listed.size || hasher.finalize().to_hex().as_str() != listed.blake3 {
        return Err(format!("{} is damaged: its size or hash differs from {LIST}", listed.path));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn listed(path: &str, bytes: &[u8], dir: &Path) -> ListedFile {
        let at = dir.join(path.replace('/', "_"));
        std::fs::write(&at, bytes).unwrap();
        let blake3 = blake3::hash(bytes).to_hex().to_string();
        ListedFile { path: path.into(), size: bytes.len() as u64, blake3, executable: None, at }
    }

    fn content(files: Vec<ListedFile>) -> Content {
        Content { files, directories: Vec::new() }
    }

    fn write(target: &Path, list: &List, entries: &[&ListedFile]) {
        let mut writer = Writer::begin(target, list).unwrap();
        for file in entries {
            let content = std::fs::read(&file.at).unwrap();
            let added = writer.add(file, async |entry| {
                // A download starts again after a checksum mismatch.
                entry.append(&vec![b'x'; content.len()])?;
                entry.restart()?;
                entry.append(&content)
            });
            added.now_or_never().unwrap().unwrap();
        }
        writer.finish().unwrap();
    }

    fn rejected(archive: &Path) -> String {
        let into = tempfile::tempdir().unwrap();
        let failure = unpack(archive, into.path()).unwrap_err();
        assert_eq!(failure.code, ctl_client::exit::USAGE, "{failure}");
        failure.to_string()
    }

    #[test]
    fn what_is_written_is_read_and_names_are_as_long_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let long = format!("{}/{}.jar", "d".repeat(120), "f".repeat(120));
        let files = vec![listed("a.jar", b"one", dir.path()), listed(&long, b"", dir.path())];
        let list = List::new("lib", "1.0", "d", content(files.clone()));
        let target = dir.path().join("lib.tar");
        write(&target, &list, &files.iter().collect::<Vec<_>>());
        let into = tempfile::tempdir().unwrap();
        let read = unpack(&target, into.path()).unwrap();
        assert_eq!((read.name.as_str(), read.version.as_str(), read.content.files.len()), ("lib", "1.0", 2));
        assert_eq!(std::fs::read(&read.content.files[0].at).unwrap(), b"one");
        assert_eq!(read.content.files[1].path, long);
        assert!(Writer::begin(&target, &list).is_err(), "an archive is never overwritten");
        drop(Writer::begin(&dir.path().join("other.tar"), &list).unwrap());
        assert!(!dir.path().join("other.tar.partial").exists(), "nothing is left of half an archive");
    }

    #[test]
    fn the_stored_list_with_modes_is_read() {
        let list = read_list(include_bytes!("../../../../testdata/package-v2.json").as_slice()).unwrap();
        let executable: Vec<_> = list.content.files.iter().map(|file| file.executable).collect();
        assert_eq!(
            (executable, list.content.directories),
            (vec![Some(true), None], vec!["var/log".to_owned()])
        );
    }

    #[test]
    fn what_is_not_as_listed_is_rejected_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (listed("a.jar", b"one", dir.path()), listed("../b.jar", b"two", dir.path()));
        let list = List::new("lib", "1.0", "d", content(vec![a.clone()]));
        let case = |name: &str, list: &List, entries: &[&ListedFile]| {
            let target = dir.path().join(name);
            write(&target, list, entries);
            rejected(&target)
        };
        assert!(case("cut", &list, &[]).contains("a.jar is missing"));
        assert!(case("twice", &list, &[&a, &a]).contains("is a duplicate"));
        let renamed = ListedFile { path: "b.jar".into(), ..b.clone() };
        assert!(case("more", &list, &[&a, &renamed]).contains("files/b.jar is not listed in package.json"));
        let other = ListedFile { blake3: blake3::hash(b"other").to_hex().to_string(), ..a.clone() };
        let damaged = List { content: content(vec![other.clone()]), ..list.clone() };
        assert!(case("damaged", &damaged, &[&other]).contains("a.jar is damaged"));
        let double = List { content: content(vec![a.clone(), a.clone()]), ..list.clone() };
        assert!(case("double", &double, &[&a]).contains("lists a.jar twice"));
        let newer = List { v: 3, ..list.clone() };
        assert!(case("newer", &newer, &[&a]).contains("format 3"));
        let no_tar = dir.path().join("no-tar");
        std::fs::write(&no_tar, "PK and more").unwrap();
        rejected(&no_tar);
        rejected(&dir.path().join("nosuch"));
    }
}
