//! Tests secured nodes (`security.enable`) on hosts that allow only part of the sandbox, or none of it.
//!
//! Jobs are shell scripts. `$TOP` is the test's directory, `$TOP/a` is the node's work directory, and `$NODE` is the
//! node's process id. `await FILE` waits until `$TOP/shared/FILE` exists.
//!
//! `runs_in_child_as` reruns a test in child processes as other users. The parent process then returns early.

use jobmaster::{Node, NodeOptions};
use records::health::{Observed, odd_hosts};
use records::keys::JobKey;
use records::{Scope, View};
use server_runtime::Shutdown;
use testkit::pki::TestPki;
use tls_kit::Role;

use super::host::{Host, NodeUser, deny_call, landlock_abi, runs_in_child_as};
use super::{
    ALWAYS_ALLOWED, ALWAYS_DENIED, ChildEnvironment, SEE_INHERITED_DESCRIPTOR, SEE_NODES_SECRETS,
    kill_guard_and_expect_no_overlap, prelude,
};

/// Returns the options of a node with `security.enable` and this `job.sandbox.mode`: `required` needs namespaces,
/// `confined` also accepts Landlock, `auto` uses what the host allows, and `off` uses no sandbox.
fn secured(host: &Host, pki: &TestPki, mode: &str) -> NodeOptions {
    let mut options = host.options();
    let (security, cert) = (&mut options.config.security, pki.issue("a", Some(Role::Node)));
    security.cert_file = cert.cert.clone();
    security.key_file = cert.key.clone();
    security.ca_file = pki.ca_file();
    security.enable = true;
    // The certificate names no other loopback address.
    options.config.listen_node = Some(([127, 0, 0, 1], 0).into());
    options.config.sandbox.mode = mode.into();
    options
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_without_namespaces_runs_jobs_as_another_user_and_warns() {
    if !runs_in_child_as(&[NodeUser::ContainerRoot]) {
        return;
    }
    let (host, pki) = (Host::new().await, TestPki::new());
    host.write("tls.key", "sesame", 0o600);
    let (node, program) = host.start(secured(&host, &pki, "auto")).await;
    let warning = host.warning().await.unwrap();
    assert!(warning.contains("as user nobody without a mount namespace"), "{warning}");
    let neighbor = "echo x > mine; echo $$ > $TOP/shared/pid; : > $TOP/shared/started; await never";
    let neighbor = host.submit(&program, neighbor).await;
    host.until_shared("started").await;
    // `$PPID` is the guard's init, and `../stdout.9` is a name that the node would read as a segment of the job's
    // output.
    let denied = [
        "cat $TOP/tls.key",
        "cat /proc/$NODE/environ",
        "kill -0 $NODE",
        "kill -0 $PPID",
        "chmod u+w $TOP/a/icp/app/1.0.0/app.jar",
        "ln -s $TOP/tls.key ../stdout.9",
        "cat $TOP/a/jobs/$NEIGHBOR/1/cwd/mine",
        "cat $TOP/a/jobs/$NEIGHBOR/1/spec.json",
        "cat /proc/$(cat $TOP/shared/pid)/environ",
        "cat /proc/$(cat $TOP/shared/pid)/cwd/mine",
    ];
    let prelude = format!("{} NEIGHBOR={neighbor}", prelude());
    host.check(&node, &program, &prelude, &ALWAYS_ALLOWED, &[&denied[..], &ALWAYS_DENIED].concat()).await;
    // A node inside the test's process is not a subreaper, so it can find the detached process only by the marker in
    // its environment.
    kill_guard_and_expect_no_overlap(&host, &node, &program, ChildEnvironment::Inherited).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unprivileged_node_without_namespaces_confines_jobs_with_landlock() {
    if !runs_in_child_as(&[NodeUser::Unprivileged]) {
        return;
    }
    let abi = landlock_abi();
    if abi < 1 {
        return testkit::skip(testkit::Missing::Feature("Landlock"));
    }
    let (host, pki) = (Host::new().await, TestPki::new());
    let mut options = secured(&host, &pki, "confined");
    // This isolation uses no namespaces, which leaves only Landlock.
    options.config.isolation = "subreaper".into();
    let key = options.config.security.key_file.display().to_string();
    let (node, program) = host.start(options).await;
    let warning = host.warning().await.unwrap();
    assert!(warning.contains("under Landlock"), "{warning}");
    let neighbor = "echo x > mine; echo $$ > $TOP/shared/pid; : > $TOP/shared/started; await never";
    let neighbor = host.submit(&program, neighbor).await;
    host.until_shared("started").await;
    let mut allowed = vec!["echo x > $TOP/shared/result", "echo x > /dev/null", "[ $(id -u) != 0 ]"];
    let mut denied = vec![
        "cat $KEY",
        "ln -s $KEY link && cat link",
        "ln $KEY copy",
        "cat /proc/$NODE/root$KEY",
        "cat /proc/$NODE/environ",
        "true < /proc/$PPID/mem",
        "chmod u+w $JAR && echo x >> $JAR",
        "ln -s $KEY ../stdout.9",
        "cat ../spec.json",
        "cat $TOP/a/jobs/$NEIGHBOR/1/cwd/mine",
        "cat /proc/$(cat $TOP/shared/pid)/environ",
        "unshare --user true",
    ];
    // Landlock allows links between directories since version 2, and restricts signals since version 6.
    if abi >= 2 {
        allowed.push("mkdir a b && : > a/file && ln a/file b/file");
    }
    if abi >= 6 {
        denied.extend(["kill -0 $NODE", "kill -0 $PPID"]);
    } else {
        testkit::skip(testkit::Missing::Feature("version 6 of Landlock, for some of the cases"));
    }
    let prelude = format!("{} NEIGHBOR={neighbor} KEY={key} JAR=$TOP/a/icp/app/1.0.0/app.jar", prelude());
    allowed.extend(ALWAYS_ALLOWED);
    denied.extend(ALWAYS_DENIED);
    host.check(&node, &program, &prelude, &allowed, &denied).await;
    kill_guard_and_expect_no_overlap(&host, &node, &program, ChildEnvironment::Inherited).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_namespaces_and_landlock_runs_jobs_only_if_the_sandbox_is_off() {
    if !runs_in_child_as(&[NodeUser::Unprivileged]) {
        return;
    }
    let (host, pki) = (Host::new().await, TestPki::new());
    let without_namespaces = |mode| {
        let mut options = secured(&host, &pki, mode);
        options.config.isolation = "subreaper".into();
        options
    };
    let started = Node::start(host.cluster.kv.clone(), without_namespaces("required"), Shutdown::new()).await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("job.sandbox.mode") && error.contains("isolation = subreaper"), "{error}");

    // From here on, the kernel appears to have no Landlock.
    deny_call(libc::SYS_landlock_create_ruleset);
    let started = Node::start(host.cluster.kv.clone(), without_namespaces("confined"), Shutdown::new()).await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("job.sandbox.mode") && error.contains("Landlock is not available"), "{error}");

    let (node, program) = host.start(without_namespaces("auto")).await;
    let warning = host.warning().await.unwrap();
    assert!(
        warning.contains("could read its keys") && warning.contains("allow user namespaces"),
        "{warning}"
    );
    // The node names the remedy, and gets no job.
    let view = host.cluster.view(Scope::nodes()).await;
    let reasons = odd_hosts(&Observed::default(), &view).unwrap();
    let has_remedy =
        |text: &str| text.starts_with("node a has no sandbox") && text.contains("enable Landlock");
    assert!(matches!(&reasons[..], [reason] if has_remedy(&reason.text)), "{reasons:?}");
    let job = host.submit(&program, "echo started").await;
    let is_waiting = |view: &View| {
        let reason =
            view.get(&JobKey::new(&job)).unwrap().and_then(|job| job.waiting.as_deref().map(str::to_owned));
        reason.is_some_and(|reason| reason.contains("node a has no sandbox"))
    };
    host.cluster.until_true("the job waits", Scope::jobs(), is_waiting).await;
    node.stop().await;

    let node = host.cluster.node_with(secured(&host, &pki, "off")).await;
    assert!(host.warning().await.unwrap().contains("job.sandbox.mode is off"));
    assert_eq!(host.output(&node, &job).await, "started");
    node.stop().await;

    // Without `security.enable`, the mode `auto` uses no sandbox and gives no warning.
    let mut options = host.options();
    options.config.sandbox.mode = "auto".into();
    let node = host.cluster.node_with(options).await;
    assert_eq!(host.warning().await, None);
    let (allowed, denied) = ([SEE_NODES_SECRETS, SEE_INHERITED_DESCRIPTOR, "cat ../spec.json"], []);
    host.check(&node, &program, &prelude(), &allowed, &denied).await;
    node.stop().await;
}

/// A Landlock rule applies to an inode, so it does not cover a file that a rename has put in its place. The job must
/// still be able to read that file, but not to write it or to read its sibling.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_under_landlock_reads_a_file_that_the_host_has_replaced() {
    if !runs_in_child_as(&[NodeUser::Unprivileged]) {
        return;
    }
    if landlock_abi() < 1 {
        return testkit::skip(testkit::Missing::Feature("Landlock"));
    }
    let host = Host::new().await;
    let hosts = host.write("etc/hosts", "old\n", 0o644);
    host.write("etc/hosts.secret", "secret\n", 0o644);
    let mut options = host.options();
    options.config.sandbox.mode = "confined".into();
    options.config.isolation = "subreaper".into();
    options.config.sandbox.read_paths = vec![host.path("etc/hosts")];
    let (node, program) = host.start(options).await;
    let script = "cat $TOP/etc/hosts; : > $TOP/shared/started; await replaced; cat $TOP/etc/hosts; \
                  ! cat $TOP/etc/hosts.secret && ! (echo x >> $TOP/etc/hosts)";
    let job = host.submit(&program, script).await;
    host.until_shared("started").await;
    std::fs::rename(host.write("etc/new", "new\n", 0o644), hosts).unwrap();
    host.write("shared/replaced", "", 0o644);
    assert_eq!(host.output(&node, &job).await, "old\nnew");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_pidfds_does_not_start() {
    if !runs_in_child_as(&[NodeUser::Unprivileged]) {
        return;
    }
    let host = Host::new().await;
    deny_call(libc::SYS_pidfd_open);
    let error = Node::start(host.cluster.kv.clone(), host.cluster.options("a"), Shutdown::new()).await.err();
    let error = error.unwrap().to_string();
    assert!(error.contains("pidfd_open") && error.contains("Linux 5.3"), "{error}");
}
