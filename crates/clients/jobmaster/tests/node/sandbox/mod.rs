//! Tests which files and processes a sandboxed job can access. Jobs are shell scripts, and they try only files and
//! processes that the test set up.
//!
//! `$TOP` is the test's directory, and `sesame` is the content of every secret. `$TOP/a` is the node's work directory,
//! and jobs may write to `$TOP/shared`. In a script, `await FILE` waits until `$TOP/shared/FILE` exists.
//!
//! `runs_in_child_as` reruns a test in child processes as other users. The parent process then returns early.

mod host;
mod restricted;
mod start_state;

use std::fs;

use jobmaster::Node;
use records::record::{Engine, JobSpec, JobState, PackageRef};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use server_runtime::ByteSize;

use self::host::{Host, NodeUser, allows_namespaces, runs_in_child_as};
use crate::common::{TestNode, deploy, snapshot_files, spec};
use crate::flink::fake::FakeFlink;
use crate::launch::{configured, hello};
use crate::restricted_host::{compile_injector, denying};

const ROOT_AND_UNPRIVILEGED: [NodeUser; 2] = [NodeUser::Root, NodeUser::Unprivileged];

/// Commands that must succeed at every level of the sandbox.
const ALWAYS_ALLOWED: [&str; 5] = [
    "echo x > own && echo x > $TMPDIR/own && echo x > $HOME/own",
    "cat $TOP/a/icp/app/1.0.0/lib/dep.jar",
    "echo x > /dev/stderr",
    // The job cannot gain privileges, and its four capability sets are empty.
    "grep -E '^NoNewPrivs:.1' /proc/self/status",
    "[ $(grep -cE '^Cap(Inh|Prm|Eff|Amb):.0+$' /proc/self/status) = 4 ]",
];
/// Commands that must fail at every level of the sandbox.
const ALWAYS_DENIED: [&str; 3] = [SEE_NODES_SECRETS, SEE_GUARDS_VARIABLES, SEE_INHERITED_DESCRIPTOR];
const SEE_NODES_SECRETS: &str = "env | grep sesame";
const SEE_GUARDS_VARIABLES: &str = "env | grep -e JOB_GUARD -e _RJEM_";
const SEE_INHERITED_DESCRIPTOR: &str = "[ -e /proc/self/fd/$INHERITED ]";

/// Returns shell assignments of the node's process id, and of a descriptor that must not leak into jobs.
fn prelude() -> String {
    format!("NODE={} INHERITED={}", std::process::id(), host::inherited_descriptor())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_reaches_only_its_own_files_and_the_shared_paths() {
    if !runs_in_child_as(&ROOT_AND_UNPRIVILEGED) || !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    // These files are readable by every user, so only the sandbox protects them.
    for file in ["etc/open", "etc/node/password", "etc/node/copy", "etc/other/tls.key", "replica/wal"] {
        host.write(file, "sesame", 0o666);
    }
    host.write("etc/owner-only", "sesame", 0o600);
    let mut options = host.options();
    options.config.sandbox.read_paths = vec![host.path("etc")];
    options.config.sandbox.hidden_paths = vec![host.path("etc/node/password"), host.path("etc/other")];
    options.config.sandbox.pass_env = vec!["SHARED_*".into()];
    let (node, program) = host.start(options).await;
    assert_eq!(host.warning().await, None);
    deploy(&host.cluster, &node, "foreign").await;
    // Start another job, whose files the job under test must not see.
    let neighbor = "echo x | tee mine /tmp/neighbor /dev/shm/$JOB_ID > $TOP/shared/started; await never";
    let neighbor = host.submit(&program, neighbor).await;
    host.until_shared("started").await;
    let packages = snapshot_files(&node.work_dir.join("icp"));

    let allowed = [
        "cat $TOP/etc/open",
        "echo x > $TOP/shared/result",
        // `runs_in_child_as` sets this variable in the node's environment.
        "[ $SHARED_NAME = passed ]",
        "echo x > /dev/shm/own && head -c 1 /dev/urandom",
        "[ $(id -u) != 0 ] && [ $(id -un) = $USER ]",
        // The job needs its own process group, or a signal to its group would reach the guard. The guard's group would
        // show as 0.
        "[ $(cut -d ' ' -f 5 /proc/self/stat) != 0 ]",
    ];
    let mut denied = vec![
        // Hidden paths, the directory of a hidden file, and access beyond the configured paths.
        "cat $TOP/etc/node/password",
        "cat $TOP/etc/node/copy",
        "cat $TOP/etc/other/tls.key",
        "cat $TOP/replica/wal",
        "echo x > $TOP/etc/open",
        // The files of the node, of other packages and of other jobs.
        "cat $TOP/a/id",
        "cat ../spec.json",
        "ls $TOP/a/icp/foreign",
        "cat $TOP/a/jobs/$NEIGHBOR/1/cwd/mine",
        "cat /tmp/neighbor",
        "cat /dev/shm/$NEIGHBOR",
        // Making the package writable, or leaving the namespaces.
        "chmod u+w $TOP/a/icp/app/1.0.0/app.jar",
        "umount -l $TOP/a/icp/app/1.0.0",
        "mount -o remount,bind,rw $TOP/a/icp/app/1.0.0",
        "unshare --user true",
        "[ $(readlink /proc/self/ns/ipc) = $IPC ]",
        // Other processes. Process 1 is the guard's init, and `nocapture` is on the node's command line.
        "grep -l sesame /proc/[0-9]*/environ | grep .",
        "cat /proc/1/environ",
        "ls /proc/1/root/",
        "readlink /proc/1/fd/0",
        "true < /proc/1/mem",
        "cat /proc/$NODE/root$TOP/replica/wal",
        "grep -a nocapture /proc/$NODE/cmdline",
        // Writable mounts of system directories.
        "grep -E ' /(proc|sys|usr)[^ ]* rw' /proc/self/mountinfo",
    ];
    if geteuid().is_root() {
        // Only a root node runs its jobs as another user.
        denied.push("cat $TOP/etc/owner-only");
    }
    let ipc = fs::read_link("/proc/self/ns/ipc").unwrap();
    let prelude = format!("{} NEIGHBOR={neighbor} IPC='{}'", prelude(), ipc.display());
    host.check(
        &node,
        &program,
        &prelude,
        &[&allowed[..], &ALWAYS_ALLOWED].concat(),
        &[&denied[..], &ALWAYS_DENIED].concat(),
    )
    .await;
    assert_eq!(snapshot_files(&node.work_dir.join("icp")), packages);
    host.cluster.cancel(&neighbor).await;
    assert_eq!(host.cluster.until_final_state(&neighbor).await, JobState::Canceled);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounts_have_the_same_restrictions_on_a_kernel_without_mount_setattr() {
    if !allows_namespaces() {
        return;
    }
    for steps in ["", "mount-setattr"] {
        let host = Host::new().await;
        let options = denying(steps, &compile_injector(&host.cluster), host.options());
        let (node, program) = host.start(options).await;
        let allowed = ["echo x | tee own /tmp/own /var/tmp/own /dev/shm/own $TOP/shared/own /dev/null"];
        // The fifth field is the mount point, and the sixth has its flags.
        let denied = [
            "cut -d ' ' -f 5,6 /proc/self/mountinfo | grep -E '^/((proc|sys|usr|etc)[^ ]*)? rw'",
            "cut -d ' ' -f 5,6 /proc/self/mountinfo | grep -v nosuid",
            "cut -d ' ' -f 5,6 /proc/self/mountinfo | grep -v -e ^/dev/ -e nodev",
            "echo x > $TOP/a/icp/app/1.0.0/own",
        ];
        host.check(&node, &program, "", &allowed, &denied).await;
        node.stop().await;
    }
}

/// While a job runs, a hidden file and a hidden directory are replaced by renames, as in a key rotation. If the sandbox
/// only covered them with mounts, the renames would expose them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_stays_hidden_when_it_is_renewed_while_a_job_runs() {
    if !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    for file in ["etc/open", "etc/tls.key", "etc/keys/tls.key"] {
        host.write(file, "old", 0o644);
    }
    let mut options = host.options();
    options.config.sandbox.read_paths = vec![host.path("etc")];
    options.config.sandbox.hidden_paths = vec![host.path("etc/tls.key"), host.path("etc/keys")];
    let (node, program) = host.start(options).await;
    let job =
        host.submit(&program, ": > $TOP/shared/started; await renewed; cd $TOP/etc; find . -type f").await;
    host.until_shared("started").await;
    fs::rename(host.write("etc/new.key", "new", 0o644), host.path("etc/tls.key")).unwrap();
    fs::rename(host.path("etc/keys"), host.path("etc/keys.old")).unwrap();
    host.write("etc/keys/tls.key", "new", 0o644);
    host.write("shared/renewed", "", 0o644);
    assert_eq!(host.output(&node, &job).await, "./open");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_does_not_follow_symlinks_that_a_job_creates() {
    if !runs_in_child_as(&ROOT_AND_UNPRIVILEGED) || !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    host.write("replica/wal", "sesame", 0o644);
    let before = snapshot_files(&host.top.join("replica"));
    let mut options = host.options();
    // In this mode the node checks `$JOB_CREATED_FILE`, which the job makes a dangling link.
    options.config.created = "signal".into();
    let (node, program) = host.start(options).await;
    // The job tries to replace the files that the node writes with links, and leaves an unreadable directory for the
    // node's cleanup.
    let script = "for name in stdout stdout.9 stderr exit.json exit.json.tmp lock missing-class-path; do
            ln -sf $TOP/replica/wal ../$name
        done
        locked=/tmp/metastore-locked; mkdir -p $locked/deep; ln -s $TOP/replica $locked/link; chmod 0 $locked
        echo result > /tmp/report; ln -s $TOP/replica /tmp/metastore-log
        ln -s $TOP/missing $JOB_CREATED_FILE; echo done";
    let job = host.submit(&program, script).await;
    assert_eq!(host.output(&node, &job).await, "done");
    assert_eq!(snapshot_files(&host.top.join("replica")), before);
    let attempt = node.work_dir.join(format!("jobs/{job}/1"));
    let entries = fs::read_dir(&attempt).unwrap().map(|entry| entry.unwrap().path());
    // The only link is the node's own, to the directory for log shippers.
    assert_eq!(Vec::from_iter(entries.filter(|path| path.is_symlink())), [attempt.join("shipped")]);
    assert!(fs::read_link(attempt.join("shipped")).unwrap().starts_with("../../../logs"));
    // Of its /tmp, only the entries with the node's prefix end with the attempt.
    crate::common::until_guard_is_gone(&node.first_attempt(&job)).await;
    let is_left = |name| attempt.join("tmp").join(name).symlink_metadata().is_ok();
    assert_eq!(["report", "metastore-locked", "metastore-log"].map(is_left), [true, false, false]);
    assert_eq!(snapshot_files(&host.top.join("replica")), before);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_guard_leaves_no_process_and_the_memory_limit_holds() {
    if !runs_in_child_as(&ROOT_AND_UNPRIVILEGED) || !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    let mut options = host.options();
    options.config.limit_memory = Some(ByteSize(24 << 20));
    let (node, program) = host.start(options).await;
    kill_guard_and_expect_no_overlap(&host, &node, &program, ChildEnvironment::Cleared).await;
    // This script holds 64 MB in a variable.
    let job = host.submit(&program, "x=$(head -c 64000000 /dev/zero | tr '\\0' x); sleep 1000").await;
    let exit = host.cluster.until_exit(&job).await;
    assert!(exit.text.contains("memory limit of 24MiB"), "{exit:?}");
    node.stop().await;
}

/// The environment of a detached child. Without namespaces, a marker in the environment identifies a job's processes.
/// With a PID namespace, a child must be killed even if it has cleared its environment.
enum ChildEnvironment {
    Inherited,
    Cleared,
}

/// Kills the guard of a first attempt whose detached child holds a lock. The second attempt finishes only if that lock
/// is free.
async fn kill_guard_and_expect_no_overlap(
    host: &Host,
    node: &TestNode,
    program: &PackageRef,
    environment: ChildEnvironment,
) {
    let wrapper = match environment {
        ChildEnvironment::Inherited => "",
        ChildEnvironment::Cleared => "env -i",
    };
    let script = format!(
        "exec 9>> $TOP/shared/lock; flock -n 9 || exit 1; [ $JOB_ATTEMPT = 1 ] || exit 0
        {wrapper} setsid -f sleep 60; : > $TOP/shared/locked; await never"
    );
    host.write("shared/lock", "", 0o666);
    let job = host.submit(program, &script).await;
    host.until_shared("locked").await;
    host.cluster.until_running(&job).await;
    let guard = node.first_attempt(&job).holder().unwrap();
    kill_process(Pid::from_raw(guard).unwrap(), Signal::KILL).unwrap();
    let (state, exit, record) = host.cluster.until_ended(&job).await;
    assert_eq!((state, record.attempt), (JobState::Finished, 2), "{exit:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flinks_client_runs_in_the_sandbox() {
    if !runs_in_child_as(&ROOT_AND_UNPRIVILEGED) || !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    let (_flink, address) = FakeFlink::start().await;
    // The fake client prints the files and the secrets that it can see, and fails so that they appear in the job's
    // exit. It lists the files of the run's own configuration directory as `copy/NAME`.
    let client = "#!/bin/sh\n[ \"$1\" != --version ] || exit 0\ncd \"$(dirname \"$0\")/..\" && : > \"$FLINK_LOG_DIR/client.log\" &&
        echo $(ls -d */* \"$FLINK_CONF_DIR\"/* | sed 's,^/.*/,copy/,' | sort) $JVM_ARGS $NODE_SECRET \
        $(cat \"$HOME/../jvm-options\" \"$FLINK_CONF_DIR/config.yaml\") >&2; exit 1\n";
    host.write("flink/bin/flink", client, 0o755);
    for file in ["flink/conf/config.yaml", "flink/conf/client.key", "flink/lib/a.jar", "flink/log/other.log"]
    {
        host.write(file, "", 0o644);
    }
    let mut options = host.options();
    options.config.flink_rest = vec![address];
    options.config.flink_home = host.top.join("flink");
    options.config.sandbox.hidden_paths = vec![host.path("flink/conf/client.key")];
    let (node, program) = host.start(options).await;
    let run = JobSpec { engine: Engine::Flink, ..spec(&program, "Main", &[]) };
    let run = configured(run, &[("s3.secret-key", "k"), ("env.java.opts.all", "-Ddb.password=p")]);
    let exit = host.cluster.until_exit(&host.cluster.admit(run).await).await;
    // The client sees neither the hidden key, nor other logs, nor the node's secrets. It gets the run's own secrets in
    // files.
    let files = "bin/flink conf/config.yaml copy/config.yaml lib/a.jar";
    let (jvm_args, jvm_options_file) = ("@../jvm-options", r#""-Ddb.password=p""#);
    let config_file = r#""s3.secret-key": "k""#;
    assert_eq!(exit.text, format!("{files} {jvm_args} {jvm_options_file} {config_file}"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jvm_runs_in_the_sandbox() {
    if testkit::lacks_program("java") {
        return;
    }
    if !allows_namespaces() {
        return;
    }
    let host = Host::new().await;
    let mut options = host.options();
    options.config.java = "java".into();
    let pairs = [("env.java.opts.all", "-XshowSettings:properties -Da.secret=ö")];
    let (state, output) = hello(&host.cluster, options, &pairs).await;
    assert_eq!(state, JobState::Finished, "{output}");
    assert!(output.contains("a.secret = ö"), "{output}");
    // The line before `user.language` is `user.home`, which must be the attempt's working directory.
    assert!(output.contains("/1/cwd\n    user.language"), "{output}");
}

#[tokio::test]
async fn settings_that_would_undermine_the_sandbox_are_rejected() {
    let host = Host::new().await;
    host.write("a/id", "", 0o644);
    host.write("keys/tls.key", "", 0o600);
    std::os::unix::fs::symlink(host.path("keys"), host.path("shared/link")).unwrap();
    let error_after = |change: &dyn Fn(&mut jobmaster::SandboxConfig)| {
        let mut options = host.options();
        options.config.sandbox.hidden_paths = vec![host.path("keys/tls.key")];
        change(&mut options.config.sandbox);
        Node::check(&options).unwrap_err().to_string()
    };
    // The writable path is the test's whole directory, contains a hidden key, is in the work directory, or is absent.
    for (path, why) in
        [("", "must not replace"), ("keys", "tls.key"), ("a/id", "inside work-dir"), ("gone", "No such")]
    {
        let error = error_after(&|config| config.write_paths = vec![host.path(path)]);
        assert!(error.contains("job.sandbox.write-paths") && error.contains(why), "{error}");
    }
    for (path, why) in [
        (host.path("shared/link"), "or a link to it"),
        (host.path("keys/tls.key"), "hidden from jobs"),
        ("/".into(), "name the directories"),
        ("data".into(), "not an absolute path"),
    ] {
        let error = error_after(&|config| config.read_paths = vec![path.clone()]);
        assert!(error.contains(why), "{error}");
    }
    let mut options = host.options();
    options.config.isolation = "user-namespace".into();
    assert_eq!(
        Node::check(&options).is_err(),
        geteuid().is_root(),
        "a root node must reject a user namespace, which would map only root"
    );
    assert!(error_after(&|config| config.mode = "on".into()).contains("auto, required or off"));
    let error = error_after(&|config| config.pass_env = vec!["TOKEN=sesame".into()]);
    assert!(error.contains("TOKEN") && !error.contains("sesame"), "{error}");
}
