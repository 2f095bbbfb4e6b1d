//! Tests that a run's JVM options and environment variables, and a UTF-8 locale, reach its JVM.

use jobmaster::NodeOptions;
use records::Scope;
use records::keys::UnitKey;
use records::record::{JobSpec, JobState, PackageRef};

use crate::common::{Cluster, deploy, spec, unit};

/// Adds configuration entries to a job's spec.
pub fn configured(mut spec: JobSpec, pairs: &[(&str, &str)]) -> JobSpec {
    spec.configuration.extend(pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
    spec
}

/// Returns the options of a node that runs a real JVM.
pub fn java_options(cluster: &Cluster) -> NodeOptions {
    let mut options = cluster.options("jvm");
    options.host.java = "java".into();
    options
}

/// Runs `examples/hello.jar` on a node of its own. Returns its state and both of its output streams.
pub async fn hello(cluster: &Cluster, options: NodeOptions, pairs: &[(&str, &str)]) -> (JobState, String) {
    let (node, unit) = (cluster.node_with(options).await, unit("hello"));
    let jar = include_bytes!("../../../../examples/hello.jar");
    assert_eq!(node.put(&unit, "", &[("app.jar", jar)]).await.0, 200);
    let op = cluster.view(Scope::package(&unit)).await.get(&UnitKey::new(&unit)).unwrap().unwrap().op.clone();
    let job = cluster.admit(configured(spec(&PackageRef { unit, op }, "Hello", &["0"]), pairs)).await;
    let (state, _, _) = cluster.until_ended(&job).await;
    let mut output = String::new();
    for stream in ["stdout", "stderr"] {
        output += &node.get(&format!("/jobs/{job}/attempts/1/{stream}")).await.1;
    }
    node.stop().await;
    (state, output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_and_variables_reach_the_program_and_secrets_stay_off_its_command_line() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app", "").await;
    let run = async |pairs: &[(&str, &str)], argument: &str| {
        let job = cluster.admit(configured(spec(&program, "finish", &[argument]), pairs)).await;
        let (_, exit, _) = cluster.until_ended(&job).await;
        (exit, node.get(&format!("/jobs/{job}/attempts/1/stdout")).await.1)
    };
    let options = ("env.java.opts.all", "-Da='b c' -Ddb.password=hunter2");
    let (_, output) = run(&[options, ("containerized.master.env.JOB_NAME", "x=y z")], "").await;
    for line in ["option=-Da=b c\n", "JOB_NAME=x=y z\n"] {
        assert!(output.contains(line), "{output}");
    }
    assert!(!output.contains("hunter2"), "{output}");

    // A dispatcher of an earlier release admits these without validating them.
    let (exit, _) = run(&[("containerized.master.env.JOB_EPOCH", "1")], "").await;
    assert_eq!(exit.class.as_deref(), Some("BAD_CONFIGURATION"));
    let (exit, _) = run(&[("containerized.master.env.LC_ALL", "C")], "größe").await;
    assert_eq!(exit.class.as_deref(), Some("NO_UTF8_LOCALE"));
    node.stop().await;
}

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
