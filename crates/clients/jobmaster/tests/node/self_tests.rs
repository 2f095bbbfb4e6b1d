//! Tests a node whose Java installation breaks while the node runs. The node detects that with a *self-test* (`java
//! -version`), reports the fault, and gets no jobs until Java works again.

use std::fs;
use std::path::PathBuf;

use jobmaster::NodeOptions;
use kv_client::Stored;
use records::keys::NodeKey;
use records::record::{Fault, JobState, Node, RestartStrategy};
use records::{Scope, View};

use crate::common::{Cluster, TestNode, deploy_to, fake_java, fake_main, spec};

/// The entry class that prints a line, breaks the installation, and then fails like any start of the broken `java`.
const BREAKS_JAVA_WHILE_RUNNING: &str = "breaks";

/// A wrapper of the fake `java` that counts its self-tests. While the file `broken` exists, it fails like an
/// installation without `libjvm.so`.
struct Java {
    home: PathBuf,
}

impl Java {
    /// Starts node `a`, which has the most slots.
    async fn start_node(cluster: &Cluster) -> (Self, TestNode) {
        let java = Self { home: cluster.dir.path().join("jdk") };
        fs::create_dir(&java.home).unwrap();
        // Each self-test appends one byte to the file `tests`. The script fails without `$JOB_ID`, which checks that a
        // self-test has the variables of a job: an operator's wrapper of `java` may read them.
        let script = format!(
            r#"#!/bin/sh
: "${{JOB_ID:?}}"
home=${{0%/*}}
[ "$1" != -version ] || echo >> "$home/tests"
case $* in *{BREAKS_JAVA_WHILE_RUNNING}*) echo 'step 1'; : > "$home/broken" ;; esac
[ -e "$home/broken" ] || exec {} "$@"
echo "Error: missing JVM in process $$" >&2
exit 4
"#,
            fake_java()
        );
        testkit::sandbox::write_program(&java.home.join("java"), &script);
        let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
        options.config.java = java.home.join("java").display().to_string();
        let node = cluster.node_with(options).await;
        cluster.until_true("the first self-test", Scope::nodes(), |_| java.self_test_count() == 1).await;
        (java, node)
    }

    fn self_test_count(&self) -> usize {
        fs::read(self.home.join("tests")).unwrap_or_default().len()
    }
}

fn record_of_a(view: &View) -> Option<Stored<Node>> {
    view.get(&NodeKey::new(&"a".to_owned())).unwrap()
}

/// Waits until node `a` reports a Java fault, and returns the fault.
async fn until_fault_reported(cluster: &Cluster) -> String {
    cluster.until("the node's fault", Scope::nodes(), |view| record_of_a(view)?.fault(&Fault::JAVA)).await
}

async fn until_fault_cleared(cluster: &Cluster) {
    let is_healthy = |view: &View| record_of_a(view).is_some_and(|node| node.fault(&Fault::JAVA).is_none());
    cluster.until_true("the end of the node's fault", Scope::nodes(), is_healthy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_moves_off_a_node_with_broken_java_which_gets_no_jobs_until_it_is_repaired() {
    let cluster = Cluster::new().await;
    let (java, a) = Java::start_node(&cluster).await;
    let b = cluster.node("b").await;
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
    // Returns the job's final state, and the nodes of its attempts in order.
    let run = async |class: &str| {
        let no_restart =
            records::record::JobSpec { restart: RestartStrategy::None, ..spec(&program, class, &[]) };
        let (state, _, record) = cluster.until_ended(&cluster.admit(no_restart).await).await;
        (state, Vec::from_iter(record.attempts.into_iter().map(|attempt| attempt.owner.node)).join(" then "))
    };
    assert_eq!(run(fake_main::SUCCEEDS).await, (JobState::Finished, "a".into()));
    assert_eq!(java.self_test_count(), 1);
    assert_eq!(run(fake_main::THROWS).await, (JobState::Failed, "a".into()));
    assert_eq!(
        run(fake_main::SUCCEEDS).await,
        (JobState::Finished, "a".into()),
        "a failing program must not exclude the node"
    );
    assert_eq!(java.self_test_count(), 2, "a failing program must trigger a self-test");

    fs::write(java.home.join("broken"), "").unwrap();
    // The attempt on `a` fails exactly like the self-test, so main() has not started. The job therefore moves, although
    // its restart strategy is `None`.
    assert_eq!(run(fake_main::SUCCEEDS).await, (JobState::Finished, "a then b".into()));
    let fault = until_fault_reported(&cluster).await;
    assert!(fault.contains("java exits with code 4: Error: missing JVM"), "{fault}");
    assert_eq!(run(fake_main::SUCCEEDS).await, (JobState::Finished, "b".into()));

    fs::remove_file(java.home.join("broken")).unwrap();
    // After the repair, `a` gets jobs again. The next program prints a line that the self-test does not print, which
    // shows that its main() has started.
    until_fault_cleared(&cluster).await;
    assert_eq!(
        run(BREAKS_JAVA_WHILE_RUNNING).await,
        (JobState::Failed, "a".into()),
        "main() has started, so the job must not run again"
    );
    until_fault_reported(&cluster).await;
    a.stop().await;
    b.stop().await;
}
