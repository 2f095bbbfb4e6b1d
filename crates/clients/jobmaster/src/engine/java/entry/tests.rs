//! Compares the entry class with `java -jar` on a real JVM, and its committed classes with their sources.

use std::process::{Command, Output};

use super::*;
use crate::engine::java::tests::{Fixture, MANIFEST};

const SOURCES: [(&str, &str); 3] = [
    ("Entry.java", include_str!("Entry.java")),
    ("Caller.java", include_str!("Caller.java")),
    ("Exit.java", include_str!("Exit.java")),
];

#[test]
fn the_committed_classes_are_those_of_the_sources() {
    if testkit::lacks_program("javac") {
        return;
    }
    let fixture = Fixture::new();
    fixture.compile(&["--release", "8", "-g:source"], &SOURCES);
    for (class, bytes) in CLASSES {
        let is_current = fixture.read(&format!("{PACKAGE}{class}.class")) == bytes;
        assert!(is_current, "{class}.class is out of date: see Entry.java");
    }
}

/// The classes of `Mains.java`.
struct Programs(Fixture);

impl Programs {
    const CLASSES: [&str; 7] = ["Mains", "Hidden", "Child", "Broken", "Instance", "Bare", "NoMain"];

    fn compile() -> Self {
        let fixture = Fixture::new();
        fixture.compile(&["--release", "8"], &[("Mains.java", include_str!("Mains.java"))]);
        Self(fixture)
    }

    fn jar(&self, class: &str, attributes: &str) -> PathBuf {
        let manifest = format!("Main-Class: app.{class}\nImplementation-Version: 1.2\n{attributes}");
        let classes =
            Self::CLASSES.map(|name| format!("app/{name}.class")).map(|file| (self.0.read(&file), file));
        let mut files = vec![(MANIFEST, manifest.as_bytes())];
        files.extend(classes.iter().map(|(bytes, file)| (file.as_str(), bytes.as_slice())));
        self.0.jar("app.jar", &files)
    }

    /// Returns the exit code, stdout and stderr of a job.
    fn job(&self, jar: &Path, args: &[&str]) -> (Option<i32>, String, String) {
        end_of(Command::new("java").args(self.0.build(jar, &[], None).unwrap()).args(args))
    }
}

fn end_of(java: &mut Command) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = java.output().unwrap();
    (status.code(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

#[test]
fn a_program_ends_and_prints_as_under_java_jar() {
    if testkit::lacks_program("javac") {
        return;
    }
    let programs = Programs::compile();
    for (class, attributes, action, code) in [
        ("Mains", "", "show", 0),
        ("Mains", "Add-Opens: java.base/java.lang\n", "show", 0),
        ("Mains", "", "throw", 1),
        ("Mains", "", "serve", 7),
        ("Mains", "", "handler exit", 5),
        ("Mains", "", "hook throw", 1),
        ("Hidden", "", "show", 0),
        ("Mains", "Sealed: true\n", "throw", 1),
        // These two are called by reflection.
        ("Hidden", "Sealed: true\n", "throw", 1),
        ("Child", "", "show", 0),
        ("Broken", "", "show", 1),
    ] {
        let (jar, args) = (programs.jar(class, attributes), Vec::from_iter(action.split(' ')));
        let expected = end_of(Command::new("java").arg("-jar").arg(&jar).args(&args));
        assert_eq!(expected.0, Some(code), "{expected:?}");
        assert_eq!(programs.job(&jar, &args), expected, "{class} {attributes} {action}");
    }
    for (class, attributes) in [("Instance", ""), ("Bare", ""), ("Bare", "Sealed: true\n")] {
        let jar = programs.jar(class, attributes);
        let expected = end_of(Command::new("java").arg("-jar").arg(&jar));
        // Only Java 25 and later start these.
        if expected.0 == Some(0) {
            assert_eq!(programs.job(&jar, &[]), expected, "{class} {attributes}");
        }
    }
}

#[test]
fn a_main_that_throws_ends_the_jvm_whatever_threads_remain() {
    if testkit::lacks_program("javac") {
        return;
    }
    let programs = Programs::compile();
    let thrown = "java.lang.IllegalStateException: outer";
    let unprinted = format!("main() threw {thrown}; caused by java.io.IOException: inner\n");
    for (class, action, stdout, stderr) in [
        ("Mains", "thread hook throw", "hook\n", format!("Exception in thread \"main\" {thrown}\n")),
        ("Mains", "thread handler throw", "handled outer\n", unprinted.clone()),
        ("Mains", "thread own-handler throw", "handled outer\n", unprinted.clone()),
        ("Mains", "thread redirect throw", "", unprinted),
        ("Broken", "", "", "Exception in thread \"main\" java.lang.ExceptionInInitializerError\n".to_owned()),
        ("NoMain", "", "", "Error: class app.NoMain has no method public static void main(".to_owned()),
    ] {
        let end = programs.job(&programs.jar(class, ""), &Vec::from_iter(action.split(' ')));
        assert!(
            end.0 == Some(1) && end.1 == stdout && end.2.starts_with(&stderr),
            "{class} {action}: {end:?}"
        );
    }
}
