//! Tests the JAR reader and writer.

use std::fs::File;
use std::io::{self, Cursor, Write};

use zip::ZipArchive;

use super::archive::MAX_NESTED_JARS;
use super::manifest::{MAX_CLASS_BYTES, MAX_ENTRY_CLASSES, MAX_MAIN_SECTION_BYTES};
use super::*;

mod differential;
mod generator;

fn declared_classes(manifest: &str) -> Vec<String> {
    Manifest::read(manifest.as_bytes()).entry_classes()
}

fn jar(files: &[(&str, &str)]) -> Cursor<Vec<u8>> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        writer.write_all(text.as_bytes()).unwrap();
    }
    writer.finish().unwrap()
}

#[test]
fn libraries_are_added_below_lib_and_nothing_else_changes() {
    let dir = tempfile::tempdir().unwrap();
    let [app, dep, combined] = ["app.jar", "dep.jar", "whole.jar"].map(|name| dir.path().join(name));
    std::fs::write(
        &app,
        jar(&[("META-INF/MANIFEST.MF", "Main-Class: a.B\n"), ("a/B.class", "b")]).into_inner(),
    )
    .unwrap();
    std::fs::write(&dep, "dep").unwrap();
    // Packages on a node are read-only. The copy must not inherit that.
    let mut mode = app.metadata().unwrap().permissions();
    mode.set_readonly(true);
    std::fs::set_permissions(&app, mode).unwrap();
    with_libraries(&app, &[dep.clone(), dep], &combined).unwrap();
    assert!(!combined.metadata().unwrap().permissions().readonly());
    assert_eq!(inspect(File::open(&combined).unwrap()).entry_classes, ["a.B"]);
    let mut archive = ZipArchive::new(File::open(&combined).unwrap()).unwrap();
    let names: Vec<String> = archive.file_names().map(|name| name.unwrap().into_owned()).collect();
    assert_eq!(names, ["META-INF/MANIFEST.MF", "a/B.class", "lib/0-dep.jar", "lib/1-dep.jar"]);
    assert_eq!(io::read_to_string(archive.by_name("lib/1-dep.jar").unwrap()).unwrap(), "dep");
}

#[test]
fn entry_classes_come_from_the_manifest() {
    let manifest = "Manifest-Version: 1.0\r\nMain-Class: a.very.long.name.th\r\n at.goes.on.Main\r\n\r\n\
                    Name: other\r\nMain-Class: not.this\r\n";
    let info = inspect(jar(&[("META-INF/MANIFEST.MF", manifest), ("a/B.class", "x")]));
    assert!(info.is_archive);
    assert_eq!(info.entry_classes, ["a.very.long.name.that.goes.on.Main"]);
    assert_eq!(declared_classes("main-class: M\nProgram-Class: A, B\n"), ["A", "B"]);
    assert!(declared_classes("Manifest-Version: 1.0\n").is_empty());
    assert!(declared_classes("Main-Class: a\0B\n").is_empty(), "a class name cannot contain NUL");
}

#[test]
fn a_class_is_found_only_by_its_exact_qualified_name() {
    let contains = |class: &str| holds_class(jar(&[("a/B.class", "x"), ("a/B$C.class", "x")]), class);
    for class in ["a.B", "a/B", "a.B$C"] {
        assert_eq!(contains(class), Some(true), "{class}");
    }
    for class in ["B", "a.b", "a.B.class", ""] {
        assert_eq!(contains(class), Some(false), "{class}");
    }
    assert_eq!(holds_class(Cursor::new(b"not a jar".to_vec()), "a.B"), None);
}

#[test]
fn an_endless_manifest_is_read_up_to_the_limit() {
    let mut endless = b"Program-Class: ".chain(io::repeat(b'a')).take(u64::MAX);
    assert!(Manifest::read(&mut endless).entry_classes().is_empty());
    assert_eq!(u64::MAX - endless.limit(), MAX_MAIN_SECTION_BYTES);
    let many = format!("Program-Class: {}\n", "a,".repeat(1000));
    assert_eq!(declared_classes(&many), vec!["a".to_owned(); MAX_ENTRY_CLASSES]);
    let long = format!("Main-Class: {}", "a".repeat(MAX_CLASS_BYTES + 1));
    assert!(declared_classes(&long).is_empty());
}

#[test]
fn a_large_directory_and_a_large_main_section_are_read() {
    let names: Vec<String> = (0..300).map(|i| format!("{i}{}", "n".repeat(60_000))).collect();
    let mut files: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).collect();
    let manifest =
        format!("Import-Package: a\n{}Main-Class: Main\n", " ,org.example.package\n".repeat(50_000));
    files.push(("META-INF/MANIFEST.MF", &manifest));
    assert_eq!(inspect(jar(&files)).entry_classes, ["Main"]);
}

#[test]
fn manifests_are_parsed_as_in_the_jvm() {
    for (manifest, class) in [
        ("Manifest-Version: 1.0\rMain-Class: A\r\rMain-Class: B\r", "A"),
        ("Main-Class: B\nmain-class: A\n", "A"),
        ("Main-Class: A\nMain-Class: B", "A"),
        ("Main-Class: A\n\x1a", "A"),
        ("program-class: \nMain-Class: \tA \n", "A"),
        // The JVM rejects these two, but the intent is clear.
        ("Main-Class:A", "A"),
        ("\u{feff}Main-Class: A\n", "A"),
    ] {
        assert_eq!(declared_classes(manifest), [class], "{manifest:?}");
    }
    assert_eq!(Manifest::read(&b"Main-Class: Gr\xc3\r\n \xbcn\r\n"[..]).entry_classes(), ["Grün"]);
}

#[test]
fn versioned_classes_count_only_in_a_multi_release_jar() {
    for (manifest, is_found) in [("Multi-Release: TRUE\n", true), ("Multi-Release: false\n", false)] {
        let jar = jar(&[("META-INF/MANIFEST.MF", manifest), ("META-INF/versions/11/a/B.class", "x")]);
        assert_eq!(holds_class(jar.clone(), "a.B"), Some(is_found));
        assert_eq!(holds_class(jar, "B"), Some(false));
    }
}

#[test]
fn the_number_of_nested_jars_is_limited() {
    let count = |count: usize| {
        let entries = (0..count).map(|i| generator::Entry::stored(&format!("lib/{i}.jar"), b""));
        let bytes = generator::Layout::default().write(&entries.collect::<Vec<_>>());
        Archive::open(Cursor::new(bytes)).unwrap().nested_jars().map(|jars| jars.len())
    };
    assert_eq!(count(MAX_NESTED_JARS).unwrap(), MAX_NESTED_JARS);
    assert!(count(MAX_NESTED_JARS + 1).unwrap_err().to_string().contains("more than 4096 JARs"));
}

#[test]
fn a_written_manifest_is_read_back() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (name, value) = ("N".repeat(70), "ü ".repeat(500));
    let attributes = [(name.as_str(), value.as_str()), ("Empty", ""), ("Main-Class", "A")];
    write_manifest_only(attributes, file.path()).unwrap();
    let archive = Archive::open(file).unwrap();
    assert_eq!(archive.manifest().attributes().collect::<Vec<_>>(), attributes);
}

#[test]
fn a_file_that_is_not_a_jar_or_has_no_manifest_has_no_entry_class() {
    assert_eq!(inspect(Cursor::new(b"not a jar".to_vec())), JarInfo::default());
    assert_eq!(inspect(Cursor::new(Vec::new())), JarInfo::default());
    let without_manifest = inspect(jar(&[("A.class", "x")]));
    assert!(without_manifest.is_archive && without_manifest.entry_classes.is_empty());
}
