//! Tests the life cycle of a job's process on a node: start, exit, cancellation and failover.
//!
//! A script stands in for `java`, and the entry class (`finish`, `throw`, `forever`, ...) selects what it does. A job
//! counts as *created* once its program has started successfully; an earlier failure is a failure of the submission.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jobmaster::find_program;
use jobmaster::guard::control::Boottime;
use jobmaster::guard::spec::{ATTEMPT_VERSION, AttemptDir, Cause, Isolation, Limits, Spec};
use meta_client::TypedKey;
use records::jobs::{claim, start_attempt};
use records::keys::{JobKey, JobOwnerKey, PinKey, UseKey, below};
use records::packages::{BeginUse, CopyReport, begin_use, present};
use records::record::{JobState, Node as NodeRecord, PackageRef, RestartStrategy};
use records::{Scope, commit};

use crate::common;
use crate::common::flaky::FlakyKv;
use crate::common::requests::{register_record, server_record};
use crate::common::{Cluster, TIMEOUT, deploy, spec, until_guard_is_gone};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_runs_finishes_and_its_output_is_served() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app", "").await;
    let job = cluster.admit(spec(&program, "finish", &["one", "two words"])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!((state, exit.code), (JobState::Finished, Some(0)), "{exit:?}");
    assert!(record.is_created());
    assert_eq!(record.attempt, 1);
    // The fake `java` prints its class path, its arguments and its environment.
    let path = format!("/jobs/{job}/attempts/1/stdout");
    let (status, output) = a.get(&path).await;
    assert_eq!(status, 200);
    let root = a.work_dir.canonicalize().unwrap().join("icp/app/1.0.0");
    let jars = format!("{0}/app.jar:{0}/app.jar:{0}/lib/dep.jar:{0}\n", root.display());
    assert!(output.contains(&format!("class_path={jars}")), "{output}");
    assert!(output.contains("class=finish args=one two words"), "{output}");
    for line in [
        format!("JOB_ID={job}"),
        format!("JOB_EPOCH={}", record.attempts[0].epoch),
        "JOB_ATTEMPT=1".into(),
        "JOB_PARALLELISM=1".into(),
    ] {
        assert!(output.contains(&line), "{line} is missing in {output}");
    }
    assert!(output.ends_with("hello\n"));
    assert_eq!(a.get(&format!("{path}?offset=-6")).await.1, "hello\n");
    assert_eq!(a.get(&format!("/jobs/{job}/attempts/2/stdout")).await.0, 404);
    assert_eq!(a.get(&format!("/jobs/{job}/attempts/1/passwd")).await.0, 404);
    // The finished job no longer pins or uses its package.
    let view = cluster.view(Scope::package(&program.unit)).await;
    assert_eq!(view.count(&below(PinKey::PREFIX, &program.unit)).unwrap(), 0);
    cluster
        .until("the release of the package", Scope::package(&program.unit), |view| {
            (view.count(&below(UseKey::PREFIX, &program.unit)).unwrap() == 0).then_some(())
        })
        .await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_job_reports_the_cause() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app", "").await;

    // The program prints 50 lines to stderr, and the exit keeps the last 20.
    let job = cluster.admit(spec(&program, "throw", &[])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!((state, exit.code, record.is_created()), (JobState::Failed, Some(3), false));
    assert_eq!(exit.text.lines().count(), 20);
    assert!(exit.text.starts_with("at line 30\n") && exit.text.ends_with("at line 49"), "{}", exit.text);

    let job = cluster.admit(spec(&program, "noflink", &[])).await;
    let (_, exit, _) = cluster.until_ended(&job).await;
    assert!(exit.text.starts_with("this JAR needs a Flink cluster: "), "{}", exit.text);

    let mut without_class = spec(&program, "", &[]);
    without_class.entry_class = None;
    let (_, exit, _) = cluster.until_ended(&cluster.admit(without_class).await).await;
    assert_eq!(exit.class.as_deref(), Some("NO_ENTRY_CLASS"));

    // The program exits with 4 after 1.3 s. By then the job counts as created, so its submission has succeeded.
    let job = cluster.admit(spec(&program, "exit", &["4", "1.3"])).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!((state, exit.code, record.is_created()), (JobState::Failed, Some(4), true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jobs_exit_is_recorded_once_its_corrupt_record_is_repaired() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app", "").await;
    let finish_file = cluster.dir.path().join("go");
    let job = cluster.admit(spec(&program, "until", &[finish_file.to_str().unwrap()])).await;
    cluster.until_running(&job).await;
    // Corrupt the job's record, and then let the program exit.
    let key = JobKey::new(&job).encode();
    let record = cluster.put(&key, "{".into()).await;
    std::fs::write(&finish_file, "").unwrap();
    until_guard_is_gone(&AttemptDir::at(a.work_dir.join("jobs").join(job.as_str()).join("1"))).await;
    // Run another job, which gives the node time to restart the first one by mistake.
    let other = cluster.admit(spec(&program, "finish", &[])).await;
    assert_eq!(cluster.until_ended(&other).await.0, JobState::Finished);
    // Restore the record.
    cluster.put(&key, record).await;
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!((state, exit.code, record.attempt), (JobState::Finished, Some(0), 1));
    let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
    assert_eq!(output.matches("class=until").count(), 1, "{output}");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_java_names_java_home_and_the_package_to_install() {
    let cluster = Cluster::new().await;
    let mut options = cluster.options("a");
    options.host.java = "/no/java/here".into();
    let a = cluster.node_with(options).await;
    let program = deploy(&cluster, &a, "app", "").await;
    let (_, exit, record) = cluster.until_ended(&cluster.admit(spec(&program, "finish", &[])).await).await;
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
    let program = deploy(&cluster, &a, "app", "").await;
    let with_signal = |class: &str, args: &[&str]| {
        let mut spec = spec(&program, class, args);
        spec.configuration.insert("engine.process.created".into(), "signal".into());
        spec
    };
    // The class `signal` writes `$JOB_CREATED_FILE`, and exits with its argument. `nosignal` only exits with 0.
    let (state, _, record) = cluster.until_ended(&cluster.admit(with_signal("signal", &["0"])).await).await;
    assert_eq!((state, record.is_created()), (JobState::Finished, true));
    let (state, _, record) = cluster.until_ended(&cluster.admit(with_signal("signal", &["9"])).await).await;
    assert_eq!((state, record.is_created()), (JobState::Failed, true));
    let (state, exit, record) = cluster.until_ended(&cluster.admit(with_signal("nosignal", &[])).await).await;
    assert_eq!((state, record.is_created()), (JobState::Failed, false));
    assert_eq!(exit.text, "No jobs included in application.");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_gets_sigterm_and_is_killed_if_it_ignores_it() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app", "").await;
    // `forever` prints "terminated" and exits on SIGTERM. `stubborn` ignores the signal.
    for class in ["forever", "stubborn"] {
        let job = cluster.admit(spec(&program, class, &[])).await;
        cluster.until_running(&job).await;
        cluster.cancel(&job).await;
        let (state, exit, _) = cluster.until_ended(&job).await;
        assert_eq!((state, exit.text.as_str()), (JobState::Canceled, "cancel"), "{class}");
        let (_, output) = a.get(&format!("/jobs/{job}/attempts/1/stdout")).await;
        assert_eq!(output.contains("terminated"), class == "forever", "{output}");
        let attempt_dir =
            AttemptDir::at(a.work_dir.canonicalize().unwrap().join("jobs").join(job.as_str()).join("1"));
        assert!(attempt_dir.lock().is_ok(), "the job guard is still running");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_loses_its_lease_kills_its_jobs_and_restartable_ones_fail_over() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let program = deploy(&cluster, &a, "app", "").await;
    let restartable = cluster.admit(spec(&program, "forever", &[])).await;
    let mut no_restart = spec(&program, "forever", &[]);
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
        let first = AttemptDir::at(a.work_dir.join("jobs").join(job.as_str()).join("1"));
        let exit = first.read_exit().unwrap().expect("the first attempt has ended");
        assert_eq!(exit.signal, Some(9), "{exit:?}");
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
    let kv = Arc::new(FlakyKv::new(cluster.kv.clone()));
    let mut options = cluster.options("a");
    options.lease = Duration::from_secs(3);
    options.host.keep_alive = Duration::from_millis(200);
    options.host.lease_margin = Duration::from_millis(500);
    let a = cluster.node_with_store(kv.clone(), options).await;
    let program = deploy(&cluster, &a, "app", "").await;
    let job = cluster.admit(spec(&program, "forever", &[])).await;
    cluster.until_running(&job).await;
    let partitioned_at = Boottime::now();
    kv.is_down.store(true, Ordering::SeqCst);
    let dir = AttemptDir::at(a.work_dir.canonicalize().unwrap().join("jobs").join(job.as_str()).join("1"));
    until_guard_is_gone(&dir).await;
    let exit = dir.read_exit().unwrap().expect("the guard has recorded the exit");
    assert_eq!((exit.cause, exit.signal), (Cause::Deadline, Some(9)));
    // The job must be dead before the store can expire the lease and let another node start the job.
    assert!(
        partitioned_at.plus(Duration::from_secs(3)).left() > Duration::ZERO,
        "the job was killed too late"
    );
    kv.is_down.store(false, Ordering::SeqCst);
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
    let program = deploy(&cluster, &a, "app", "nodes=all").await;
    let job = cluster.admit(spec(&program, "forever", &[])).await;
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
    let hello = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello.jar")).unwrap();
    let cluster = Cluster::new().await;
    let mut options = cluster.options("a");
    options.host.java = find_program("java").unwrap().to_string_lossy().into_owned();
    let a = cluster.node_with(options).await;
    let unit = common::unit("hello");
    let (status, body) =
        a.put(&unit, "", &[("app.jar", &hello), ("bad.jar", &hello[..hello.len() / 2])]).await;
    assert_eq!(status, 200, "{body}");
    let op = body["op"].as_str().unwrap().to_owned();
    let program = PackageRef { unit, op };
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
    let b = cluster.node("b").await;
    let program = deploy(&cluster, &b, "app", "").await;
    b.stop().await;

    // Write the records of the earlier process: it registered, claimed the job and started an attempt.
    let lease = cluster.kv.grant(Duration::from_secs(15)).id;
    let node = NodeRecord { slots: 4, ..server_record("the-boot-before", Some("127.0.0.1:1".into())) };
    let me = register_record(&*cluster.kv, "a", node, lease).await.unwrap();
    let job = cluster.admit(spec(&program, "finish", &[])).await;
    cluster.until_job(&job, "the placement", |job| job.placed.is_some()).await;
    let claimed = commit(&*cluster.kv, &Scope::jobs(), |view| claim(view, &job, &me, lease)).await.unwrap();
    let epoch = claimed.result;
    let unit = program.unit.clone();
    let report = CopyReport { unit: unit.clone(), op: program.op.clone(), me: me.clone(), for_job: None };
    let scope = Scope::package(&unit);
    commit(&*cluster.kv, &scope, |view| present(view, &report, 1)).await.unwrap();
    let begin = BeginUse {
        unit,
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
    commit(&*cluster.kv, &scope, |view| start_attempt(view, &job, epoch, 0)).await.unwrap();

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
    options.job_retention = std::time::Duration::ZERO;
    let a = cluster.node_with(options).await;
    let (state, _, record) = cluster.until_ended(&job).await;
    assert_eq!((state, record.is_created(), record.attempt), (JobState::Finished, true, 1));
    let view = cluster.view(Scope::jobs()).await;
    let stored = view.get(&records::keys::JobKey::new(&job)).unwrap().unwrap();
    assert_eq!(stored.lease, 0, "a retention of 0 keeps the record forever");
    assert!(view.get(&JobOwnerKey::new(&job)).unwrap().is_none());
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_cannot_use_the_same_work_directory() {
    let cluster = Cluster::new().await;
    let a = cluster.node("a").await;
    let mut options = cluster.options("other");
    options.host.work_dir = a.work_dir.clone();
    let kv: std::sync::Arc<dyn meta_client::Kv> = cluster.kv.clone();
    let result = jobmaster::Node::start(kv, options, process_kit::Shutdown::new()).await;
    let text = result.err().expect("the second node fails to start").to_string();
    assert!(text.contains("work-dir") && text.contains(&std::process::id().to_string()), "{text}");
}
