//! Tests a job's timeline, its stored output, and its *repeats*: retries of the request that submitted the job.

use std::time::Duration;

use kv_client::TypedKey as _;
use kv_client::record::from_bytes;
use records::history::{self, AttemptOutcome, EventKind, RepeatedRequest, Timeline};
use records::jobs::{self, Cancel, Drive, Driven, Ending, MainFailed};
use records::keys::JobKey;
use records::packages::{self, BeginUse};
use records::record::{
    Exit, Job, JobState, OutputTail, Repeat, Repeats, RestartStrategy, StreamTail, Usage, WaitReason,
};
use records::{TxnBuilder, View, testing};

use crate::failover::{OneJobCluster, cluster_with_edited_job, cluster_with_job};
use crate::world::{
    FullChecks, JITTER_SEED, NOW_MS, Proc, admit_request, begin, drive_request, job, spec, trigger,
};
use serde_json::json;

const ALWAYS: RestartStrategy = RestartStrategy::fixed_delay(1000, 5);

/// Returns a cluster whose job restarts 5 ms after each failure.
fn restarting() -> OneJobCluster {
    let mut cluster = cluster_with_edited_job(|request| request.spec.restart = ALWAYS);
    cluster.world.full_checks = FullChecks::EveryNthRevision(21);
    cluster
}

fn timeline(cluster: &OneJobCluster) -> Timeline {
    history::timeline(&cluster.world.view(), &job(1)).unwrap().unwrap()
}

/// Returns each event as `TIME KIND`.
fn lines(timeline: &Timeline) -> Vec<String> {
    timeline.events.iter().map(|event| format!("{} {}", event.at, event.kind.as_str())).collect()
}

fn record(cluster: &OneJobCluster) -> Job {
    cluster.world.view().get(&JobKey::new(&job(1))).unwrap().unwrap().value
}

/// Runs the scheduler's next step for job 1, as if any restart delay had passed.
fn drive_at(cluster: &OneJobCluster, now_ms: u64) -> Driven {
    cluster
        .world
        .must(|view| jobs::drive(view, &Drive { waited_ms: u64::MAX, now_ms, ..drive_request(&job(1)) }))
}

/// Places the job at `now_ms`, starts it 1 ms later, and reports it as created after another 1 ms. Returns its node and
/// epoch.
fn start_at(cluster: &OneJobCluster, now_ms: u64) -> (&Proc, i64) {
    drive_at(cluster, now_ms);
    let (id, node) = (job(1), cluster.place_job());
    let epoch = cluster.world.must(|view| testing::claim(view, &id, &node.me, node.lease));
    let used = BeginUse { epoch: Some(epoch), ..begin(&record(cluster).spec.program, &id, node) };
    cluster.world.must(|view| packages::begin_use(view, &used));
    cluster.world.must(|view| jobs::start_attempt(view, &id, epoch, now_ms + 1));
    cluster.world.must(|view| jobs::created(view, &id, epoch, now_ms + 2));
    (node, epoch)
}

fn failure(now_ms: u64) -> MainFailed {
    let text = "starting\nCaused by: no such file\n\tat Main.main\n".to_owned();
    let exit = Exit {
        code: Some(3),
        signal: None,
        class: Some("MAIN_FAILED".into()),
        text,
        extra: Default::default(),
    };
    let ending = Ending { state: JobState::Failed, exit, created: true, retention: 0, now_ms };
    MainFailed { ending, ran_ms: 1, dice: JITTER_SEED }
}

fn fail_at(cluster: &OneJobCluster, epoch: i64, now_ms: u64) {
    cluster.world.must(|view| jobs::main_failed(view, &job(1), epoch, &failure(now_ms), Usage::default()));
}

/// Places and starts an attempt at the start of the period, and fails it at the end.
fn run_and_fail(cluster: &OneJobCluster, period_ms: std::ops::Range<u64>) {
    let (_, epoch) = start_at(cluster, period_ms.start);
    fail_at(cluster, epoch, period_ms.end);
}

/// Removes the fields that an older release would not have stored.
fn rewrite_as_older_release(cluster: &OneJobCluster) {
    let mut stored = json!(record(cluster));
    for name in ["accepted_by", "code", "history", "usage", "failed_on", "wait_cause"] {
        stored.as_object_mut().unwrap().remove(name);
    }
    let stripped: Job = serde_json::from_value(stored).unwrap();
    cluster
        .world
        .kv
        .apply_txn(TxnBuilder::new().put(&JobKey::new(&job(1)), &stripped).returning(()).txn())
        .unwrap();
}

/// The timeline of such a job is derived entirely from the other fields of its record.
#[test]
fn a_job_that_starts_once_stores_no_event() {
    let cluster = cluster_with_edited_job(|request| request.now_ms = 5);
    let (node, epoch) = start_at(&cluster, 10);
    assert_eq!(timeline(&cluster).attempts[0].outcome, AttemptOutcome::Running);
    fail_at(&cluster, epoch, 20);
    assert!(json!(record(&cluster)).get("history").is_none());
    let shown = timeline(&cluster);
    assert_eq!(
        lines(&shown),
        ["5 accepted", "10 placed", "11 fetched", "11 started", "12 created", "20 attempt-ended", "20 ended"]
    );
    assert_eq!(shown.events[0].text, "accepted by dispatcher d");
    let attempt = &shown.attempts[0];
    assert_eq!(&attempt.node, &node.me.node);
    assert_eq!(attempt.epoch, epoch);
    assert_eq!(attempt.started, 11);
    assert_eq!(attempt.ended, Some(20));
    assert_eq!(attempt.outcome, AttemptOutcome::Failed);
    assert_eq!(attempt.exit_code, Some(3));
    assert_eq!(shown.failure.as_ref().unwrap().summary, "exit code 3: no such file");
    assert_eq!(serde_json::from_value::<Timeline>(serde_json::json!(shown)).unwrap(), shown);
    rewrite_as_older_release(&cluster);
    assert_eq!(timeline(&cluster), shown, "the dispatcher's name is then taken from the run");
}

#[test]
fn each_attempt_keeps_its_cause() {
    let cluster = restarting();
    run_and_fail(&cluster, 10..15);
    let (_, epoch) = start_at(&cluster, 20);
    cluster.world.must(|view| {
        jobs::release_job(view, jobs::Release::new(&job(1), epoch, "node x is being drained", 25))
    });
    let (lost, _) = start_at(&cluster, 30);
    cluster.world.kill(lost);
    assert_eq!(
        timeline(&cluster).attempts[2].outcome,
        AttemptOutcome::Lost,
        "the loss is visible before any write records it"
    );
    let (last, _) = start_at(&cluster, 40);
    cluster.world.kill(last);
    let cancel = Cancel { job: job(1), reason: "cancelled by alice".into(), retention: 0, now_ms: 50 };
    cluster.world.must(|view| jobs::request_cancel(view, &cancel));

    let shown = timeline(&cluster);
    let ends: Vec<_> =
        shown.attempts.iter().map(|attempt| (attempt.outcome.as_str(), attempt.ended.unwrap())).collect();
    assert_eq!(ends, [("failed", 15), ("stopped", 25), ("lost", 40), ("lost", 50)]);
    let causes: Vec<_> = shown.attempts.iter().map(|attempt| attempt.cause.clone().unwrap()).collect();
    assert_eq!(causes[..2], ["exit code 3: no such file", "node x is being drained"]);
    assert_eq!(causes[2], format!("node {} died or lost its lease", lost.me.node));
    assert_eq!(
        lines(&shown).join(", "),
        "0 accepted, 10 placed, 11 fetched, 11 started, 12 created, 15 attempt-ended, 15 waiting, \
         20 placed, 21 fetched, 21 started, 25 attempt-ended, 30 placed, 31 fetched, 31 started, 40 attempt-ended, \
         40 placed, 41 fetched, 41 started, 50 attempt-ended, 50 ended"
    );
    assert_eq!(shown.events.last().unwrap().text, "job ended as CANCELED: cancelled by alice");
    assert_eq!(shown.failure, None);
}

#[test]
fn the_next_write_records_the_events_that_an_older_release_omitted() {
    let cluster = restarting();
    run_and_fail(&cluster, 10..15);
    rewrite_as_older_release(&cluster);
    let attempt = timeline(&cluster).attempts.remove(0);
    assert_eq!(attempt.exit_code, Some(3));
    assert_eq!(attempt.ended, None);
    run_and_fail(&cluster, 20..25);
    let attempt = timeline(&cluster).attempts.remove(0);
    // The real end of the first attempt was not stored, so it gets the time of the next placement.
    assert_eq!(attempt.exit_code, Some(3));
    assert_eq!(attempt.ended, Some(20));
}

#[test]
fn a_wait_is_one_event_while_only_its_numbers_change() {
    // The largest node has 4 slots at first, then 5, and finally the 8 that the job needs.
    let cluster = cluster_with_edited_job(|request| request.spec.parallelism = 8);
    drive_at(&cluster, 10);
    cluster.world.node_with_slots("c", 5);
    assert_eq!(drive_at(&cluster, 20), Driven::Waiting("needs 8 slots, largest node has 5".into()));
    let revision = cluster.world.view().revision();
    drive_at(&cluster, 25);
    assert_eq!(cluster.world.view().revision(), revision);
    cluster.world.node_with_slots("e", 8);
    drive_at(&cluster, 30);
    assert_eq!(lines(&timeline(&cluster)), ["0 accepted", "10 waiting", "30 placed"]);
}

#[test]
fn stored_wait_reasons_are_reworded_for_display() {
    let cluster = cluster_with_edited_job(|request| request.spec.parallelism = 3);
    let program = record(&cluster).spec.program;
    // Two other jobs take three of the four slots on each node.
    for number in [2, 3] {
        let mut other = admit_request(&format!("t{number}"), job(number), &program, &cluster.d);
        other.spec = spec(&program, 3, RestartStrategy::None);
        cluster.world.admit(&other);
        cluster.world.must(|view| jobs::drive(view, &drive_request(&job(number))));
    }
    let shown = |view: &View| jobs::job(view, &job(1)).unwrap().unwrap().wait_reason(NOW_MS).unwrap();
    drive_at(&cluster, 10);
    let full = "the nodes are busy: not enough free slots: the job needs 3, and the most on one node is 1";
    assert_eq!(shown(&cluster.world.view()), full);
    cluster.world.kill(&cluster.a);
    cluster.world.kill(&cluster.b);
    drive_at(&cluster, 20);
    let none = "no node is registered: see metactl cluster status";
    assert_eq!(shown(&cluster.world.view()), none);
    let texts: Vec<_> = timeline(&cluster).events.into_iter().skip(1).map(|event| event.text).collect();
    assert_eq!(texts, [full, none]);
    assert_eq!(WaitReason::from_stored_text("node a is stopping").message(), "node a is stopping");
}

#[test]
fn a_long_history_keeps_its_first_and_last_events() {
    let cluster = restarting();
    for round in 1..=25 {
        run_and_fail(&cluster, round * 10..round * 10 + 5);
    }
    let shown = timeline(&cluster);
    let kept = shown.events.iter().filter(|event| event.kind != EventKind::Dropped).count() as u64;
    // Accepted and created, and five events for each attempt.
    assert_eq!(kept + shown.dropped, 2 + 25 * 5);
    // The log keeps its first 16 and last 48 entries. 16 of them are starts, which show as two events each, and
    // `accepted` needs no entry.
    assert_eq!(kept, 81, "the first events and the last ones");
    assert_eq!(shown.events.len(), 82, "one more event marks the gap");
    assert_eq!(lines(&shown)[1], "10 placed");
    assert_eq!(lines(&shown)[80], "255 attempt-ended");
    // A job keeps 20 attempts. The end of the oldest one was among the dropped events.
    let outcomes = [shown.attempts[0].outcome, shown.attempts[19].outcome];
    assert_eq!(outcomes, [AttemptOutcome::Unknown, AttemptOutcome::Failed]);
    assert!(json!(record(&cluster))["history"].to_string().len() < 6500);
}

#[test]
fn repeated_requests_are_bounded_and_do_not_write_the_job_record() {
    let cluster = cluster_with_job();
    let (_, epoch) = start_at(&cluster, 10);
    let [repeat_lease, job_lease] = [100, 200].map(|ttl| cluster.world.kv.grant(Duration::from_secs(ttl)).id);
    let repeat = |id: u32, at_ms| {
        let request = RepeatedRequest {
            trigger: trigger("t"),
            job: job(1),
            repeat: Repeat::new(id, at_ms, "d2", Some("bob")),
            retention: repeat_lease,
        };
        cluster.world.must(|view| history::record_repeat(view, &request));
    };
    let ending = Ending { retention: job_lease, ..failure(20).ending };
    // The owner plans the job's end before the repeats are recorded, and commits it afterwards.
    let end = jobs::ended(&cluster.world.view(), &job(1), epoch, &ending, Usage::default()).unwrap();
    // The same repeat, at time 15, is recorded only once.
    repeat(0, 15);
    repeat(0, 15);
    assert!(cluster.world.commit(end).is_some(), "the owner's plan is still valid");
    let shown = timeline(&cluster);
    assert_eq!(lines(&shown)[4..7], ["12 created", "15 repeated", "20 attempt-ended"]);
    assert_eq!(shown.events[5].text, "dispatcher d2 answered a repeated request from user bob");
    let revision = cluster.world.view().revision();
    (1..40).for_each(|id| repeat(id, 30));
    assert_eq!(
        cluster.world.view().revision() - revision,
        Repeats::MAX_KEPT as i64 - 1,
        "one repeat was recorded before"
    );
    assert!(timeline(&cluster).events.last().unwrap().text.ends_with("further repeats are not recorded"));
    cluster.world.kv.revoke(job_lease);
    assert_eq!(
        cluster.world.view().count("/job-repeat/"),
        Ok(1),
        "the repeat record is attached to its own lease, not the job's"
    );
    cluster.world.kv.revoke(repeat_lease);
    assert_eq!(cluster.world.view().count("/job-repeat/"), Ok(0));
}

#[test]
fn the_output_of_the_first_and_the_last_three_attempts_is_kept() {
    let cluster = restarting();
    let lease = cluster.world.kv.grant(Duration::from_secs(100)).id;
    for round in 1..=6 {
        let (_, epoch) = start_at(&cluster, round * 10);
        // Each byte of stdout is the attempt's number. Of the stream's 9000 bytes, only the last 4096 are stored.
        let output =
            OutputTail::new(epoch, StreamTail::new(&[round as u8; 5000], 9000), StreamTail::new(b"", 0));
        cluster.world.must(|view| {
            let plan = jobs::main_failed(view, &job(1), epoch, &failure(round * 10 + 5), Usage::default())?;
            Ok(history::with_output(view, &job(1), epoch, plan, Some(&output), lease))
        });
    }
    let view = cluster.world.view();
    let stored = |attempt: &_| history::stored_output(&view, &job(1), attempt).unwrap();
    let kept: Vec<_> =
        record(&cluster).attempts.iter().filter_map(stored).map(|output| output.stdout.bytes()).collect();
    assert_eq!(kept, [1, 4, 5, 6].map(|round| vec![round; 4096]));
    cluster.world.kv.revoke(lease);
    assert_eq!(cluster.world.view().count("/job-output/"), Ok(0));
}

#[test]
fn stored_forms_load() {
    let cluster = cluster_with_job();
    let put = |key: String, bytes: &'static [u8]| {
        let txn = kv_types::Txn { success: vec![kv_types::Op::put(key, bytes)], ..Default::default() };
        cluster.world.kv.apply_txn(&txn).unwrap();
    };
    put(JobKey::new(&job(1)).encode(), include_bytes!("../../testdata/job-with-history.json"));
    let shown = timeline(&cluster);
    assert_eq!(
        lines(&shown).join(", "),
        "5 accepted, 6 waiting, 10 placed, 11 fetched, 11 started, 12 created, 12 dropped, 15 attempt-ended, \
         15 waiting"
    );
    assert_eq!(shown.dropped, 2);
    assert_eq!(shown.attempts[0].exit_code, Some(3));
    assert_eq!(&*shown.labels["team"], "ads");
    assert_eq!(shown.events[0].node.as_deref(), Some("d1"));
    let repeats: Repeats = from_bytes(include_bytes!("../../testdata/job-repeats.json")).unwrap();
    assert_eq!(repeats.requests, [Repeat::new(7, 15, "d2", Some("bob"))]);
    let output: OutputTail = from_bytes(include_bytes!("../../testdata/job-output.json")).unwrap();
    assert_eq!(output, OutputTail::new(9, StreamTail::new(b"", 0), StreamTail::new(b"boom\n", 5000)));
}
