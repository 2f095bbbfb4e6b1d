//! Tests how a job's `java` command line is built: the entry class, the class path and nested JARs. The last test runs
//! each form of the command line on a real JVM, if a JDK is installed.

use std::io::{Cursor, Write};
use std::process::Command;

use process_kit::ByteSize;

use super::*;

const MANIFEST: &str = "META-INF/MANIFEST.MF";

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
struct Fixture {
    root: tempfile::TempDir,
    dir: AttemptDir,
    config: HostConfig,
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let dir = AttemptDir::at(root.path().join("attempt"));
        Self { root, dir, config: HostConfig { min_free: ByteSize(0), ..HostConfig::default() } }
    }

    fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    fn jar(&self, name: &str, files: &[(&str, &[u8])]) -> PathBuf {
        self.file(name, &archive(files))
    }

    /// Returns the arguments of `java` for a job.
    fn build(
        &self,
        jar: &Path,
        packages: &[PathBuf],
        class: Option<&str>,
    ) -> Result<Vec<String>, CommandError> {
        let command = JavaCommand { options: Vec::new(), jar, packages: packages.to_vec(), class, args: &[] };
        command.arguments(&self.dir, &self.config)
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
fn an_ordinary_job_gets_the_ordinary_command_line_and_no_files() {
    let fixture = Fixture::new();
    let jar = fixture.jar("a b/app.jar", &[(MANIFEST, b"Main-Class: a.B\n"), ("a/B.class", b"")]);
    let (options, packages) = (vec!["-Xmx1g".to_owned()], vec![fixture.root.path().to_path_buf()]);
    let command = JavaCommand { options, jar: &jar, packages, class: None, args: &["@x".to_owned()] };
    let path = format!("{}:{}", jar.display(), fixture.root.path().display());
    assert_eq!(
        command.arguments(&fixture.dir, &fixture.config).unwrap(),
        ["-Xmx1g", "-cp", &path, "a.B", "@x"]
    );
    assert!(!fixture.dir.path().exists());
}

#[test]
fn a_class_name_is_never_an_option_an_argument_file_or_a_source_file() {
    let fixture = Fixture::new();
    // The class cannot be looked up in this file.
    let jar = fixture.file("app.jar", b"not an archive");
    for class in ["-version", "@/etc/hostname", "/tmp/A.java"] {
        let args = fixture.build(&jar, &[], Some(class)).unwrap();
        assert_eq!((args[0].as_str(), args.len()), ("-jar", 2));
        let launcher = Archive::open(File::open(&args[1]).unwrap()).unwrap();
        assert_eq!(launcher.manifest().get("Main-Class"), Some(class));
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
        assert_eq!(fixture.build(&jar, &[], Some(class)).unwrap()[2], class);
    }
    assert!(missing_entries_hint(&fixture.dir).unwrap().contains("names gone.jar,"));
    let text = fixture.failure(&jar, &vec![jar.clone(); 700], Some("a.D"));
    for words in
        ["NO_ENTRY_CLASS", "a.D is not on the class path (app.jar", "and 691 more", "entryClass", "gone.jar"]
    {
        assert!(text.contains(words), "{text}");
    }
    let options = vec!["-Xbootclasspath/a:x.jar".to_owned()];
    let command = JavaCommand { options, jar: &jar, packages: Vec::new(), class: Some("a.D"), args: &[] };
    assert!(command.arguments(&fixture.dir, &fixture.config).is_ok());
}

#[test]
fn nested_jars_stay_inside_the_launch_directory() {
    let (fixture, inner) = (Fixture::new(), archive(&[("A.class", b"")]));
    let long = format!("lib/{}.jar", "ü".repeat(300));
    let names = ["lib/../../../x.jar", "lib/a/x.jar", "lib/a:b.jar", &long, "lib/no.txt", "other/no.jar"];
    let jar = fixture.jar("app.jar", &names.map(|name| (name, inner.as_slice())));
    let args = fixture.build(&jar, &[], Some("A")).unwrap();
    let extracted: Vec<&Path> = args[1].split(':').skip(1).map(Path::new).collect();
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

    fixture.config = HostConfig { min_free: ByteSize(u64::MAX), ..HostConfig::default() };
    assert!(matches!(fixture.build(&jar, &[], Some("A")), Err(CommandError::Disk(_))));
}

#[test]
fn a_class_path_over_the_limit_is_rejected() {
    let fixture = Fixture::new();
    let jar = fixture.jar("app.jar", &[("A.class", b"")]);
    let text = fixture.failure(&jar, &vec![PathBuf::from(" ".repeat(1 << 16)); 33], Some("A"));
    assert!(text.contains("the class path has 34 entries"), "{text}");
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
    let mut javac = Command::new("javac");
    javac.args(["-J-XX:TieredStopAtLevel=1", "-d"]).arg(fixture.root.path());
    assert!(javac.arg(fixture.file("Probe.java", include_bytes!("Probe.java"))).status().unwrap().success());
    let class = |name: &str| fs::read(fixture.root.path().join(name)).unwrap();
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
    assert_eq!(fixture.build(&jar, &[], None).unwrap(), ["-jar", jar.to_str().unwrap()]);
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
    let packages =
        [fixture.jar("package/a.jar", &[("first", b"package")]), fixture.root.path().join("package")];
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
