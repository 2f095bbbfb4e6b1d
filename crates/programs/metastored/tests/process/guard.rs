//! Tests `metastored guard`, the supervisor process of a job. The guard forks, so it must not run jemalloc's background
//! thread, which the server roles use.

use std::process::Stdio;

use job_guard::control::Boottime;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Cause, ExitRecord, Isolation, Limits, Spec};

use crate::support::{TIMEOUT, metastored};

/// Runs the program `true` under a guard with this jemalloc configuration, and returns the exit record.
fn run_guard(malloc_conf: &str) -> ExitRecord {
    let home = tempfile::tempdir().unwrap();
    let dir = AttemptDir::at(home.path().join("1"));
    let spec = Spec {
        v: ATTEMPT_VERSION,
        job: "0123456789abcdef0123456789abcdef".into(),
        attempt: 1,
        epoch: 1,
        program: "true".into(),
        args: Vec::new(),
        env: [].into(),
        current_dir: dir.current_dir(),
        stream_limit_bytes: 1024,
        limits: Limits::default(),
        isolation: Isolation::default(),
        created_file: None,
        submits: false,
    };
    dir.prepare(&spec).unwrap();
    let deadline = Boottime::now().plus(TIMEOUT).as_ns();
    let mut guard = metastored(&["guard", dir.path().to_str().unwrap(), &deadline.to_string()]);
    // Keep the guard's stdin open, because the guard takes EOF to mean that its parent has died.
    let mut guard = guard.env("_RJEM_MALLOC_CONF", malloc_conf).stdin(Stdio::piped()).spawn().unwrap();
    let control_pipe = guard.stdin.take();
    assert!(guard.wait().unwrap().success());
    drop(control_pipe);
    dir.read_exit().unwrap().unwrap()
}

/// If the allocator's thread held a lock at the moment of the fork, the lock would stay locked in the child, and the
/// job would hang before its program starts.
#[test]
fn a_guard_starts_the_job_only_if_it_is_single_threaded() {
    let default_malloc_conf = "";
    assert_eq!(run_guard(default_malloc_conf).cause, Cause::Exited);
    let not_started = run_guard("background_thread:true");
    assert_eq!(not_started.cause, Cause::NotStarted);
    assert!(not_started.error.unwrap().contains("more than one thread"));
}
