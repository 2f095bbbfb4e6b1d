//! Tests how a job's `java` command line is built: the entry class, the class path and nested JARs. The last test runs
//! each form of the command line on a real JVM, if a JDK is installed.

use std::io::{Cursor, Write};
use std::process::Command;

use server_runtime::ByteSize;

use super::*;

pub(super) const MANIFEST: &str = "META-INF/MANIFEST.MF";

/// Returns a ZIP archive of `files`.
fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in files {
        writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        writer.write_all(content).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

/// A temporary directory for JARs, with an attempt's directory and a node's configuration.
pub(super) struct Fixture {
    root: tempfile::TempDir,
    dir: AttemptDir,
    config: NodeConfig,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let dir = AttemptDir::at(root.path().join("attempt"));
        Self { root, dir, config: NodeConfig { min_free: ByteSize(0), ..NodeConfig::default() } }
    }

    fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    pub(crate) fn jar(&self, name: &str, files: &[(&str, &[u8])]) -> PathBuf {
        self.file(name, &archive(files))
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.root.path().join(name)).unwrap()
    }

    pub(crate) fn compile(&self, options: &[&str], sources: &[(&str, &str)]) {
        let mut javac = Command::new("javac");
        javac
            .args(["-J-XX:TieredStopAtLevel=1", "-Xlint:-options", "-d"])
            .arg(self.root.path())
            .args(options);
        javac.args(sources.iter().map(|(name, text)| self.file(name, text.as_bytes())));
        assert!(javac.status().unwrap().success());
    }

    /// Returns a library that has these JARs of the fixture.
    fn library(&self, name: &str, jars: &[PathBuf]) -> Package {
        Package {
            name: name.to_owned(),
            dir: self.root.path().join(name),
            role: Role::Library(jars.to_vec()),
        }
    }

    fn command_line(
        &self,
        jar: &Path,
        packages: &[Package],
        class: Option<&str>,
    ) -> Result<CommandLine, CommandError> {
        let secret_files = &[PathBuf::from("secrets/password")];
        let command = JavaCommand { options: Vec::new(), jar, packages, secret_files, class, args: &[] };
        command.build(&self.dir, &self.config)
    }

    /// Returns the arguments of `java` for a job whose library, `package`, has these JARs.
    pub(crate) fn build(
        &self,
        jar: &Path,
        jars: &[PathBuf],
        class: Option<&str>,
    ) -> Result<Vec<String>, CommandError> {
        let packages = Vec::from_iter((!jars.is_empty()).then(|| self.library("package", jars)));
        Ok(self.command_line(jar, &packages, class)?.arguments)
    }

    /// Returns the class path after the program's JAR, relative to the fixture, and the warning.
    fn class_path(&self, attribute: &str, packages: &[Package]) -> (String, String) {
        let manifest = format!("Class-Path: {attribute}\n");
        let jar = self.jar("app/app.jar", &[(MANIFEST, manifest.as_bytes()), ("A.class", b"")]);
        let line = self.command_line(&jar, packages, Some("A")).unwrap();
        let option = line.arguments.iter().position(|word| word == "-cp").unwrap();
        let path = line.arguments[option + 1].replace(&format!("{}/", self.root.path().display()), "");
        (Vec::from_iter(path.split(':').skip(2)).join(" "), line.warning.unwrap_or_default())
    }

    /// Expects [`Self::build`] to fail without leaving files, and returns the error's class and text.
    fn failure(&self, jar: &Path, packages: &[PathBuf], class: Option<&str>) -> String {
        let result = self.build(jar, packages, class);
        assert!(!self.dir.launch_dir().exists());
        let Err(CommandError::Job(exit)) = result else { panic!("{result:?}") };
        format!("{}: {}", exit.class.unwrap(), exit.text)
    }
}

#[test]
fn an_ordinary_job_gets_the_ordinary_command_line() {
    let fixture = Fixture::new();
    let jar = fixture.jar("a b/app.jar", &[(MANIFEST, b"Main-Class: a.B\n"), ("a/B.class", b"")]);
    let (options, packages) = (vec!["-Xmx1g".to_owned()], &[fixture.library("lib", &[])]);
    let command = JavaCommand {
        options,
        jar: &jar,
        packages,
        secret_files: &[],
        class: None,
        args: &["@x".to_owned()],
    };
    let line = command.build(&fixture.dir, &fixture.config).unwrap();
    let entry = fixture.dir.launch_dir().join("entry.jar");
    let path = format!("{}:{}:{}", entry.display(), jar.display(), packages[0].dir.display());
    assert_eq!(line.arguments, ["-Xmx1g", "-cp", &path, entry::CLASS, "a.B", "@x"]);
    assert_eq!(line.warning, None);
}

#[test]
fn a_class_name_is_never_an_option_an_argument_file_or_a_source_file() {
    let fixture = Fixture::new();
    // The class cannot be looked up in this file.
    let jar = fixture.file("app.jar", b"not an archive");
    for class in ["-version", "@/etc/hostname", "/tmp/A.java"] {
        assert_eq!(fixture.build(&jar, &[], Some(class)).unwrap()[2..], [entry::CLASS, class]);
    }
    assert!(fixture.failure(&jar, &[], Some("-A\nAdd-Opens: x")).contains("control character"));
}

#[test]
fn a_missing_class_is_reported_before_the_start() {
    let fixture = Fixture::new();
    let jar = fixture.jar("app.jar", &[(MANIFEST, b"Class-Path: app.jar lib/a%20b.jar gone.jar\n")]);
    fixture.jar("lib/a b.jar", &[(MANIFEST, b"Class-Path: ../app.jar ../classes/\n"), ("a/B.class", b"")]);
    fixture.file("classes/a/C.class", b"");
    for class in ["a.B", "a/C", "com.sun.tools.javac.Main"] {
        assert_eq!(fixture.build(&jar, &[], Some(class)).unwrap()[3], class);
    }
    let jars = Vec::from_iter((0..700).map(|number| fixture.root.path().join(format!("{number}.jar"))));
    let text = fixture.failure(&jar, &jars, Some("a.D"));
    for words in
        ["NO_ENTRY_CLASS", "a.D is not on the class path (app.jar", "and 692 more", "entryClass", "gone.jar"]
    {
        assert!(text.contains(words), "{text}");
    }
    let options = vec!["-Xbootclasspath/a:x.jar".to_owned()];
    let command =
        JavaCommand { options, jar: &jar, packages: &[], secret_files: &[], class: Some("a.D"), args: &[] };
    assert!(command.build(&fixture.dir, &fixture.config).is_ok());
}

#[test]
fn the_manifests_entries_come_first_and_each_before_what_it_names() {
    let fixture = Fixture::new();
    let jars = [
        fixture.jar("deps/lib/a-1.0.jar", &[]),
        fixture.jar("deps/lib/a-1.1.jar", &[(MANIFEST, b"Class-Path: ../other/c.jar stale.jar z.jar\n")]),
        fixture.jar("deps/lib/z.jar", &[(MANIFEST, b"Class-Path: a-1.1.jar\n")]),
    ];
    fixture.file("deps/conf/setting", b"");
    let packages =
        [fixture.library("deps", &jars), fixture.library("more", &[fixture.jar("more/other/c.jar", &[])])];
    // A directory without a slash is no entry for the JVM.
    let (path, warning) = fixture.class_path("conf/ lib/a-1.1.jar lib test/conf/ a%0Ab.jar", &packages);
    assert_eq!(
        path,
        "deps/conf/ deps/lib/a-1.1.jar more/other/c.jar deps/lib/z.jar deps/lib/a-1.0.jar deps more"
    );
    assert!(warning.contains(": lib, test/conf/, a b.jar, stale.jar (of a-1.1.jar); "), "{warning}");
}

#[test]
fn a_missing_entry_does_not_take_the_jar_of_another_entry() {
    let fixture = Fixture::new();
    let jars = [fixture.jar("cp-lib/dep.jar", &[]), fixture.jar("cp-lib/fix.jar", &[])];
    let packages = [fixture.library("cp-lib", &jars)];
    let (path, warning) = fixture.class_path("patches/dep.jar lib/fix.jar lib/dep.jar", &packages);
    assert_eq!(path, "cp-lib/fix.jar cp-lib/dep.jar cp-lib");
    assert!(warning.contains(": patches/dep.jar; "), "{warning}");
}

#[test]
fn an_entry_is_found_however_it_was_shipped() {
    let fixture = Fixture::new();
    // As `-C ./old -C ./lib -C ./conf` makes them, also for a team.
    let conf = "cp-team-conf.of-0123456789abcdef0";
    fixture.file(&format!("{conf}/setting"), b"");
    let packages = [
        fixture.library("cp-old", &[fixture.jar("cp-old/a.jar", &[])]),
        fixture.library("cp-lib", &[fixture.jar("cp-lib/a.jar", &[])]),
        fixture.library(conf, &[]),
    ];
    let expected = format!("{conf}/ cp-lib/a.jar cp-old/a.jar cp-old cp-lib");
    assert_eq!(fixture.class_path("conf/ lib/a.jar", &packages), (expected, String::new()));

    // As `--file lib --file ../etc` makes them.
    fixture.jar("files/lib/a.jar", &[]);
    fixture.file("files/etc/setting", b"");
    let files = [Package { role: Role::Files(fixture.dir.current_dir()), ..fixture.library("files", &[]) }];
    let expected = "attempt/cwd/lib/a.jar attempt/cwd/etc/ attempt/cwd/secrets/ attempt/cwd/".to_owned();
    assert_eq!(fixture.class_path("./lib/a.jar ../etc/ secrets/ .", &files), (expected, String::new()));

    // The warning does not tell what the node has outside of the packages.
    let outside = fixture.jar("outside.jar", &[]);
    let (path, warning) = fixture.class_path(&format!("../outside.jar {}", outside.display()), &files);
    assert!(
        path.is_empty() && warning.contains(&format!("../outside.jar, {};", outside.display())),
        "{warning}"
    );
}

#[test]
fn nested_jars_stay_inside_the_launch_directory() {
    let (fixture, inner) = (Fixture::new(), archive(&[("A.class", b"")]));
    let long = format!("lib/{}.jar", "ü".repeat(300));
    let names = ["lib/../../../x.jar", "lib/a/x.jar", "lib/a:b.jar", &long, "lib/no.txt", "other/no.jar"];
    let jar = fixture.jar("app.jar", &names.map(|name| (name, inner.as_slice())));
    let args = fixture.build(&jar, &[], Some("A")).unwrap();
    let extracted: Vec<&Path> = args[1].split(':').skip(2).map(Path::new).collect();
    assert_eq!(extracted.len(), 4);
    for path in extracted {
        assert_eq!(path.parent().unwrap(), fixture.dir.launch_dir());
        assert_eq!(fs::read(path).unwrap(), inner);
    }
}

#[test]
fn nested_jars_are_limited_by_their_real_size_and_the_free_space() {
    let mut fixture = Fixture::new();
    fixture.config.nested_jars_max_bytes = ByteSize(100_000);
    let jar = fixture.jar("app.jar", &[("lib/a.jar", &[0; 60_000]), ("lib/b.jar", &[0; 60_000])]);
    assert!(fixture.failure(&jar, &[], Some("A")).contains("exceeds engine.process.nested-jars.max-bytes"));

    // Zero the uncompressed size in the central directory, so that the entry is larger than it declares.
    let mut bomb = archive(&[("lib/a.jar", &vec![0; 1 << 20])]);
    let header = bomb.windows(4).position(|bytes| bytes == b"PK\x01\x02").unwrap();
    bomb[header + 24..header + 28].fill(0);
    let text = fixture.failure(&fixture.file("bomb.jar", &bomb), &[], Some("A"));
    assert!(text.contains("\"lib/a.jar\": it is larger than the archive declares"), "{text}");

    fixture.config = NodeConfig { min_free: ByteSize(u64::MAX), ..NodeConfig::default() };
    assert!(matches!(fixture.build(&jar, &[], Some("A")), Err(CommandError::Disk(_))));
}

#[test]
fn a_class_path_over_the_limit_is_rejected() {
    let fixture = Fixture::new();
    let jar = fixture.jar("app.jar", &[("A.class", b"")]);
    let text = fixture.failure(
        &jar,
        &Vec::from_iter((0..33).map(|more| PathBuf::from(" ".repeat((1 << 16) + more)))),
        Some("A"),
    );
    assert!(text.contains("the class path has 36 entries"), "{text}");
}

#[test]
fn a_real_jvm_runs_every_form() {
    const ATTRIBUTES: &str = "Launcher-Agent-Class: Probe\nCan-Retransform-Classes: true\n\
        Add-Opens: no.such/module java.base/java.lang\nAdd-Exports: java.base/jdk.internal.misc\n\
        Enable-Native-Access: ALL-UNNAMED\n";
    const APPLIED: &str = "agent=true opens=true exports=true";
    if testkit::lacks_program("javac") {
        return;
    }
    let fixture = Fixture::new();
    fixture.compile(&[], &[("Probe.java", include_str!("Probe.java"))]);
    let class = |name: &str| fixture.read(name);
    let (probe, child) = (class("Probe.class"), class("Probe$Child.class"));
    let app = |manifest: &str, more: &[(&str, &[u8])]| {
        let files: [(&str, &[u8]); 2] = [(MANIFEST, manifest.as_bytes()), ("Probe.class", &probe)];
        fixture.jar("app.jar", &[&files, more].concat())
    };
    let run = |jar: &Path, packages: &[PathBuf], class: Option<&str>, args: &[&str]| {
        let mut java = Command::new("java");
        java.env("LC_ALL", "C.UTF-8").args(fixture.build(jar, packages, class).unwrap());
        let output = java.args(args).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };

    let jar = app(&format!("Main-Class: Probe\n{ATTRIBUTES}"), &[]);
    assert_eq!(run(&jar, &[], None, &["@x"]), format!("{APPLIED} @x=null"));

    // `java -jar` rejects trailing bytes.
    let jar = fixture.file("padded.jar", &[fs::read(jar).unwrap(), vec![0; 100]].concat());
    assert_eq!(run(&jar, &[], None, &[]), APPLIED);

    // Attributes together with a nested entry class, a versioned resource, and a Class-Path into a package.
    let nested = archive(&[("Probe$Child.class", &child), ("first", b"nested")]);
    let manifest = format!("{ATTRIBUTES}Multi-Release: true\nClass-Path: conf/\nBoot-Class-Path: boot.jar\n");
    let jar = app(&manifest, &[("lib/dep.jar", &nested), ("META-INF/versions/9/version", b"9")]);
    fixture.jar("boot.jar", &[("Probe$Boot.class", &class("Probe$Boot.class"))]);
    fixture.file("package/conf/setting", b"conf");
    let packages = [fixture.jar("package/a.jar", &[("first", b"package")])];
    let output = run(&jar, &packages, Some("Probe$Child"), &["first", "version", "setting"]);
    assert_eq!(output, format!("{APPLIED} boot first=nested version=9 setting=conf"));

    // File names that need escaping, and then a class path that is too long for a command line.
    let jar = app("Main-Class: Probe\n", &[]);
    for name in ["a:b.jar", "dir!/a.jar", "\u{1f600}.jar", "ü #%41+;*?\"'\\.jar"] {
        let packages = [fixture.jar(name, &[("odd", b"found")])];
        assert!(run(&jar, &packages, None, &["odd"]).ends_with(" odd=found"), "{name}");
    }
    let mut packages: Vec<PathBuf> =
        (0..700).map(|i| fixture.root.path().join(format!("{i:0200}.jar"))).collect();
    packages.push(fixture.jar("last #%41 ü.jar", &[("last", b"found")]));
    assert!(run(&jar, &packages, None, &["last"]).ends_with(" last=found"));
}
