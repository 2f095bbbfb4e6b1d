//! Tests on a real JVM that a run's arguments, JVM options, variables and settings reach the program unchanged, and that
//! neither its command line nor the JVM's own output shows them. Each such value contains the word `private`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use jobmaster::NodeOptions;
use records::record::{Engine, JobSpec};

use crate::common::{Cluster, NO_QUERY, create_package, spec};
use crate::flink::fake::FakeFlink;
use crate::launch::configured;

const CLASS: &str = "org.apache.flink.fake.Echo";
const CONFIGURATION: [(&str, &str); 4] = [
    ("env.java.opts.all", r#"-Doption='private "a" \n #'"#),
    ("containerized.master.env.JAVA_TOOL_OPTIONS", "-Dtool=private\n-Dnext=private"),
    ("containerized.master.env.JDK_JAVA_OPTIONS", "-Djdk=private"),
    ("db.url", "private setting"),
];

/// Returns arguments that an argument file or a shell could change.
fn arguments() -> Vec<String> {
    let odd = [
        "private",
        "",
        " ",
        "@file",
        "@@a",
        "@",
        "#a",
        "*",
        "-version",
        "--disable-@files",
        "a\\",
        "\\n",
        "\"",
        "'a b'",
        "a\nb",
        "\r\n",
        "\t\u{c}\u{1a}",
        "\\\n  a",
        "ö测😀",
        "$HOME `id` &",
        "metastore-private:settings",
        "",
    ];
    // `java` reads the file in chunks of 4096 bytes, and an escape may span two of them.
    ["\\\"\né".repeat(10_000)].into_iter().chain(odd.map(String::from)).collect()
}

/// Compiles `Echo.java` into a JAR in `dir`.
fn echo_jar(dir: &Path) -> PathBuf {
    fs::write(dir.join("Echo.java"), include_str!("Echo.java")).unwrap();
    for line in ["javac -J-XX:TieredStopAtLevel=1 -d . Echo.java", "jar cf echo.jar org"] {
        let mut words = line.split(' ');
        assert!(Command::new(words.next().unwrap()).args(words).current_dir(dir).status().unwrap().success());
    }
    dir.join("echo.jar")
}

/// Runs `Echo` as a job, checks its output, and returns the arguments that it got before the run's own.
async fn check_echo(cluster: &Cluster, options: NodeOptions, jar: &Path, engine: Engine) -> Vec<String> {
    let is_wrapped = options.config.java.ends_with("wrapper");
    let node = cluster.node_with(options).await;
    let name = format!("echo-{}", rand::random::<u32>());
    let program =
        create_package(cluster, &node, &name, NO_QUERY, &[("app.jar", &fs::read(jar).unwrap())]).await;
    let run = JobSpec { engine, args: arguments(), ..spec(&program, CLASS, &[]) };
    let mut run = configured(run, &CONFIGURATION);
    if !is_wrapped {
        // With another JVM on the library path, `java` would execute itself again, with all arguments.
        let other_jvm = jar.with_file_name("lib/server");
        fs::create_dir_all(&other_jvm).and_then(|()| fs::write(other_jvm.join("libjvm.so"), "")).unwrap();
        run = configured(run, &[("containerized.master.env.LD_LIBRARY_PATH", other_jvm.to_str().unwrap())]);
    }
    let job = cluster.admit(run).await;
    cluster.until_ended(&job).await;
    let dir = node.first_attempt(&job);
    let [stdout, stderr] =
        ["stdout", "stderr"].map(|stream| fs::read_to_string(dir.path().join(stream)).unwrap_or_default());
    node.stop().await;

    assert!(
        stderr.contains("Picked up JAVA_TOOL_OPTIONS: ******\n") && !stderr.contains("private"),
        "{stderr}"
    );
    let lines = |label: &'static str| stdout.lines().filter_map(move |line| line.strip_prefix(label));
    let shown = lines("ps ").next().expect(&stderr);
    assert!(shown.contains(CLASS) && shown.contains(&*dir.path().to_string_lossy()), "{shown}");
    assert!(!shown.contains("private"), "{shown}");
    assert_eq!(lines("option ").next(), Some(r#"private "a" \n #"#));
    let decode = |line| String::from_utf8(hex::decode(line).unwrap()).unwrap();
    let mut received = Vec::from_iter(lines("argument ").map(decode));
    assert_eq!(received.split_off(received.len() - arguments().len()), arguments());
    received
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_gets_its_arguments_from_a_file_also_behind_a_script() {
    if testkit::lacks_program("javac") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (jar, wrapper) = (echo_jar(dir.path()), dir.path().join("wrapper"));
    testkit::sandbox::write_program(&wrapper, "#!/bin/sh\nexec java \"$@\"\n");
    for java in ["java".to_owned(), wrapper.display().to_string()] {
        let cluster = Cluster::new().await;
        let mut options = cluster.options("a");
        options.config.java = java;
        assert_eq!(check_echo(&cluster, options, &jar, Engine::Process).await, Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_jvm_that_a_script_of_flink_starts_gets_its_arguments_from_a_file() {
    if testkit::lacks_program("javac") {
        return;
    }
    let (cluster, home) = (Cluster::new().await, tempfile::tempdir().unwrap());
    let jar = echo_jar(home.path());
    // Like Flink's scripts, it opens a descriptor with `exec`, and prints the settings if it fails.
    let script = format!(
        r#"#!/usr/bin/env bash
[ "$1" != --version ] || exit 0
exec 200< .
flock 200 || exit
echo "Loading configuration property: db.url, private setting" >&2
echo "script ${{*//metastore-private/}}" >&2
JAVA_RUN=java
exec "${{JAVA_RUN}}" $JVM_ARGS -classpath {} {CLASS} "$@"
"#,
        jar.display()
    );
    fs::create_dir(home.path().join("bin")).unwrap();
    testkit::sandbox::write_program(&home.path().join("bin/flink"), &script);
    let (_flink, address) = FakeFlink::start().await;
    let mut options = cluster.options("a");
    options.config.flink_rest = vec![address];
    options.config.flink_home = home.path().to_owned();
    let before = check_echo(&cluster, options, &jar, Engine::Flink).await;
    assert!(before[0] == "run" && before.contains(&"-Ddb.url=private setting".to_owned()), "{before:?}");
}
