//! Tests compatibility with earlier releases, using the files and messages that were recorded from each release. This
//! version must open the work directory of every release, and read its results. It reattaches to the running attempts of the
//! previous release and parses its messages, and it kills the attempts of older ones.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use client_runtime::node_api::{JobSamples, StateDeletion, StateFailures, StateListing, Verified};
use job_guard::control::Order;
use job_guard::logs;
use job_guard::spec::{Cause, ExitRecord, Isolation, Spec};
use job_guard::tree::{JOB_MARK, MARK};
use records::fencing::Permit;
use records::jobs::GUARD_RELEASE_VARIABLES;
use rest_types::{PromiseRequest, Promised};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tls_kit::ApplicationCredential;

use super::{PREVIOUS, Recording, assert_keeps_fields, lost_field};
use crate::engine::flink::application::graph::GraphReport;
use crate::engine::flink::application::metrics;
use crate::engine::flink::script;
use crate::supervisor::handover::Handover;
use crate::supervisor::work_dir::WorkDir;
use crate::supervisor::{migration, old_guards, shipping};

const NODE: &str = "jobmaster-1";
/// The names of the recorded jobs that were still running.
const RUNNING: [&str; 4] = ["leased", "kept", "jobmanager", "taskmanager"];
/// Where the permit ends in a handover file.
const PAGE: usize = 4096;

/// A process with a guard's command line, environment, control pipe and handover file. It succeeds if its first order is to
/// kill, and is killed when dropped.
struct FakeGuard(Child);

impl FakeGuard {
    fn start(recording: &Recording, name: &str) -> Self {
        let (dir, work) = (recording.attempt(name), recording.work_dir());
        let (pipe, handover) = (work.join(format!("guards/{}-1", recording.job(name))), work.join(name));
        fs::remove_file(&pipe).expect("the release had this control pipe");
        mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        fs::write(&handover, recording.read(&format!("handover/{name}"))).unwrap();
        let open = |path| File::options().read(true).write(true).open(path).unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("read -r order && [ \"$order\" = '{}' ]", Order::Kill.line().trim_end())]);
        command.arg(dir.path()).stdin(open(&pipe)).stdout(open(&handover));
        for variable in GUARD_RELEASE_VARIABLES {
            command.env_remove(variable);
        }
        // The guards of releases before 0.7.0 had none of these variables.
        let environment =
            fs::read_to_string(recording.source.join("environment").join(name)).unwrap_or_default();
        command.envs(environment.lines().filter_map(|line| line.split_once('=')));
        let guard = Self(command.spawn().unwrap());
        assert!(dir.holder().is_some(), "the release's lock file names its guard");
        fs::write(dir.path().join("lock"), guard.0.id().to_string()).unwrap();
        testkit::eventually(Duration::from_secs(60), "the fake guard has its environment", || {
            let environment = dir.running_guard().and_then(job_guard::tree::environment);
            environment.ok_or_else(|| "the process is still starting".to_owned())
        });
        guard
    }
}

impl Drop for FakeGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn file_of(recording: &Recording, job: &str, name: &str) -> Vec<u8> {
    fs::read(recording.attempt(job).path().join(name)).unwrap()
}

#[test]
fn a_node_reattaches_to_the_guards_of_the_previous_release() {
    let recording = Recording::previous();
    let began = Instant::now();
    let _guards = RUNNING.map(|name| FakeGuard::start(&recording, name));
    let work_dir = WorkDir::take(recording.work_dir()).unwrap();
    let survivors = work_dir.reattach(NODE);
    for name in RUNNING {
        let survivor = survivors.iter().find(|survivor| survivor.guard.job.as_str() == recording.job(name));
        let survivor = survivor.unwrap_or_else(|| panic!("failed to reattach to the job {name}"));
        let file = recording.read(&format!("handover/{name}"));
        assert_keeps_fields(&file[..PAGE], &survivor.permit);
        assert_keeps_fields(&file[PAGE..], &survivor.handover);
        assert_keeps_fields(&file_of(&recording, name, "spec.json"), &survivor.spec);
        assert_eq!(survivor.permit.is_none(), name == "kept");
        assert!(
            survivor.age <= began.elapsed() + Duration::from_secs(1),
            "the age is not that of the recorded date"
        );
        assert_eq!(survivor.spec.env[MARK], survivor.guard.dir.mark());
        assert!(survivor.spec.env[JOB_MARK].starts_with(recording.job(name)));
        // A job's record preserves unknown fields, so a round trip cannot detect a renamed one. Check their values
        // instead.
        let job = &survivor.handover.job;
        assert_eq!(
            (job.is_application(), job.task_manager().is_some()),
            (name == "jobmanager", name == "taskmanager")
        );
        assert_eq!(job.packages().count() == 0, name == "taskmanager");
        assert!(job.attempts.last().is_some_and(|attempt| attempt.started_at_ms > 0));
    }
}

#[test]
fn a_node_kills_the_attempts_of_older_releases() {
    for recording in Recording::all().iter().filter(|recording| !recording.source.ends_with(PREVIOUS)) {
        let guards = RUNNING.map(|name| FakeGuard::start(recording, name));
        let work_dir = WorkDir::take(recording.work_dir()).unwrap();
        assert!(work_dir.reattach(NODE).is_empty());

        for (name, mut guard) in RUNNING.into_iter().zip(guards) {
            let status = testkit::eventually(Duration::from_secs(60), "the guard gets an order", || {
                guard.0.try_wait().unwrap().ok_or_else(|| "it is running".to_owned())
            });
            assert!(status.success(), "the guard of {name} got another order than to kill");
            assert!(old_guards::has_note(&recording.attempt(name)), "{name}");
        }
        work_dir.kill_all_but(&[]).unwrap();
        let exited = recording.attempt("exited");
        assert_eq!(exited.read_exit().unwrap().unwrap().code, Some(3));
        assert!(!old_guards::has_note(&exited));
    }
}

#[test]
fn the_work_directory_of_each_release_keeps_its_identity_and_its_attempts() {
    for recording in Recording::all() {
        let work_dir = WorkDir::take(recording.work_dir()).unwrap();
        migration::convert_attempts(work_dir.path());

        assert_eq!(work_dir.id.as_bytes(), recording.read("work/id"));
        assert_eq!(
            format!("{}\n", work_dir.predecessors.join("\n")).as_bytes(),
            recording.read("work/boots")
        );
        for name in RUNNING.into_iter().chain(["exited", "cancelled"]) {
            let spec = recording.attempt(name).read_spec().unwrap();
            assert_keeps_fields(&file_of(&recording, name, "spec.json"), &spec);
        }
    }
}

#[test]
fn every_kind_of_exit_record_of_each_release_is_read() {
    for recording in Recording::all() {
        for (name, cause) in [
            ("exited", Cause::Exited),
            ("cancelled", Cause::Cancelled),
            ("not-started", Cause::NotStarted),
            ("deadline", Cause::Deadline),
            ("parent-gone", Cause::ParentGone),
            ("out-of-memory", Cause::Exited),
        ] {
            let dir = recording.attempt(name);
            let (exit, usage) = dir.read_end().unwrap().unwrap();
            assert_eq!((exit.cause, dir.exceeded_memory()), (cause, name == "out-of-memory"), "{name}");
            let mut parsed = json!(exit);
            parsed["usage"] = json!(usage);
            assert_keeps_fields(&file_of(&recording, name, "exit.json"), &parsed);
        }
    }
}

#[test]
fn the_job_output_of_each_release_is_read_and_deleted() {
    for recording in Recording::all() {
        let dir = recording.attempt("exited");
        let head = logs::read(dir.path(), "stdout", 0, usize::MAX).unwrap();
        assert!(head.bytes.starts_with(b"Hello from job") && head.end > head.bytes.len() as u64);
        assert_eq!(logs::last_lines(dir.path(), "stdout", 1), "Goodbye");
        let (exit, _) = dir.read_end().unwrap().unwrap();
        let since = |time_ms| logs::offset_since(dir.path(), "stdout", time_ms).unwrap().unwrap();
        assert_eq!((since(exit.started_at_ms), since(exit.ended_at_ms + 1000)), (0, head.end));
        assert!((1..head.end).contains(&since(exit.ended_at_ms - 1000)));

        let shipped = dir.path().join("shipped").canonicalize().unwrap();
        shipping::remove(&dir).unwrap();
        assert!(!shipped.exists());
    }
}

#[test]
fn the_flink_plugins_reports_of_the_previous_release_are_found() {
    let recording = Recording::previous();
    assert_eq!(script::status(&recording.attempt("jobmanager")), Some(script::Status::Finished));
    assert!(metrics::read(&recording.attempt("taskmanager")).unwrap().is_some());
    // A missing or unreadable report would give a warning.
    assert_eq!(GraphReport::read(&recording.attempt("jobmanager")).verdict(None, true), Ok(Vec::new()));
}

/// A guard ignores a command that it does not know, so a changed encoding would fail silently.
#[test]
fn guard_commands_are_encoded_as_in_each_release() {
    for recording in Recording::all() {
        let recorded = String::from_utf8(recording.read("orders.txt")).unwrap();
        let orders: Vec<_> = recorded.lines().map(|line| Order::parse(line).unwrap()).collect();
        assert_eq!(orders.iter().map(|order| order.line()).collect::<String>(), recorded);
        assert!(matches!(orders[0], Order::Deadline(_)));
        let others: Vec<_> =
            orders.into_iter().filter(|order| !matches!(order, Order::Deadline(_))).collect();
        assert_eq!(others, [Order::Terminate, Order::Kill]);
    }
}

#[test]
fn the_messages_between_nodes_and_dispatchers_keep_their_fields() {
    fn check<T: Serialize + DeserializeOwned>(recording: &Recording, name: &str) {
        let recorded = recording.read(&format!("messages/{name}.json"));
        let parsed: T = serde_json::from_slice(&recorded).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_keeps_fields(&recorded, &parsed);
    }
    let recording = Recording::previous();
    check::<PromiseRequest>(&recording, "promises-request");
    check::<Promised>(&recording, "promises-response");
    check::<JobSamples>(&recording, "samples-response");
    check::<StateListing>(&recording, "state-list-response");
    check::<StateDeletion>(&recording, "state-delete-request");
    check::<StateFailures>(&recording, "state-delete-response");
    check::<Verified>(&recording, "verify-response");
}

/// The recordings contain only the strongest isolation mode, so the other names are checked here.
#[test]
fn the_weaker_isolations_keep_their_names() {
    assert_eq!(
        json!([Isolation::UserNamespace, Isolation::Subreaper]),
        json!(["user-namespace", "subreaper"])
    );
}

#[test]
fn the_handover_file_of_the_previous_release_has_the_credential_for_the_jobmanager() {
    let recording = Recording::previous();
    let handover: Handover = serde_json::from_slice(&recording.read("handover/jobmanager")[PAGE..]).unwrap();
    let name = handover.job.application_credential().unwrap();
    let credential = ApplicationCredential::from_bytes(&handover.secrets[&name]);
    assert!(credential.token().starts_with(&format!("flink.{}.", recording.job("jobmanager"))));
    assert!(credential.issue("node", None).is_ok());
}

/// Checks that the tests above can fail. Renaming a field in the recording has the same effect as renaming it in the
/// code.
#[test]
fn the_comparison_detects_each_renamed_field() {
    fn check<T: Serialize + DeserializeOwned>(bytes: &[u8], pointer: &str) {
        let mut recorded: Value = serde_json::from_slice(bytes).unwrap();
        recorded.as_object_mut().unwrap().remove("usage");
        let is_accepted = |bytes: &Value| {
            serde_json::from_str::<T>(&bytes.to_string())
                .is_ok_and(|parsed| lost_field(bytes, &json!(parsed)).is_none())
        };
        assert!(is_accepted(&recorded));
        for key in recorded.pointer(pointer).unwrap().as_object().unwrap().keys() {
            let mut renamed = recorded.clone();
            let fields = renamed.pointer_mut(pointer).unwrap().as_object_mut().unwrap();
            let value = fields.remove(key).unwrap();
            fields.insert(format!("{key}_renamed"), value);
            assert!(!is_accepted(&renamed), "{pointer}/{key}");
        }
    }
    let recording = Recording::previous();
    let file = recording.read("handover/leased");
    check::<Handover>(&file[PAGE..], "");
    for pointer in ["", "/grants/0", "/grants/0/fence", "/grants/0/fence/witnesses/0"] {
        check::<Permit>(&file[..PAGE], pointer);
    }
    for pointer in ["", "/limits"] {
        check::<Spec>(&file_of(&recording, "leased", "spec.json"), pointer);
    }
    check::<ExitRecord>(&file_of(&recording, "not-started", "exit.json"), "");
}
