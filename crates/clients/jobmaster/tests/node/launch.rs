//! Tests that a run's JVM options and environment variables, and a UTF-8 locale, reach its JVM.

use std::fs;
use std::process::Command;

use jobmaster::NodeOptions;
use records::record::{JobSpec, JobState};
use server_runtime::ByteSize;

use crate::common::{Cluster, NO_QUERY, create_package, deploy, fake_main, spec};

/// Adds configuration entries to a job's spec.
pub(crate) fn configured(mut spec: JobSpec, pairs: &[(&str, &str)]) -> JobSpec {
    spec.configuration.extend(pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
    spec
}

/// Returns the options of a node that runs a real JVM.
pub(crate) fn java_options(cluster: &Cluster) -> NodeOptions {
    let mut options = cluster.options("jvm");
    options.config.java = "java".into();
    options
}

/// Runs `examples/hello.jar` on a node of its own, with the configuration entries in `pairs`. Returns the job's final
/// state, and its stdout followed by its stderr.
pub(crate) async fn hello(
    cluster: &Cluster,
    options: NodeOptions,
    pairs: &[(&str, &str)],
) -> (JobState, String) {
    let node = cluster.node_with(options).await;
    let jar = include_bytes!("../../../../../examples/hello.jar");
    let program = create_package(cluster, &node, "hello", NO_QUERY, &[("app.jar", jar)]).await;
    let job = cluster.admit(configured(spec(&program, "Hello", &["0"]), pairs)).await;
    let (state, _, _) = cluster.until_ended(&job).await;
    let mut output = String::new();
    for stream in ["stdout", "stderr"] {
        output += &node.get_body(&format!("/jobs/{job}/attempts/1/{stream}")).await;
    }
    node.stop().await;
    (state, output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_and_variables_reach_a_java_without_argument_files() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    // Returns the job's exit and stdout. The fake `java` prints each JVM option as `option=...`, and its `JOB_` variables.
    let run = async |pairs: &[(&str, &str)], argument: &str| {
        let job = cluster.admit(configured(spec(&program, fake_main::SUCCEEDS, &[argument]), pairs)).await;
        let exit = cluster.until_exit(&job).await;
        (exit, node.get_body(&format!("/jobs/{job}/attempts/1/stdout")).await)
    };
    let no_argument = "";
    let options = ("env.java.opts.all", "-Da='b c'");
    let (_, output) = run(&[options, ("containerized.master.env.JOB_NAME", "x=y z")], no_argument).await;
    for line in ["option=-Da=b c\n", "JOB_NAME=x=y z\n"] {
        assert!(output.contains(line), "{output}");
    }

    // The node rejects a variable that it sets itself, and a non-ASCII argument in the C locale. A dispatcher of an
    // earlier release admits both without validating them.
    let (exit, _) = run(&[("containerized.master.env.JOB_EPOCH", "1")], no_argument).await;
    assert_eq!(exit.class.as_deref(), Some("BAD_CONFIGURATION"));
    let (exit, _) = run(&[("containerized.master.env.LC_ALL", "C")], "größe").await;
    assert_eq!(exit.class.as_deref(), Some("NO_UTF8_LOCALE"));
    node.stop().await;
}

/// A JVM falls back to ASCII if its locale is not installed, so the node must substitute an installed UTF-8 locale.
/// `-XshowSettings:properties` makes the JVM print the properties that it has decoded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_ascii_text_survives_a_locale_that_is_not_installed() {
    if testkit::lacks_program("java") {
        return;
    }
    let cluster = Cluster::new().await;
    let pairs = [
        ("containerized.master.env.LC_ALL", "xx_XX.UTF-8"),
        ("env.java.opts.all", r#"-XshowSettings:properties -Dplain=ö测 -Da.secret='ö "测" \n #'"#),
    ];
    let (state, output) = hello(&cluster, java_options(&cluster), &pairs).await;
    assert_eq!(state, JobState::Finished, "{output}");
    for line in ["sun.jnu.encoding = UTF-8", "user.language = en", "plain = ö测", r#"a.secret = ö "测" \n #"#]
    {
        assert!(output.contains(line), "{line}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_users_heap_size_wins_and_a_full_heap_fails_the_job() {
    if testkit::lacks_program("javac") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let files =
        [("Heap.java", include_str!("Heap.java")), ("options", "-Xmx400m"), ("flags", "MaxHeapSize=400m")];
    for (name, text) in files {
        fs::write(dir.path().join(name), text).unwrap();
    }
    for line in ["javac -J-XX:TieredStopAtLevel=1 Heap.java", "jar cf heap.jar Heap.class"] {
        let mut words = line.split(' ');
        assert!(
            Command::new(words.next().unwrap()).args(words).current_dir(&dir).status().unwrap().success()
        );
    }
    let cluster = Cluster::new().await;
    let mut options = java_options(&cluster);
    options.config.limit_memory = Some(ByteSize(512 << 20));
    let node = cluster.node_with(options).await;
    let jar = fs::read(dir.path().join("heap.jar")).unwrap();
    let program = create_package(&cluster, &node, "heap", NO_QUERY, &[("app.jar", &jar)]).await;
    let dir = dir.path().display();
    for (variable, value, mib) in [
        ("JDK_JAVA_OPTIONS", "-Dother=-Xmx1g".to_owned(), 128),
        ("JDK_JAVA_OPTIONS", format!("@{dir}/options"), 400),
        ("JAVA_TOOL_OPTIONS", format!("-XX:Flags={dir}/flags"), 400),
        ("JAVA_TOOL_OPTIONS", "'-XX:MaxRAMPercentage=75'".to_owned(), 384),
        ("_JAVA_OPTIONS", "-Xms200m".to_owned(), 200),
    ] {
        let key = format!("containerized.master.env.{variable}");
        let job = cluster.admit(configured(spec(&program, "Heap", &[]), &[(&key, &value)])).await;
        assert_eq!(cluster.until_final_state(&job).await, JobState::Finished, "{value}");
        let heap: u64 = node.get_body(&format!("/jobs/{job}/attempts/1/stdout")).await.parse().unwrap();
        // Some collectors do not count a survivor space.
        assert!((mib * 9 / 10..=mib).contains(&heap), "{value}: {heap} MiB");
    }

    let job = cluster.admit(spec(&program, "Heap", &["exhaust"])).await;
    let (state, exit, _) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Failed);
    assert!(
        exit.text.contains("512MiB") && exit.text.contains("OutOfMemoryError: Java heap space"),
        "{exit:?}"
    );
    node.stop().await;
}
