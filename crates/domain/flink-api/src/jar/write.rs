//! Writes JARs: a copy with libraries added, a JAR of resources, and a JAR that has only a manifest.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use super::archive::MANIFEST_PATH;
use super::directory::{Directory, write_end};

/// Bytes of a manifest line, without the leading space of a continuation and the line break.
const LINE_BYTES: usize = 69;

/// Writes a copy of a JAR with `libraries` added under `lib/`, where Flink looks for a program's own libraries.
///
/// The original entries and their directory are copied byte for byte, so this accepts every JAR that the JVM does.
pub fn with_libraries(jar: &Path, libraries: &[PathBuf], to: &Path) -> zip::result::ZipResult<()> {
    let mut source = File::open(jar)?;
    let original = Directory::locate(&mut source)?;
    let mut count = libraries.len() as u64;
    original.scan(&mut source, |_, _| count += 1)?;
    let mut whole = File::options().create(true).truncate(true).read(true).write(true).open(to)?;
    copy_range(&mut source, original.base, original.start - original.base, &mut whole)?;

    let mut writer = ZipWriter::new(&mut whole);
    for (number, library) in libraries.iter().enumerate() {
        // Two packages may have files of the same name, and Flink skips a name that ends in `.JAR`.
        let stem = library.file_stem().unwrap_or_default().to_string_lossy();
        writer.start_file(format!("lib/{number}-{stem}.jar"), stored().large_file(true))?;
        io::copy(&mut File::open(library)?, &mut writer)?;
    }
    writer.finish()?;

    // The writer's directory lists only the libraries: put the original one in front of it.
    let added = Directory::locate(&mut whole)?;
    let mut added_entries = Vec::new();
    copy_range(&mut whole, added.start, added.bytes, &mut added_entries)?;
    whole.set_len(added.start)?;
    whole.seek(SeekFrom::End(0))?;
    copy_range(&mut source, original.start, original.bytes, &mut whole)?;
    whole.write_all(&added_entries)?;
    write_end(&mut whole, count, added.start, original.bytes + added.bytes)?;
    Ok(whole.sync_all()?)
}

/// Writes a JAR with these files, under their paths below `root`.
pub fn write_resources(root: &Path, files: &[PathBuf], to: &Path) -> io::Result<()> {
    let names = || files.iter().filter_map(|file| file.strip_prefix(root).ok());
    let mut writer = ZipWriter::new(File::create(to)?);
    // A class loader finds a directory only if that has an entry.
    let directories = BTreeSet::from_iter(names().flat_map(|name| name.ancestors().skip(1)));
    for directory in directories.into_iter().filter(|directory| *directory != Path::new("")) {
        writer.add_directory(directory.to_string_lossy(), stored())?;
    }
    for name in names() {
        writer.start_file(name.to_string_lossy(), stored().large_file(true))?;
        io::copy(&mut File::open(root.join(name))?, &mut writer)?;
    }
    writer.finish()?;
    Ok(())
}

/// Writes a JAR whose only entry is a manifest with these main attributes. Values must not contain line breaks.
pub fn write_manifest_only<'a>(
    attributes: impl IntoIterator<Item = (&'a str, &'a str)>,
    to: &Path,
) -> io::Result<()> {
    let mut manifest = Vec::new();
    for (name, value) in attributes {
        // The JVM requires the name on one line, and joins bytes before it decodes them.
        manifest.extend_from_slice(format!("{name}: ").as_bytes());
        let (first, rest) =
            value.as_bytes().split_at(LINE_BYTES.saturating_sub(name.len() + 1).min(value.len()));
        manifest.extend_from_slice(first);
        for line in rest.chunks(LINE_BYTES) {
            manifest.extend_from_slice(b"\r\n ");
            manifest.extend_from_slice(line);
        }
        manifest.extend_from_slice(b"\r\n");
    }
    let mut writer = ZipWriter::new(File::create(to)?);
    writer.start_file(MANIFEST_PATH, stored())?;
    writer.write_all(&manifest)?;
    writer.finish()?;
    Ok(())
}

pub(super) fn stored() -> SimpleFileOptions {
    SimpleFileOptions::default().compression_method(CompressionMethod::Stored)
}

fn copy_range(from: &mut File, start: u64, bytes: u64, to: &mut impl Write) -> io::Result<u64> {
    from.seek(SeekFrom::Start(start))?;
    io::copy(&mut from.take(bytes), to)
}
