//! Generates unusual archives and manifests from a seed, including forms that no ZIP library writes.

use std::io::Write;

use flate2::Compression;
use flate2::write::DeflateEncoder;
use rand::prelude::*;

const MAX32: u64 = 0xFFFF_FFFF;

/// One file in a ZIP archive, and how its headers are written.
#[derive(Default)]
pub(crate) struct Entry {
    name: String,
    content: Vec<u8>,
    deflated: bool,
    /// The sizes follow the content instead of preceding it.
    descriptor: bool,
    zip64: bool,
    /// The length of an unknown extra field in the local header. The central header gets a different one.
    padding: usize,
}

impl Entry {
    pub(crate) fn stored(name: &str, content: &[u8]) -> Self {
        Self { name: name.to_owned(), content: content.to_vec(), ..Self::default() }
    }

    /// Appends the local header and the content to `body`, and the central header to `directory`.
    fn write(&self, offset: u64, body: &mut Vec<u8>, directory: &mut Vec<u8>) {
        let mut data = self.content.clone();
        if self.deflated {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&data).unwrap();
            data = encoder.finish().unwrap();
        }
        let (size, compressed, name) = (self.content.len() as u64, data.len() as u64, self.name.len() as u64);
        // Version, flags, method, time and a checksum that the JVM does not verify.
        let common =
            [(20, 2), (8 * u64::from(self.descriptor), 2), (8 * u64::from(self.deflated), 2), (0, 8)];
        let known = u64::from(!self.descriptor);
        put(body, b"PK\x03\x04", &common);
        put(body, b"", &[(compressed * known, 4), (size * known, 4), (name, 2), (self.padding as u64, 2)]);
        body.extend([self.name.as_bytes(), &vec![0; self.padding], &data].concat());
        if self.descriptor {
            put(body, b"PK\x07\x08", &[(0, 4), (compressed, 4), (size, 4)]);
        }

        let mut extra = Vec::new();
        if self.padding > 0 {
            put(&mut extra, b"\xfe\xca", &[(2, 2), (1, 2)]);
        }
        if self.zip64 {
            put(&mut extra, b"\x01\x00", &[(24, 2), (size, 8), (compressed, 8), (offset, 8)]);
        }
        let narrow = |value| (if self.zip64 { MAX32 } else { value }, 4);
        put(directory, b"PK\x01\x02\x14\x00", &common);
        put(directory, b"", &[narrow(compressed), narrow(size), (name, 2), (extra.len() as u64, 2)]);
        put(directory, b"", &[(1, 2), (0, 8), narrow(offset)]);
        directory.extend([self.name.as_bytes(), &extra, b"c"].concat());
    }
}

/// The parts of a ZIP archive around its entries.
#[derive(Default)]
pub(crate) struct Layout {
    prefix: Vec<u8>,
    /// Offsets include the prefix, as after `zip -A`.
    adjusted: bool,
    zip64: bool,
    /// Overrides the entry count in the end record.
    count: Option<u64>,
    comment: Vec<u8>,
    trailing: Vec<u8>,
}

impl Layout {
    pub(crate) fn write(&self, entries: &[Entry]) -> Vec<u8> {
        let base = if self.adjusted { 0 } else { self.prefix.len() as u64 };
        let (mut file, mut directory) = (self.prefix.clone(), Vec::new());
        for entry in entries {
            entry.write(file.len() as u64 - base, &mut file, &mut directory);
        }
        let mut count = self.count.unwrap_or(entries.len() as u64);
        let (mut offset, bytes) = (file.len() as u64 - base, directory.len() as u64);
        file.extend(directory);
        if self.zip64 {
            put(&mut file, b"PK\x06\x06", &[(44, 8), (45, 4), (0, 8), (count, 8), (count, 8), (bytes, 8)]);
            put(&mut file, b"", &[(offset, 8)]);
            put(&mut file, b"PK\x06\x07", &[(0, 4), (offset + bytes, 8), (1, 4)]);
            (count, offset) = (0xFFFF, MAX32);
        }
        put(&mut file, b"PK\x05\x06", &[(0, 4), (count, 2), (count, 2), (bytes, 4), (offset, 4)]);
        put(&mut file, b"", &[(self.comment.len() as u64, 2)]);
        [&file[..], &self.comment, &self.trailing].concat()
    }
}

/// Appends `signature`, and then each `(value, width)` as a little-endian number of `width` bytes.
fn put(to: &mut Vec<u8>, signature: &[u8], fields: &[(u64, usize)]) {
    to.extend_from_slice(signature);
    for (value, width) in fields {
        to.extend_from_slice(&value.to_le_bytes()[..*width]);
    }
}

/// Generates one archive. A quarter of the archives have one corrupted byte.
pub(crate) fn archive(seed: u64) -> Vec<u8> {
    const MANIFESTS: [&str; 3] = ["META-INF/MANIFEST.MF", "meta-inf/manifest.mf", "META-INF/Manifest.mf"];
    const OTHERS: [&str; 12] = [
        "a/B.class",
        "a/B$C.class",
        "Grün.class",
        "a/b.class",
        "META-INF/versions/9/a/B.class",
        "META-INF/versions/11/Grün.class",
        "lib/a.jar",
        "lib/deep/ü.jar",
        "lib/../b.jar",
        "lib/c.JAR",
        "lib/.jar",
        "x/lib/d.jar",
    ];
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut entries = Vec::new();
    for _ in 0..rng.random_range(1..=2) {
        entries.push(Entry::stored(MANIFESTS.choose(rng).unwrap(), &manifest(rng)));
    }
    for _ in 0..rng.random_range(0..10) {
        entries.push(Entry::stored(OTHERS.choose(rng).unwrap(), &filler(rng, 1.0)));
    }
    entries.shuffle(rng);
    for entry in &mut entries {
        entry.deflated = rng.random();
        entry.descriptor = rng.random();
        entry.zip64 = rng.random_bool(0.2);
        entry.padding = *[0, 0, 4, 9].choose(rng).unwrap();
    }
    let layout = Layout {
        prefix: filler(rng, 0.3),
        adjusted: rng.random(),
        zip64: rng.random_bool(0.2),
        count: rng.random_bool(0.1).then(|| rng.random_range(0..4)),
        comment: filler(rng, 0.3),
        trailing: filler(rng, 0.2),
    };
    let mut file = layout.write(&entries);
    if rng.random_bool(0.25) {
        *file.choose_mut(rng).unwrap() = rng.random();
    }
    file
}

/// Returns, with `probability`, some bytes to put around or into an archive. Some look like an end record, and some are
/// a whole archive.
fn filler(rng: &mut StdRng, probability: f64) -> Vec<u8> {
    match rng.random_bool(probability).then(|| rng.random_range(0..20)) {
        None => Vec::new(),
        Some(0) => vec![b'x'; 0xFFFF],
        Some(1..4) => [b"PK\x05\x06".as_slice(), &[0; 30]].concat(),
        Some(4..7) => {
            Layout::default().write(&[Entry::stored("META-INF/MANIFEST.MF", b"Main-Class: Inner\n")])
        }
        Some(_) => format!("#!/bin/sh\nexec java -jar \"$0\" {}\n", rng.random::<u32>()).into_bytes(),
    }
}

fn manifest(rng: &mut StdRng) -> Vec<u8> {
    const LINES: [&str; 14] = [
        "Manifest-Version: 1.0",
        "Main-Class: a.B",
        "Main-Class: a/B",
        "MAIN-CLASS:  a.B$C\t",
        "main-class: Grün",
        "Main-Class: ",
        "program-class: a.B, Grün",
        "Program-Class: a.B$C",
        "Multi-Release: true",
        "multi-release: TRUE",
        "Add-Opens: java.base/java.lang java.base/java.util",
        "Class-Path: lib/a.jar ü.jar",
        "X-Note: Main-Class: Wrong",
        "\nName: a/B.class",
    ];
    const BREAKS: [&[u8]; 3] = [b"\r\n", b"\n", b"\r"];
    let mut text = Vec::new();
    for _ in 0..rng.random_range(1..7) {
        let line = LINES.choose(rng).unwrap();
        let value_start = line.find(": ").unwrap() + 2;
        // Never fold Multi-Release, because there we differ on purpose: the JVM overlooks a folded value, and we read it.
        let may_fold = !line.to_lowercase().starts_with("multi");
        for (at, byte) in line.bytes().enumerate() {
            if may_fold && at >= value_start && rng.random_bool(0.1) {
                text.extend([BREAKS.choose(rng).unwrap(), b" ".as_slice()].concat());
            }
            text.push(byte);
        }
        text.extend(*BREAKS.choose(rng).unwrap());
    }
    if rng.random_bool(0.1) {
        text.truncate(text.trim_ascii_end().len());
    }
    text
}
