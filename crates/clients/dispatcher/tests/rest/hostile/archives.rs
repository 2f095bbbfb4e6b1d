//! Builds malicious ZIP archives byte by byte, and tests that a package stores them without unpacking them.

use std::io::{Cursor, Write};
use std::os::unix::fs::MetadataExt;

use super::rig::{TestServer, form};

/// One entry of an archive, as its local header and the central directory describe it.
#[derive(Clone)]
struct Entry {
    name: &'static str,
    content: Vec<u8>,
    /// The Unix file type and permissions.
    mode: u32,
    /// The general-purpose flags. Bit 0 means that the entry is encrypted.
    flags: u16,
    /// If set, `crc`, `size` and `local_name` replace the true values in the headers.
    crc: Option<u32>,
    size: Option<u32>,
    local_name: Option<&'static str>,
    /// Whether the entry points at the data of the first entry.
    overlaps: bool,
}

fn file(name: &'static str, content: &[u8]) -> Entry {
    Entry {
        name,
        content: content.to_vec(),
        mode: 0o100_644,
        flags: 0,
        crc: None,
        size: None,
        local_name: None,
        overlaps: false,
    }
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 };
        }
    }
    !crc
}

/// Builds an archive with uncompressed entries.
fn zip(entries: &[Entry]) -> Vec<u8> {
    let (mut bytes, mut directory) = (Vec::new(), Vec::new());
    for entry in entries {
        let offset = if entry.overlaps { 0 } else { bytes.len() as u32 };
        let size = entry.size.unwrap_or(entry.content.len() as u32);
        let crc = entry.crc.unwrap_or_else(|| crc32(&entry.content));
        // Both headers have: version 2.0, flags, method 0 (stored), time and date, the CRC, the compressed and the
        // uncompressed size, and the lengths of the name and of the extra field.
        let common_fields = |name: &str| {
            let (flags, zero) = (entry.flags.to_le_bytes(), [0; 4]);
            let numbers = [crc, size, size].map(u32::to_le_bytes).concat();
            [&[20, 0][..], &flags, &[0, 0], &zero, &numbers, &(name.len() as u16).to_le_bytes(), &[0, 0]]
                .concat()
        };
        if !entry.overlaps {
            let name = entry.local_name.unwrap_or(entry.name);
            bytes.extend([b"PK\x03\x04", &common_fields(name)[..], name.as_bytes(), &entry.content].concat());
        }
        // The central directory adds: comment length, disk, internal attributes, Unix mode, local header offset.
        let attributes = [&[0; 6][..], &(entry.mode << 16).to_le_bytes(), &offset.to_le_bytes()].concat();
        directory.extend(
            [b"PK\x01\x02\x14\x03", &common_fields(entry.name)[..], &attributes, entry.name.as_bytes()]
                .concat(),
        );
    }
    // The end record has 22 bytes. It gives the number of entries, and the size and offset of the central directory.
    let (count, start) = ((entries.len() as u16).to_le_bytes(), (bytes.len() as u32).to_le_bytes());
    let size = (directory.len() as u32).to_le_bytes();
    [&bytes[..], &directory, b"PK\x05\x06\0\0\0\0", &count, &count, &size, &start, &[0, 0]].concat()
}

/// Builds a ZIP bomb: a manifest that expands to 64 MiB.
fn bomb() -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    writer.start_file("META-INF/MANIFEST.MF", zip::write::SimpleFileOptions::default()).unwrap();
    (0..64).for_each(|_| writer.write_all(&[b'a'; 1 << 20]).unwrap());
    writer.finish().unwrap().into_inner()
}

/// Returns the malicious archives, each with a description of its defect.
pub(crate) fn archives() -> Vec<(&'static str, Vec<u8>)> {
    let manifest = || file("META-INF/MANIFEST.MF", b"Main-Class: Main\n");
    let link = |name| Entry { mode: 0o120_777, ..file(name, b"/etc/passwd") };
    let inner = zip(&[file("../../x", b"evil")]);
    let whole = zip(&[manifest()]);
    vec![
        ("a symbolic link", zip(&[link("link"), manifest()])),
        (
            "a link, and a file through it",
            zip(&[link("link"), file("link", b"evil"), file("link/x", b"evil")]),
        ),
        (
            "path traversal",
            zip(&[file("../../x", b"e"), file("/etc/x", b"e"), file("..\\x", b"e"), manifest()]),
        ),
        ("a directory and a file", zip(&[file("a/", b""), file("a", b"x"), manifest()])),
        (
            "duplicate names",
            zip(&[file("a", b"1"), file("a", b"2"), file("A", b"3"), manifest(), manifest()]),
        ),
        ("a bomb", bomb()),
        ("12,000 entries", zip(&vec![file("same", b""); 12_000])),
        ("entries that overlap", zip(&[manifest(), Entry { overlaps: true, ..manifest() }])),
        ("a nested archive", zip(&[file("inner.jar", &inner), manifest()])),
        ("a wrong checksum", zip(&[Entry { crc: Some(7), ..manifest() }])),
        ("a truncated end record", whole[..whole.len() - 10].to_vec()),
        ("only an end record", whole[whole.len() - 22..].to_vec()),
        ("two names of one entry", zip(&[Entry { local_name: Some("META-INF/OTHERFEST.MF"), ..manifest() }])),
        ("sizes of 4 GiB", zip(&[Entry { size: Some(u32::MAX), ..manifest() }])),
        ("encrypted", zip(&[Entry { flags: 1, ..manifest() }])),
        ("a set-uid program", zip(&[Entry { mode: 0o104_755, ..file("run", b"#!/bin/sh") }, manifest()])),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_package_stores_malicious_archives_without_unpacking_them() {
    let server = TestServer::start().await;
    let archives = archives();
    let names: Vec<String> = (0..archives.len()).map(|i| format!("lib/{i}.jar")).collect();
    let files: Vec<(&[u8], &[u8])> =
        names.iter().zip(&archives).map(|(name, (_, bytes))| (name.as_bytes(), &bytes[..])).collect();
    let created = server.put("/icp/archives/1.0.0", form(&files)).await;
    assert_eq!(created.status, 200, "{}", created.text);
    let lib = server.directory.path().join("work/icp/archives/1.0.0/lib");
    assert_eq!(std::fs::read_dir(&lib).unwrap().count(), archives.len(), "nothing was unpacked");
    for (name, (case, bytes)) in names.iter().zip(&archives) {
        let at = lib.join(name.strip_prefix("lib/").unwrap());
        let metadata = std::fs::symlink_metadata(&at).unwrap();
        assert_eq!(metadata.mode() & 0o7777, 0o444, "{case}");
        assert!(metadata.is_file(), "{case}");
        assert_eq!(&std::fs::read(at).unwrap(), bytes, "{case}");
    }
    server.remove("/icp/archives/1.0.0").await;
    server.until_clean("archives").await;
    server.cluster.stop().await;
}
