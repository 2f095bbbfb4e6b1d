//! Compares our JAR reader with the JVM's on generated archives. One JVM process reads all of them.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::process::Command;

use super::generator::{self, Entry, Layout};
use crate::jar::{Archive, with_libraries};

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/jar/tests/JarOracle.java");
const REJECTED: &str = "rejected";

/// Describes a JAR as our reader sees it, in the format that `JarOracle.java` prints.
fn describe(path: &Path) -> io::Result<String> {
    let mut archive = Archive::open(File::open(path)?)?;
    let mut facts = Vec::new();
    for name in ["Main-Class", "program-class", "Add-Opens", "Class-Path"] {
        facts.extend(archive.manifest().get(name).map(|value| format!("{name}={value}")));
    }
    for class in ["a.B", "a.B$C", "Grün"] {
        facts.extend(archive.holds_class(class)?.then(|| format!("class {class}")));
    }
    for jar in archive.nested_jars()? {
        let (mut content, mut crc) = (Vec::new(), flate2::Crc::new());
        archive.read_nested(&jar)?.read_to_end(&mut content)?;
        crc.update(&content);
        facts.push(format!("{}#{}", jar.name(), crc.sum()));
    }
    Ok(facts.join("|").replace(|c: char| !c.is_ascii_graphic() && c != 'ü', ""))
}

#[test]
fn campaign_every_archive_that_the_jvm_accepts_is_read_the_same_way() {
    let seeds = testkit::campaign_size(300, 1500);
    if testkit::lacks_program("javac") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = |number: usize| dir.path().join(format!("{number}.jar"));
    let library = dir.path().join("added.JAR");
    fs::write(&library, "").unwrap();
    // One archive has so many entries that the 16-bit count overflows, as old tools write it. Its copy needs ZIP64.
    let mut many: Vec<Entry> = (0..0x1_0000).map(|i| Entry::stored(&i.to_string(), b"")).collect();
    many.push(Entry::stored("META-INF/MANIFEST.MF", b"Main-Class: a.B\n"));
    let archives = (0..seeds).map(generator::archive).chain([Layout::default().write(&many)]);
    // Even-numbered files are the archives. Each odd-numbered file is a copy with a library added, or is empty.
    for (seed, archive) in archives.enumerate() {
        let (original, copy) = (path(2 * seed), path(2 * seed + 1));
        fs::write(&original, archive).unwrap();
        // Copy only every fifth archive, because each copy is synced to disk.
        if seed % 5 != 0 || with_libraries(&original, std::slice::from_ref(&library), &copy).is_err() {
            fs::write(&copy, "").unwrap();
        }
    }

    let output =
        Command::new("java").args(["-XX:TieredStopAtLevel=1", ORACLE]).arg(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<&str> = output.lines().collect();
    let accepted: Vec<_> = lines.chunks(2).enumerate().filter(|(_, pair)| pair[0] != REJECTED).collect();
    assert!(accepted.len() as u64 > seeds / 2, "the JVM accepted only {}", accepted.len());
    let mut differences = Vec::new();
    for (seed, pair) in accepted {
        let ours = describe(&path(2 * seed)).unwrap_or_else(|error| error.to_string());
        if ours != pair[0] {
            differences.push(format!("seed {seed}: the JVM reads {}, we read {ours}", pair[0]));
        }
        if seed % 5 == 0
            && pair[1].strip_suffix("lib/0-added.jar#0").map(|rest| rest.trim_end_matches('|'))
                != Some(pair[0])
        {
            differences.push(format!("seed {seed}: the JVM reads {}, but {} in the copy", pair[0], pair[1]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    for rejected in (0..lines.len()).step_by(2).filter(|number| lines[*number] == REJECTED) {
        // On an archive that the JVM rejects, our reader may return anything but must not panic.
        let _ = describe(&path(rejected));
    }
}
