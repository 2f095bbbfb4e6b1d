//! Tests the *job guard*, the process that supervises one attempt of a job, with real processes.
//!
//! The node controls a guard through a pipe on its stdin, and keeps extending its deadline. Whatever happens to the
//! guard or the node, no process of the attempt may survive. A guard that is still alive records the exit on disk.
//!
//! The guard starts the program through an intermediate process, its *init*.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use job_guard::control::{Boottime, Order};
use job_guard::extras::Extras;
use job_guard::logs;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Cause, ExitRecord, Isolation, Limits, Spec};
use job_guard::tree::{JOB_MARK, MARK, children, kill_marked};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, Signal, kill_process};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Values in the spec of every attempt.
const EPOCH: i64 = 7;
const STREAM_LIMIT_BYTES: u64 = 4000;

struct Attempt {
    _tmp: tempfile::TempDir,
    dir: AttemptDir,
}

/// Prepares the directory of an attempt that runs a shell script.
fn attempt(script: &str, isolation: Isolation) -> Attempt {
    let tmp = tempfile::tempdir().unwrap();
    let dir = AttemptDir::at(tmp.path().join("job/1"));
    let spec = Spec {
        v: ATTEMPT_VERSION,
        job: "job".into(),
        attempt: 1,
        epoch: EPOCH,
        program: "/bin/sh".into(),
        args: vec!["-c".into(), script.into()],
        env: BTreeMap::from([(MARK.into(), dir.mark())]),
        current_dir: dir.current_dir(),
        stream_limit_bytes: STREAM_LIMIT_BYTES,
        limits: Limits::default(),
        isolation,
        created_file: None,
        submits: false,
    };
    dir.prepare(&spec).unwrap();
    Attempt { _tmp: tmp, dir }
}

/// Returns the command of a guard whose deadline is `ttl` from now.
fn command(attempt: &Attempt, ttl: Duration) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jobmaster-guard"));
    command.arg(attempt.dir.path()).arg(Boottime::now().plus(ttl).as_ns().to_string()).stdin(Stdio::piped());
    command
}

fn start(attempt: &Attempt, ttl: Duration) -> Child {
    command(attempt, ttl).spawn().unwrap()
}

fn last_line(attempt: &Attempt, stream: &str) -> String {
    logs::last_lines(attempt.dir.path(), stream, 1)
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    testkit::eventually(TIMEOUT, what, || if condition() { Ok(()) } else { Err("not yet".to_owned()) });
}

/// Waits until the guard has exited, and returns its exit record.
fn wait_for_exit(guard: &mut Child, attempt: &Attempt) -> ExitRecord {
    until("the guard's end", || guard.try_wait().unwrap().is_some());
    attempt.dir.read_exit().unwrap().expect("an exit record")
}

/// Counts the attempt's processes, which are recognized by a marker in their environment.
fn process_count(attempt: &Attempt) -> usize {
    let entry = format!("{MARK}={}", attempt.dir.mark());
    let pids = fs::read_dir("/proc").unwrap().flatten();
    let has_marker = |path: PathBuf| {
        fs::read(path.join("environ")).is_ok_and(|e| e.split(|b| *b == 0).any(|v| v == entry.as_bytes()))
    };
    pids.filter(|e| e.file_name().to_string_lossy().parse::<u32>().is_ok() && has_marker(e.path())).count()
}

/// A script that starts a background child, and a grandchild that detaches with a double fork and `setsid`.
const TREE: &str = "sleep 1000 & (setsid sleep 1001 &) ; touch started; wait";

fn isolations() -> [Isolation; 3] {
    [Isolation::Namespace, Isolation::UserNamespace, Isolation::Subreaper]
}

/// Waits until the three processes of [`TREE`] run.
fn wait_for_tree(attempt: &Attempt) {
    until("the tree", || attempt.dir.current_dir().join("started").exists() && process_count(attempt) >= 3);
}

#[test]
fn the_exit_code_and_the_output_are_recorded() {
    for isolation in isolations() {
        let attempt = attempt("echo out; echo err >&2; exit 3", isolation);
        let exit = wait_for_exit(&mut start(&attempt, TIMEOUT), &attempt);
        assert_eq!(exit.cause, Cause::Exited);
        assert_eq!(exit.code, Some(3));
        assert_eq!(exit.signal, None);
        assert_eq!(exit.epoch, EPOCH);
        let max_lines = 5;
        assert_eq!(logs::last_lines(attempt.dir.path(), "stdout", max_lines), "out");
        assert_eq!(logs::last_lines(attempt.dir.path(), "stderr", max_lines), "err");
        assert!(attempt.dir.lock().is_ok(), "the attempt is still locked");
    }
}

#[test]
fn a_detached_child_is_killed_when_the_program_exits() {
    for isolation in isolations() {
        let attempt = attempt("(setsid sleep 1001 &) ; exit 0", isolation);
        let exit = wait_for_exit(&mut start(&attempt, TIMEOUT), &attempt);
        assert!(exit.is_success(), "{exit:?}");
        assert_eq!(process_count(&attempt), 0, "{isolation:?}");
    }
}

#[test]
fn closing_the_control_pipe_kills_the_whole_process_tree() {
    for isolation in isolations() {
        let attempt = attempt(TREE, isolation);
        let mut guard = start(&attempt, TIMEOUT);
        wait_for_tree(&attempt);
        assert_eq!(attempt.dir.lock().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
        drop(guard.stdin.take());
        let exit = wait_for_exit(&mut guard, &attempt);
        assert_eq!((exit.cause, exit.signal), (Cause::ParentGone, Some(libc::SIGKILL)), "{isolation:?}");
        assert_eq!(process_count(&attempt), 0, "{isolation:?}");
    }
}

#[test]
fn sigkill_of_the_guards_parent_kills_the_whole_tree() {
    for isolation in isolations() {
        let attempt = attempt(TREE, isolation);
        // The parent holds the only write end of the control pipe, as a node does.
        let script = format!(
            "sleep 1000 | '{}' '{}' {}",
            env!("CARGO_BIN_EXE_jobmaster-guard"),
            attempt.dir.path().display(),
            Boottime::now().plus(TIMEOUT).as_ns()
        );
        let mut parent = Command::new("/bin/sh");
        std::os::unix::process::CommandExt::process_group(&mut parent, 0);
        let mut parent = parent.args(["-c", &script]).spawn().unwrap();
        wait_for_tree(&attempt);
        // This kills the shell and its `sleep`. The guard survives, because it has started its own session.
        let group = Pid::from_raw(parent.id() as i32).unwrap();
        rustix::process::kill_process_group(group, Signal::KILL).unwrap();
        parent.wait().unwrap();
        until("the guard's record", || attempt.dir.read_exit().unwrap().is_some());
        assert_eq!(process_count(&attempt), 0, "{isolation:?}");
    }
}

#[test]
fn sigkill_of_the_guard_itself_kills_the_program() {
    for isolation in isolations() {
        let attempt = attempt(TREE, isolation);
        let mut guard = start(&attempt, TIMEOUT);
        wait_for_tree(&attempt);
        guard.kill().unwrap();
        guard.wait().unwrap();
        if isolation == Isolation::Subreaper {
            // Without a PID namespace the detached grandchild survives, and must be found by its marker.
            assert!(kill_marked(&attempt.dir.mark(), &[], TIMEOUT).is_ok());
        }
        until("no process of the attempt", || process_count(&attempt) == 0);
        assert_eq!(attempt.dir.read_exit().unwrap(), None);
    }
}

#[test]
fn the_attempt_is_killed_at_the_deadline_which_a_keep_alive_extends() {
    for isolation in isolations() {
        let attempt = attempt(TREE, isolation);
        let mut guard = start(&attempt, Duration::from_secs(3));
        wait_for_tree(&attempt);
        let extended = Boottime::now().plus(Duration::from_secs(4));
        let line = Order::Deadline(extended).line();
        guard.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
        let exit = wait_for_exit(&mut guard, &attempt);
        assert_eq!((exit.cause, exit.signal), (Cause::Deadline, Some(libc::SIGKILL)), "{isolation:?}");
        // The guard kills the attempt 200 ms before the deadline, so that it has time to record the cause.
        let late = Duration::from_nanos(Boottime::now().as_ns().saturating_sub(extended.as_ns()));
        assert!(
            extended.left() <= Duration::from_millis(200),
            "the attempt was killed before the new deadline"
        );
        assert!(late < Duration::from_secs(2), "{late:?} late");
        assert_eq!(process_count(&attempt), 0, "{isolation:?}");
    }
}

/// Both processes get SIGSTOP. Shortly before the deadline, a kernel timer resumes the guard with SIGCONT.
#[test]
fn a_stopped_guard_and_a_stopped_init_do_not_delay_the_deadline() {
    for isolation in isolations() {
        let attempt = attempt(TREE, isolation);
        let mut guard = KillOnDrop(start(&attempt, Duration::from_secs(3)));
        wait_for_tree(&attempt);
        let pid = Pid::from_child(&guard.0);
        for pid in children(pid).into_iter().chain([pid]) {
            kill_process(pid, Signal::STOP).unwrap();
        }
        assert_eq!(wait_for_exit(&mut guard.0, &attempt).cause, Cause::Deadline);
        assert_eq!(process_count(&attempt), 0, "{isolation:?}");
    }
}

/// SIGCONT does not resume a process that a debugger has stopped, so this guard cannot enforce its deadline itself.
#[test]
fn the_kernel_kills_the_attempt_of_a_guard_that_a_debugger_has_stopped() {
    for isolation in isolations() {
        let attempt = attempt("exec sleep 1000", isolation);
        let guard = KillOnDrop(start(&attempt, Duration::from_secs(3)));
        until("the program", || process_count(&attempt) > 0);
        // SAFETY: the request takes only a process id.
        if unsafe { libc::ptrace(libc::PTRACE_ATTACH, guard.0.id(), 0, 0) } != 0 {
            return testkit::skip(testkit::Missing::Feature("ptrace"));
        }
        until("no process of the attempt", || process_count(&attempt) == 0);
        assert_eq!(attempt.dir.read_exit().unwrap(), None, "the stopped guard wrote an exit record");
    }
}

/// The guard is paused while the program exits, and resumes after the deadline. If it reported a kill, the job would
/// run again.
#[test]
fn a_program_that_exited_before_the_deadline_is_not_reported_as_killed() {
    for isolation in isolations() {
        let go = tempfile::tempdir().unwrap();
        let script =
            format!("touch started; while [ ! -e '{}/go' ]; do sleep 0.05; done", go.path().display());
        let attempt = attempt(&script, isolation);
        let deadline = Boottime::now().plus(Duration::from_secs(2));
        let mut guard = start(&attempt, deadline.left());
        until("the start", || attempt.dir.current_dir().join("started").exists());
        let pid = Pid::from_raw(guard.id() as i32).unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        fs::write(go.path().join("go"), "").unwrap();
        until("the end of the program", || process_count(&attempt) == 0);
        assert!(!deadline.left().is_zero(), "the machine is too slow: the deadline has already passed");
        until("the deadline", || deadline.left().is_zero());
        kill_process(pid, Signal::CONT).unwrap();
        assert!(wait_for_exit(&mut guard, &attempt).is_success(), "{isolation:?}");
    }
}

/// Returns the process's voluntary context switches plus its CPU ticks. The sum is constant while the process is idle.
fn sleeps_and_ticks(pid: u32) -> u64 {
    let sleeps_of = |path: PathBuf| {
        let status = fs::read_to_string(path.join("status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        line.unwrap().trim().parse::<u64>().unwrap()
    };
    let sleeps: u64 =
        fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|t| sleeps_of(t.unwrap().path())).sum();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // `utime` and `stime` are the 12th and 13th fields after the process's name.
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
    sleeps + fields.map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>()
}

/// A host can have hundreds of guards, so an idle guard must use no CPU.
#[test]
fn an_idle_guard_never_wakes_up() {
    let attempt = attempt("exec sleep 1000", Isolation::Namespace);
    let mut guard = start(&attempt, TIMEOUT * 10);
    until("the program", || process_count(&attempt) > 0);
    // The guard may still be starting in the first intervals, so only the quietest one counts.
    let mut fewest = u64::MAX;
    for _ in 0..5 {
        let before = sleeps_and_ticks(guard.id());
        // This is the measurement interval.
        std::thread::sleep(Duration::from_secs(1));
        fewest = fewest.min(sleeps_and_ticks(guard.id()) - before);
    }
    assert_eq!(fewest, 0, "{fewest} wake-ups or CPU ticks in the quietest second");
    drop(guard.stdin.take());
    wait_for_exit(&mut guard, &attempt);
}

#[test]
fn terminate_lets_the_program_exit_cleanly_and_kill_does_not() {
    for isolation in isolations() {
        let attempt =
            attempt("trap 'echo bye; exit 5' TERM; touch started; while :; do sleep 0.05; done", isolation);
        let mut guard = start(&attempt, TIMEOUT);
        until("the start", || attempt.dir.current_dir().join("started").exists());
        guard.stdin.as_mut().unwrap().write_all(Order::Terminate.line().as_bytes()).unwrap();
        let exit = wait_for_exit(&mut guard, &attempt);
        assert_eq!((exit.cause, exit.code), (Cause::Cancelled, Some(5)), "{isolation:?}");
        assert_eq!(last_line(&attempt, "stdout"), "bye");
    }
    let stubborn = attempt("trap '' TERM; touch started; while :; do sleep 0.05; done", Isolation::Namespace);
    let mut guard = start(&stubborn, TIMEOUT);
    until("the start", || stubborn.dir.current_dir().join("started").exists());
    let orders = Order::Terminate.line() + &Order::Kill.line();
    guard.stdin.as_mut().unwrap().write_all(orders.as_bytes()).unwrap();
    let exit = wait_for_exit(&mut guard, &stubborn);
    assert_eq!((exit.cause, exit.signal), (Cause::Cancelled, Some(libc::SIGKILL)));
}

#[test]
fn terminate_gives_the_children_time_to_clean_up_after_the_program_has_exited() {
    for isolation in isolations() {
        let child = "trap \"sleep 0.3; touch clean; exit\" TERM; touch started; while :; do sleep 0.05; done";
        let attempt = attempt(&format!("setsid sh -c '{child}' & wait"), isolation);
        let mut guard = start(&attempt, TIMEOUT);
        until("the start", || attempt.dir.current_dir().join("started").exists());
        guard.stdin.as_mut().unwrap().write_all(Order::Terminate.line().as_bytes()).unwrap();
        let exit = wait_for_exit(&mut guard, &attempt);
        assert_eq!((exit.cause, exit.signal), (Cause::Cancelled, Some(libc::SIGTERM)), "{isolation:?}");
        assert!(attempt.dir.current_dir().join("clean").exists(), "{isolation:?}");
    }
}

#[test]
fn output_over_the_limit_keeps_its_first_and_last_lines() {
    let attempt =
        attempt("i=0; while [ $i -lt 2000 ]; do echo line $i; i=$((i+1)); done", Isolation::Namespace);
    assert!(wait_for_exit(&mut start(&attempt, TIMEOUT), &attempt).is_success());
    assert!(bytes_of(attempt.dir.path(), "stdout") <= STREAM_LIMIT_BYTES);
    assert_eq!(last_line(&attempt, "stdout"), "line 1999");
    let (offset, max_bytes) = (0, 10);
    let head = logs::read(attempt.dir.path(), "stdout", offset, max_bytes).unwrap();
    assert!(head.bytes.starts_with(b"line 0\n"));
}

/// A FIFO in place of the guard's note blocks the thread that stores stderr, as a slow disk does.
#[test]
fn slow_output_delays_the_guards_end_but_not_the_exit_record() {
    let attempt = attempt("echo err >&2; exit 3", Isolation::Namespace);
    let note = attempt.dir.path().join("guard.json.tmp");
    mknodat(CWD, &note, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let mut guard = KillOnDrop(start(&attempt, TIMEOUT));
    until("the exit record", || attempt.dir.has_ended());
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(guard.0.try_wait().unwrap(), None, "the guard has exited before it stored the output");
    let _reader = fs::File::options().read(true).write(true).open(&note).unwrap();
    assert_eq!(wait_for_exit(&mut guard.0, &attempt).code, Some(3));
    assert_eq!(last_line(&attempt, "stderr"), "err");
}

/// The output ends with what may be the start of a secret, which the mask holds back until the stream ends.
#[test]
fn the_output_ends_with_the_attempt_although_another_process_holds_its_pipe() {
    let script = "echo $$ > pid.tmp; mv pid.tmp pid; until [ -e go ]; do sleep 0.05; done; printf 'open ses'";
    let attempt = attempt(script, Isolation::Subreaper);
    let hidden = serde_json::json!({ "secrets": [["key", hex::encode("sesame")]], "echoes": [] });
    let extras = Extras { hidden: hidden.to_string(), ..Extras::default() };
    let mut guard = KillOnDrop(command(&attempt, TIMEOUT).envs(extras.variables()).spawn().unwrap());
    let pid_file = attempt.dir.current_dir().join("pid");
    until("the program's start", || pid_file.exists());
    let pid = fs::read_to_string(pid_file).unwrap();
    let _writer = fs::File::options().write(true).open(format!("/proc/{}/fd/1", pid.trim())).unwrap();
    fs::write(attempt.dir.current_dir().join("go"), "").unwrap();
    assert!(wait_for_exit(&mut guard.0, &attempt).is_success());
    assert_eq!(last_line(&attempt, "stdout"), "open ses");
}

/// Returns the total size of the files of one output stream.
fn bytes_of(dir: &Path, stream: &str) -> u64 {
    let files = fs::read_dir(dir).unwrap().flatten();
    let ours = files.filter(|f| f.file_name().to_string_lossy().starts_with(stream));
    ours.map(|f| f.metadata().unwrap().len()).sum()
}

#[test]
fn a_missing_program_is_reported_and_the_open_file_limit_is_applied() {
    let missing = attempt("", Isolation::Namespace);
    let spec = Spec { program: "/no/such/java".into(), ..missing.dir.read_spec().unwrap() };
    missing.dir.prepare(&spec).unwrap();
    let exit = wait_for_exit(&mut start(&missing, TIMEOUT), &missing);
    assert_eq!(exit.cause, Cause::NotStarted);
    assert!(exit.error.unwrap().contains("/no/such/java"));

    let limited = attempt("ulimit -n", Isolation::Namespace);
    let limits = Limits { open_files: Some(123), ..Limits::default() };
    limited.dir.prepare(&Spec { limits, ..limited.dir.read_spec().unwrap() }).unwrap();
    wait_for_exit(&mut start(&limited, TIMEOUT), &limited);
    assert_eq!(last_line(&limited, "stdout"), "123");
}

#[test]
fn a_program_gets_the_soft_descriptor_limit_that_the_node_started_with() {
    let attempt = attempt("echo $(ulimit -Sn) ${JOB_GUARD_SOFT_OPEN_FILES-unset}", Isolation::Namespace);
    let mut command = Command::new(env!("CARGO_BIN_EXE_jobmaster-guard"));
    command.arg(attempt.dir.path()).arg(Boottime::now().plus(TIMEOUT).as_ns().to_string());
    // The node passes the limit in this variable, which the program must not inherit.
    command.env("JOB_GUARD_SOFT_OPEN_FILES", "200").stdin(Stdio::piped());
    wait_for_exit(&mut command.spawn().unwrap(), &attempt);
    assert_eq!(last_line(&attempt, "stdout"), "200 unset");
}

/// A script that starts up to 200 processes, and prints the count after each one.
const FORK_BOMB: &str = "i=0; while [ $i -lt 200 ]; do sleep 1000 & i=$((i+1)); echo $i; done";

/// Returns true if this host can limit the number of processes, and reports a skip otherwise. It probes the kernel
/// directly, so that a bug in the guard cannot cause a skip.
fn processes_can_be_limited() -> bool {
    let probe = PathBuf::from("/sys/fs/cgroup/pids").join(format!("metastore-probe-{}", std::process::id()));
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let is_writable = fs::create_dir(&probe).is_ok();
    let _ = fs::remove_dir(&probe);
    if is_root && !is_writable {
        testkit::skip(testkit::Missing::Feature("a writable pids controller of cgroup v1"));
    }
    // Root needs a cgroup, because `RLIMIT_NPROC` applies only to other users.
    is_writable || !is_root
}

#[test]
fn a_fork_bomb_stops_at_the_process_limit_and_is_killed_completely() {
    let is_limited = processes_can_be_limited();
    for (number, isolation) in isolations().into_iter().enumerate() {
        let bomb = attempt(FORK_BOMB, isolation);
        let spec = bomb.dir.read_spec().unwrap();
        // The name of the attempt's cgroup contains the job's id, which must therefore be unique on this host.
        let job = format!("bomb-{number}-{}", std::process::id());
        let limits = Limits { processes: Some(20), ..Limits::default() };
        bomb.dir.prepare(&Spec { job: job.clone(), limits, ..spec }).unwrap();
        wait_for_exit(&mut start(&bomb, TIMEOUT), &bomb);
        let started = last_line(&bomb, "stdout").parse::<u32>().unwrap_or(0);
        assert!(started > 0, "the bomb started no process in {isolation:?}");
        if is_limited {
            assert!(started < 20, "{started} processes in {isolation:?}");
        }
        assert_eq!(process_count(&bomb), 0, "{isolation:?}");
        let left = fs::read_dir("/sys/fs/cgroup/pids").into_iter().flatten().flatten();
        let left = left.filter(|group| group.file_name().to_string_lossy().contains(&job));
        assert_eq!(left.count(), 0, "the attempt's cgroup was not deleted");
    }
}

/// If the kernel denies namespaces, the guard falls back to the next weaker isolation, and still kills the whole tree.
#[test]
fn without_namespaces_the_guard_falls_back_to_being_a_subreaper() {
    // Runs `command` in a user namespace in which no further namespace can be created.
    let confined = |command: &str| {
        let script = format!(
            "echo 0 > /proc/sys/user/max_user_namespaces && \
             exec setpriv --bounding-set=-sys_admin --inh-caps=-sys_admin {command}"
        );
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--mount", "/bin/sh", "-c", &script]).stdin(Stdio::piped());
        unshare
    };
    if testkit::lacks_program("unshare") || testkit::lacks_program("setpriv") {
        return;
    }
    if !confined("true").status().is_ok_and(|status| status.success()) {
        return testkit::skip(testkit::Missing::Feature("user namespaces"));
    }
    let attempt = attempt(TREE, Isolation::Namespace);
    let deadline = Boottime::now().plus(TIMEOUT).as_ns();
    let command =
        format!("'{}' '{}' {deadline}", env!("CARGO_BIN_EXE_jobmaster-guard"), attempt.dir.path().display());
    let mut guard = confined(&command).spawn().unwrap();
    wait_for_tree(&attempt);
    // The program may start before the guard has written `guard.json`.
    let read =
        || fs::read_to_string(attempt.dir.path().join("guard.json")).map_err(|error| error.to_string());
    let guard_json = testkit::eventually(TIMEOUT, "guard.json", read);
    assert!(guard_json.contains("\"subreaper\""), "{guard_json}");
    drop(guard.stdin.take());
    assert_eq!(wait_for_exit(&mut guard, &attempt).cause, Cause::ParentGone);
    assert_eq!(process_count(&attempt), 0);
}

/// The node may have died, and its job may have failed over, before the guard took the attempt's lock.
#[test]
fn a_guard_whose_parent_is_already_dead_starts_nothing() {
    let attempt = attempt(TREE, Isolation::Subreaper);
    // The control pipe's writing end is dropped at once, as if the node had died.
    let (closed, _) = std::io::pipe().unwrap();
    // Wait for EOF, because a process that another test is starting may still hold the writing end.
    assert_eq!(std::io::read_to_string(&closed).unwrap(), "");
    let mut guard = Command::new(env!("CARGO_BIN_EXE_jobmaster-guard"));
    guard.arg(attempt.dir.path()).arg(Boottime::NEVER.as_ns().to_string()).stdin(closed);
    assert!(guard.status().unwrap().success());
    assert_eq!(attempt.dir.read_exit().unwrap().unwrap().cause, Cause::ParentGone);
    assert!(!attempt.dir.path().join("guard.json").exists(), "the guard has started its init");
}

#[test]
fn two_guards_never_run_one_attempt() {
    let attempt = attempt(TREE, Isolation::Namespace);
    let mut first = start(&attempt, TIMEOUT);
    wait_for_tree(&attempt);
    let mut second = start(&attempt, TIMEOUT);
    until("the second guard's end", || second.try_wait().unwrap().is_some());
    assert!(!second.wait().unwrap().success());
    assert_eq!(attempt.dir.read_exit().unwrap(), None);
    first.kill().unwrap();
    first.wait().unwrap();
}

/// Kills a child process when the test ends.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The leftover belongs to an attempt whose guard was killed together with its node, on the same host.
#[test]
fn leftover_processes_of_an_earlier_attempt_are_killed_before_the_next_one_starts() {
    let spawn_marked = |mark: &str| {
        let mut command = Command::new("/bin/sleep");
        command.arg("1000").env(JOB_MARK, mark).stdout(Stdio::null()).stderr(Stdio::null());
        KillOnDrop(command.spawn().unwrap())
    };
    for isolation in isolations() {
        // `JOB_MARK` identifies the processes of all attempts of one job. It has the job's id and the id of the
        // operation that created the job's package, which differs between clusters.
        let (mut leftover, mut unrelated) = (spawn_marked("job/op-1/"), spawn_marked("job/op-2/"));
        let attempt = attempt("true", isolation);
        let mut spec = attempt.dir.read_spec().unwrap();
        // A guard searches for leftovers only from the second attempt on.
        spec.attempt = 2;
        spec.env.insert(JOB_MARK.into(), "job/op-1/".into());
        attempt.dir.prepare(&spec).unwrap();
        let mut guard = start(&attempt, TIMEOUT);
        let exit = wait_for_exit(&mut guard, &attempt);
        assert_eq!(exit.cause, Cause::Exited, "{exit:?}");
        until("the leftover's exit", || leftover.0.try_wait().unwrap().is_some());
        assert!(
            unrelated.0.try_wait().unwrap().is_none(),
            "another cluster's job with the same id was killed"
        );
    }
}

/// A killed process loses its environment first, and its files only after the kernel has freed its memory.
#[test]
fn the_next_attempt_waits_until_a_killed_leftover_has_released_its_locks() {
    // The program fails if the leftover still holds the lock.
    let attempt = attempt("flock -n lock true", Isolation::Subreaper);
    let mut spec = attempt.dir.read_spec().unwrap();
    spec.attempt = 2;
    spec.env.insert(JOB_MARK.into(), "job/large/".into());
    attempt.dir.prepare(&spec).unwrap();
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "exec 9> lock; flock 9; exec tail"]).env(JOB_MARK, "job/large/");
    let mut leftover =
        KillOnDrop(command.current_dir(attempt.dir.current_dir()).stdin(Stdio::piped()).spawn().unwrap());
    // The leftover holds the lock, and its `tail` buffers these 300 MiB. The kernel therefore needs some time to free
    // the killed process's memory.
    let megabyte = vec![0; 1 << 20];
    (0..300).for_each(|_| leftover.0.stdin.as_mut().unwrap().write_all(&megabyte).unwrap());
    let exit = wait_for_exit(&mut start(&attempt, TIMEOUT), &attempt);
    assert!(exit.is_success(), "{exit:?}");
}

/// The deadline can pass while the guard searches for leftovers. The guard then starts nothing, and reports the
/// deadline instead of a failure of the program.
#[test]
fn a_second_attempt_does_not_start_after_its_deadline() {
    let attempt = attempt("touch started", Isolation::Subreaper);
    let mut spec = attempt.dir.read_spec().unwrap();
    spec.attempt = 2;
    spec.env.insert(JOB_MARK.into(), "job/late/".into());
    attempt.dir.prepare(&spec).unwrap();
    let mut guard = start(&attempt, Duration::ZERO);
    assert_eq!(wait_for_exit(&mut guard, &attempt).cause, Cause::Deadline);
    assert!(!attempt.dir.current_dir().join("started").exists());
}
