//! Tests the life cycle of a job's process on a node: start, exit, cancellation and failover.
//!
//! A script stands in for `java`, and the entry class (a constant of `fake_main`) selects what it does. A job
//! counts as *created* once its program has run for 1 s or exited with 0; an earlier failure is a failure of the
//! submission.

use std::process::{Command, Stdio};
use std::time::Duration;

use job_guard::control::Boottime;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Cause, Isolation, Limits, Spec};
use jobmaster::find_program;
use kv_client::TypedKey;
use records::jobs::start_attempt;
use records::keys::{JobKey, JobOwnerKey, PinKey, UseKey, below};
use records::packages::{BeginUse, CopyReport, begin_use, present};
use records::record::{JobSpec, JobState, Node as NodeRecord, PackageRef, RestartStrategy};
use records::testing::claim;
use records::{Scope, commit};

use crate::common;
use crate::common::requests::{node_record, register_record};
use crate::common::{Cluster, NO_QUERY, TIMEOUT, deploy, deploy_to, fake_main, spec, until_guard_is_gone};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_runs_finishes_and_its_output_is_served() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &["one", "two words"])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!((state, exit.code), (JobState::Finished, Some(0)), "{exit:?}");
    assert!(record.is_created());
    assert_eq!(record.attempt, 1);
    // The fake `java` prints its class path, its arguments and its environment.
    let path = format!("/jobs/{job}/attempts/1/stdout");
    let (status, output) = a.get(&path).await;
    assert_eq!(status, 200);
    let root = a.work_dir.canonicalize().unwrap().join("icp/app/1.0.0");
    // The class path is the job's JAR, followed by the other JARs of the package and by the package's directory.
    let jars = format!("{0}/app.jar:{0}/lib/dep.jar:{0}\n", root.display());
    assert!(output.contains(&format!("class_path={jars}")), "{output}");
    assert!(output.contains(&format!("class={} args=one two words", fake_main::SUCCEEDS)), "{output}");
    for line in [
        format!("JOB_ID={job}"),
        format!("JOB_EPOCH={}", record.attempts[0].epoch),
        "JOB_ATTEMPT=1".into(),
        "JOB_PARALLELISM=1".into(),
    ] {
        assert!(output.contains(&line), "{line} is missing in {output}");
    }
    assert!(output.ends_with("hello\n"));
    // A negative offset counts from the end.
    assert_eq!(a.get_body(&format!("{path}?offset=-6")).await, "hello\n");
    // Neither a second attempt nor a stream named `passwd` exists.
    assert_eq!(a.get_status(&format!("/jobs/{job}/attempts/2/stdout")).await, 404);
    assert_eq!(a.get_status(&format!("/jobs/{job}/attempts/1/passwd")).await, 404);
    // The finished job no longer pins or uses its package.
    let view = cluster.view(Scope::package(&program.id)).await;
    assert_eq!(view.count(&below(PinKey::PREFIX, &program.id)).unwrap(), 0);
    cluster
        .until_true("the release of the package", Scope::package(&program.id), |view| {
            view.count(&below(UseKey::PREFIX, &program.id)).unwrap() == 0
        })
        .await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_job_reports_the_cause() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;

    // The program prints 50 lines to stderr and exits with 3. The job's exit keeps the last 20 lines.
    let job = cluster.admit(spec(&program, fake_main::THROWS, &[])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Failed);
    assert_eq!(exit.code, Some(3));
    assert!(!record.is_created());
    assert_eq!(exit.text.lines().count(), 20);
    assert!(exit.text.starts_with("at line 30\n") && exit.text.ends_with("at line 49"), "{}", exit.text);

    let job = cluster.admit(spec(&program, fake_main::LACKS_FLINK_CLASSES, &[])).await;
    let exit = cluster.until_exit(&job).await;
    assert!(exit.text.starts_with("this JAR needs a Flink cluster: "), "{}", exit.text);

    let without_class = JobSpec { entry_class: None, ..spec(&program, "", &[]) };
    let exit = cluster.until_exit(&cluster.admit(without_class).await).await;
    assert_eq!(exit.class.as_deref(), Some("NO_ENTRY_CLASS"));

    // The program exits with 4 after 1.3 s. The job counts as created after 1 s, so its submission has succeeded.
    let job = cluster.admit(spec(&program, fake_main::EXITS_WITH_CODE, &["4", "1.3"])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Failed);
    assert_eq!(exit.code, Some(4));
    assert!(record.is_created());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jobs_exit_is_recorded_once_its_corrupt_record_is_repaired() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let finish_file = cluster.dir.path().join("go");
    let job = cluster
        .admit(spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[finish_file.to_str().unwrap()]))
        .await;
    cluster.until_running(&job).await;
    // Corrupt the job's record, and then let the program exit.
    let key = JobKey::new(&job).encode();
    let record = cluster.put(&key, "{".into()).await;
    std::fs::write(&finish_file, "").unwrap();
    until_guard_is_gone(&a.first_attempt(&job)).await;
    // Run another job, which gives the node time to restart the first one by mistake.
    let other = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    assert_eq!(cluster.until_final_state(&other).await, JobState::Finished);
    // Restore the record.
    cluster.put(&key, record).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished);
    assert_eq!(exit.code, Some(0));
    assert_eq!(record.attempt, 1);
    let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    // Each run of the program prints its class once.
    let runs = output.matches(&format!("class={}", fake_main::RUNS_UNTIL_FILE_EXISTS)).count();
    assert_eq!(runs, 1, "{output}");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_java_names_java_home_and_the_package_to_install() {
    let cluster = Cluster::new().await;
    let mut options = cluster.options("a");
    options.config.java = "/no/java/here".into();
    let a = cluster.node_with(options).await;
    let program = deploy(&cluster, &a, "app").await;
    let (_, exit, record) =
        cluster.until_ended(&cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await).await;
    assert_eq!(exit.class.as_deref(), Some("NO_JAVA"));
    for word in ["node a", "/no/java/here", "JAVA_HOME", "default-jre-headless"] {
        assert!(exit.text.contains(word), "{word} is missing in {}", exit.text);
    }
    assert!(!record.is_created());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_signal_mode_a_job_counts_as_created_only_if_it_writes_the_created_file() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let in_signal_mode = |class: &str, args: &[&str]| {
        let mut spec = spec(&program, class, args);
        spec.configuration.insert("engine.process.created".into(), "signal".into());
        spec
    };
    // The first two programs write `$JOB_CREATED_FILE`, and exit with the code in their argument.
    let (state, _, record) = cluster
        .until_ended(&cluster.admit(in_signal_mode(fake_main::SIGNALS_CREATED_AND_EXITS, &["0"])).await)
        .await;
    assert_eq!(state, JobState::Finished);
    assert!(record.is_created());
    let (state, _, record) = cluster
        .until_ended(&cluster.admit(in_signal_mode(fake_main::SIGNALS_CREATED_AND_EXITS, &["9"])).await)
        .await;
    assert_eq!(state, JobState::Failed);
    assert!(record.is_created());
    let (state, exit, record) = cluster
        .until_ended(&cluster.admit(in_signal_mode(fake_main::SUCCEEDS_WITHOUT_SIGNAL, &[])).await)
        .await;
    assert_eq!(state, JobState::Failed);
    assert!(!record.is_created());
    assert_eq!(exit.text, "No jobs included in application.");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_gets_sigterm_and_is_killed_if_it_ignores_it() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    for class in [fake_main::RUNS_UNTIL_SIGTERM, fake_main::IGNORES_SIGTERM] {
        let job = cluster.admit(spec(&program, class, &[])).await;
        cluster.until_running(&job).await;
        cluster.cancel(&job).await;
        let (state, exit, _) = cluster.until_ended(&job).await;
        assert_eq!(state, JobState::Canceled, "{class}");
        // `Cluster::cancel` gives the reason "cancel".
        assert_eq!(exit.text, "cancel", "{class}: the exit must have the reason of the cancellation");
        let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
        // Only the program that handles SIGTERM prints "terminated".
        assert_eq!(output.contains("terminated"), class == fake_main::RUNS_UNTIL_SIGTERM, "{output}");
        let attempt_dir = a.first_attempt(&job);
        assert!(attempt_dir.lock().is_ok(), "the job guard is still running");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_loses_its_lease_kills_its_jobs_and_restartable_ones_fail_over() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app").await;
    let restartable = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    let mut no_restart = spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[]);
    no_restart.restart = RestartStrategy::None;
    let no_restart = cluster.admit(no_restart).await;
    cluster.until_running(&restartable).await;
    cluster.until_running(&no_restart).await;
    let b = cluster.node("b").await;
    let session = a.node.session().borrow().clone().unwrap();
    cluster.kv.revoke(session.lease);
    let moved = cluster
        .until_job(&restartable, "the second attempt", |job| {
            job.attempt == 2 && job.state == JobState::Running
        })
        .await;
    assert!(moved.attempts[1].epoch > moved.attempts[0].epoch);
    let (state, exit, _) = cluster.until_ended(&no_restart).await;
    assert_eq!((state, exit.class.as_deref()), (JobState::Failed, Some("OWNER_LOST")));
    for job in [&restartable, &no_restart] {
        let first = a.first_attempt(job);
        let exit = first.read_exit().unwrap().expect("the first attempt has ended");
        assert_eq!(exit.signal, Some(libc::SIGKILL), "{exit:?}");
    }
    // The node registers again, as a new incarnation.
    let mut sessions = a.node.session();
    let restarted =
        sessions.wait_for(|s| s.as_ref().is_some_and(|s| s.me.incarnation > session.me.incarnation));
    tokio::time::timeout(TIMEOUT, restarted).await.unwrap().unwrap();
    a.stop().await;
    b.stop().await;
}

/// This is the cost of fencing: a job stops if its node cannot reach the store for longer than the lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_node_kills_its_job_before_the_lease_expires_and_restarts_it_later() {
    let cluster = Cluster::new().await;
    let kv = cluster.faulty_store();
    let mut options = cluster.options("a");
    options.lease = Duration::from_secs(3);
    options.config.keep_alive = Duration::from_millis(200);
    options.config.lease_margin = Duration::from_millis(500);
    let a = cluster.node_with_store(kv.clone(), options).await;
    let program = deploy(&cluster, &a, "app").await;
    let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    cluster.until_running(&job).await;
    let partitioned_at = Boottime::now();
    kv.set_partitioned(true);
    let dir = a.first_attempt(&job);
    until_guard_is_gone(&dir).await;
    let exit = dir.read_exit().unwrap().expect("the guard has recorded the exit");
    assert_eq!((exit.cause, exit.signal), (Cause::Deadline, Some(libc::SIGKILL)));
    // The job must be dead before the store can expire the lease and let another node start the job.
    let lease_expiry = partitioned_at.plus(Duration::from_secs(3));
    assert!(lease_expiry.left() > Duration::ZERO, "the job was killed too late");
    kv.set_partitioned(false);
    let restarted = cluster
        .until_job(&job, "the second attempt", |job| job.attempt == 2 && job.state == JobState::Running)
        .await;
    assert_eq!(restarted.attempts[1].owner.node, "a");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_releases_its_jobs_immediately() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let program = deploy_to(&cluster, &a, "app", "nodes=all").await;
    let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
    let first = cluster.until_running(&job).await.attempts[0].owner.node.clone();
    let (stopping, staying) = if first == "a" { (&a, &b) } else { (&b, &a) };
    stopping.stop().await;
    let moved = cluster
        .until_job(&job, "the second attempt", |job| job.attempt == 2 && job.state == JobState::Running)
        .await;
    assert_eq!(moved.attempts[1].owner.node, staying.name);
    staying.stop().await;
}

/// Runs `examples/hello.jar` and a truncated copy of it. The test is skipped if Java is not installed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_java_runs_the_example_and_a_damaged_jar_fails_only_its_job() {
    if testkit::lacks_program("java") {
        return;
    }
    let hello = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar")).unwrap();
    let cluster = Cluster::new().await;
    let mut options = cluster.options("a");
    options.config.java = find_program("java").unwrap().to_string_lossy().into_owned();
    let a = cluster.node_with(options).await;
    let package = common::package_id("hello");
    let (status, body) =
        a.put(&package, NO_QUERY, &[("app.jar", &hello), ("bad.jar", &hello[..hello.len() / 2])]).await;
    assert_eq!(status, 200, "{body}");
    let op = body["op"].as_str().unwrap().to_owned();
    let program = PackageRef::new(package, op);
    // The entry class comes from the JAR's manifest.
    let mut valid = spec(&program, "", &[]);
    valid.entry_class = None;
    valid.class_path.clear();
    let mut damaged = valid.clone();
    damaged.jar_file = "bad.jar".into();
    damaged.entry_class = Some("Hello".into());
    let (state, exit, _) = cluster.until_ended(&cluster.admit(damaged).await).await;
    assert_eq!(state, JobState::Failed, "{exit:?}");
    let job = cluster.admit(valid).await;
    let (state, exit, _) = cluster.until_ended(&job).await;
    let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    assert_eq!(state, JobState::Finished, "{exit:?} {output}");
    assert!(!output.is_empty());
}

/// An earlier process of node `a` claimed a job and died, and the job guard ran the program to its end. The test builds
/// that state by hand, and then starts the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_reports_its_jobs_exit_and_reclaims_its_name_immediately() {
    let cluster = Cluster::new().await;
    // Node `b` is needed only to create the package.
    let b = cluster.node("b").await;
    let program = deploy(&cluster, &b, "app").await;
    b.stop().await;

    // Write the records of the earlier process: it registered, claimed the job, reported its copy of the package,
    // began to use that copy, and started an attempt.
    let lease = cluster.kv.grant(Duration::from_secs(15)).id;
    let node = NodeRecord { slots: 4, ..node_record("the-boot-before", Some("127.0.0.1:1".into())) };
    let me = register_record(&*cluster.kv, "a", node, lease).await.unwrap();
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    cluster.until_job(&job, "the placement", |job| job.placed.is_some()).await;
    let claimed = commit(&*cluster.kv, &Scope::jobs(), |view| claim(view, &job, &me, lease)).await.unwrap();
    let epoch = claimed.result;
    let package = program.id.clone();
    let report =
        CopyReport { package: package.clone(), op: program.op.clone(), me: me.clone(), for_job: None };
    let scope = Scope::package(&package);
    let copy_bytes = 1;
    commit(&*cluster.kv, &scope, |view| present(view, &report, copy_bytes)).await.unwrap();
    let begin = BeginUse {
        package,
        op: program.op.clone(),
        me: me.clone(),
        lease,
        holder: job.to_string(),
        job: Some(job.clone()),
        epoch: Some(epoch),
        attempt: 1,
        now_ms: 0,
    };
    let scope = scope.and_key(&JobOwnerKey::new(&job));
    commit(&*cluster.kv, &scope, |view| begin_use(view, &begin)).await.unwrap();
    let scope = Scope::start(&job, std::slice::from_ref(&program), "a");
    let now_ms = 0;
    commit(&*cluster.kv, &scope, |view| start_attempt(view, &job, epoch, now_ms)).await.unwrap();

    // Run that attempt under a real job guard, in the node's work directory.
    let work_dir = cluster.dir.path().join("a");
    let dir = AttemptDir::at(work_dir.join("jobs").join(job.as_str()).join("1"));
    let spec = Spec {
        v: ATTEMPT_VERSION,
        job: job.to_string(),
        attempt: 1,
        epoch,
        program: "/bin/true".into(),
        args: vec![],
        env: Default::default(),
        current_dir: dir.current_dir(),
        stream_limit_bytes: 1000,
        limits: Limits::default(),
        isolation: Isolation::Namespace,
        created_file: None,
        submits: false,
    };
    dir.prepare(&spec).unwrap();
    // The file `boots` lists the node's earlier starts, by which it recognizes the old registration as its own.
    std::fs::write(work_dir.join("boots"), "the-boot-before\n").unwrap();
    let mut guard = Command::new(env!("CARGO_BIN_EXE_jobmaster-guard"))
        .arg(dir.path())
        .arg(Boottime::now().plus(TIMEOUT).as_ns().to_string())
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    // Keep the control pipe open, so that the guard exits only because the program does.
    let pipe = guard.stdin.take();
    guard.wait().unwrap();
    drop(pipe);
    assert!(dir.read_exit().unwrap().unwrap().is_success());

    // Start the node while the earlier process's lease is still alive.
    let mut options = cluster.options("a");
    // Also check that the node applies `job.retention` to a job whose exit it finds at startup.
    options.job_retention = std::time::Duration::ZERO;
    let a = cluster.node_with(options).await;
    let (state, _, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished);
    assert!(record.is_created());
    assert_eq!(record.attempt, 1);
    let view = cluster.view(Scope::jobs()).await;
    let stored = view.get(&records::keys::JobKey::new(&job)).unwrap().unwrap();
    assert_eq!(stored.lease, 0, "with a retention of 0 the record has no lease, and is kept forever");
    assert!(view.get(&JobOwnerKey::new(&job)).unwrap().is_none());
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_cannot_use_the_same_work_directory() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let mut options = cluster.options("other");
    options.config.work_dir = a.work_dir.clone();
    let kv: std::sync::Arc<dyn kv_client::Kv> = cluster.kv.clone();
    let result = jobmaster::Node::start(kv, options, server_runtime::Shutdown::new()).await;
    let text = result.err().expect("the second node fails to start").to_string();
    // The error names the setting, and the process that has locked the directory.
    assert!(text.contains("work-dir") && text.contains(&std::process::id().to_string()), "{text}");
}
