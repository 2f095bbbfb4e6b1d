//! Tests a node whose Java installation breaks while the node runs. The node detects that with a *self-test* (`java
//! -version`), reports the fault, and gets no jobs until Java works again.

use std::fs;
use std::path::PathBuf;

use jobmaster::NodeOptions;
use records::Scope;
use records::keys::NodeKey;
use records::record::{Fault, JobState, RestartStrategy};

use crate::common::{Cluster, TestNode, deploy, fake_java, spec};

/// A fake `java` that counts its self-tests. While the file `broken` exists, it fails like an installation without
/// `libjvm.so`. The class `breaks` creates that file, and then fails in the same way.
struct Java(PathBuf);

impl Java {
    /// Starts node `a`, which has the most slots.
    async fn start_node(cluster: &Cluster) -> (Self, TestNode) {
        let java = Self(cluster.dir.path().join("jdk"));
        fs::create_dir(&java.0).unwrap();
        let script = format!(
            "#!/bin/sh\n: \"${{JOB_ID:?}}\"\nhome=${{0%/*}}\n[ \"$1\" != -version ] || echo >> \"$home/tests\"\n\
             case $* in *breaks*) echo 'step 1'; : > \"$home/broken\" ;; esac\n\
             [ -e \"$home/broken\" ] || exec {} \"$@\"\necho \"Error: missing JVM in process $$\" >&2\nexit 4\n",
            fake_java()
        );
        testkit::sandbox::write_program(&java.0.join("java"), &script);
        let mut options = NodeOptions { slots: 8, ..cluster.options("a") };
        options.host.java = java.0.join("java").display().to_string();
        let node = cluster.node_with(options).await;
        cluster
            .until("the first self-test", Scope::nodes(), |_| (java.self_test_count() == 1).then_some(()))
            .await;
        (java, node)
    }

    fn self_test_count(&self) -> usize {
        fs::read(self.0.join("tests")).unwrap_or_default().len()
    }
}

/// Waits until node `a` reports a Java fault or, if `is_reported` is false, no longer does. Returns the fault.
async fn until_fault(cluster: &Cluster, is_reported: bool) -> Option<String> {
    let fault = |view: &records::View| {
        let fault = view.get(&NodeKey::new(&"a".to_owned())).unwrap()?.fault(&Fault::JAVA);
        (fault.is_some() == is_reported).then_some(fault)
    };
    cluster.until("the report of the node", Scope::nodes(), fault).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_moves_off_a_node_with_broken_java_which_gets_no_jobs_until_it_is_repaired() {
    let cluster = Cluster::new().await;
    let ((java, a), b) = (Java::start_node(&cluster).await, cluster.node("b").await);
    let program = deploy(&cluster, &a, "app", "nodes=all").await;
    // Returns the job's final state and the nodes of its attempts: "ab" means first `a`, then `b`.
    let run = async |class: &str| {
        let no_restart =
            records::record::JobSpec { restart: RestartStrategy::None, ..spec(&program, class, &[]) };
        let (state, _, record) = cluster.until_ended(&cluster.admit(no_restart).await).await;
        (state, Vec::from_iter(record.attempts.into_iter().map(|attempt| attempt.owner.node)).concat())
    };
    assert_eq!((run("finish").await, java.self_test_count()), ((JobState::Finished, "a".into()), 1));
    assert_eq!(run("throw").await, (JobState::Failed, "a".into()));
    assert_eq!(
        (run("finish").await, java.self_test_count()),
        ((JobState::Finished, "a".into()), 2),
        "a failing program must trigger a self-test, but not exclude the node"
    );

    fs::write(java.0.join("broken"), "").unwrap();
    assert_eq!(run("finish").await, (JobState::Finished, "ab".into()));
    let fault = until_fault(&cluster, true).await.unwrap();
    assert!(fault.contains("java exits with code 4: Error: missing JVM"), "{fault}");
    assert_eq!(run("finish").await, (JobState::Finished, "b".into()));

    fs::remove_file(java.0.join("broken")).unwrap();
    until_fault(&cluster, false).await;
    assert_eq!(
        run("breaks").await,
        (JobState::Failed, "a".into()),
        "main() has started, so the job must not run again"
    );
    until_fault(&cluster, true).await;
    a.stop().await;
    b.stop().await;
}
