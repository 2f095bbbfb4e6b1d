//! Tests a run's token, the idempotency record that outlives the run's own record. It still deduplicates retries, and
//! its errors say when the run was admitted or deleted.

use records::jobs::{self, Ending};
use records::record::{Exit, JobState, Phase, Run, RunToken, StatedRequest, TokenEnd, Usage};
use records::runs::{self, Admission, Advance, Delete};
use records::{Class, packages};

use crate::world::{
    LATER_MS, PACKAGE_BYTES, Proc, World, admit_request, drive_request, job, report, trigger,
};

struct AdmittedRun {
    world: World,
    node: Proc,
    request: Admission,
}

/// Returns a cluster in which dispatcher `d` has admitted a run at 00:00:01.
fn admitted_run() -> AdmittedRun {
    let world = World::default();
    let (node, d) = (world.node("a"), world.dispatcher("d"));
    let package = world.package("p:1", &node, "x");
    world.must(|view| packages::present(view, &report(&package.id, &package.op, &node), PACKAGE_BYTES));
    let mut request = admit_request("t", job(1), &package, &d);
    request.now_ms = 1_000;
    world.admit(&request);
    AdmittedRun { world, node, request }
}

impl AdmittedRun {
    fn run(&self) -> Run {
        runs::run(&self.world.view(), &trigger("t")).unwrap().unwrap().run.value
    }

    /// Runs the job, completes the run at 00:01:00, and lets the run's record expire.
    fn complete_and_expire(&self) {
        self.world.must(|view| jobs::drive(view, &drive_request(&job(1))));
        let epoch = self.world.launch(&job(1), &self.node);
        self.world.must(|view| jobs::created(view, &job(1), epoch, LATER_MS));
        let seen = jobs::job(&self.world.view(), &job(1)).unwrap().unwrap().job;
        assert_eq!(
            runs::shown_phase(&self.run(), Some(&seen)),
            Phase::Submitted,
            "created, not yet completed"
        );
        let ending = Ending {
            state: JobState::Finished,
            exit: Exit::default(),
            created: true,
            retention: 0,
            now_ms: 2,
        };
        self.world.must(|view| jobs::ended(view, &job(1), epoch, &ending, Usage::default()));
        // The completed run's record is attached to this lease, so revoking the lease expires the record.
        let run_lease = self.world.kv.grant(std::time::Duration::from_secs(60)).id;
        let run_epoch = runs::run(&self.world.view(), &trigger("t")).unwrap().unwrap().epoch.unwrap();
        let request = Advance {
            trigger: trigger("t"),
            epoch: run_epoch,
            run_retention: run_lease,
            token_retention: 0,
            now_ms: 60_000,
        };
        self.world.must(|view| runs::advance(view, &request));
        assert_eq!(runs::shown_phase(&self.run(), Some(&seen)), Phase::Completed);
        assert!(self.world.kv.revoke(run_lease));
    }

    fn lookup(&self, stated: &StatedRequest) -> Result<Option<runs::Admitted>, records::Rejection> {
        crate::world::lookup(&self.world.view(), &trigger("t"), stated)
    }
}

/// Returns the same request with another parallelism.
fn conflicting(stated: &StatedRequest) -> StatedRequest {
    StatedRequest { parallelism: Some(7), ..stated.clone() }
}

#[test]
fn a_conflicting_request_reports_the_differing_fields_and_the_original_admission() {
    let cluster = admitted_run();
    let expected = "triggerId t was used for a different request that d admitted at 1970-01-01T00:00:01Z; these fields \
                differ: parallelism";
    let rejection = cluster.lookup(&conflicting(&cluster.request.submission.stated)).unwrap_err();
    assert_eq!(rejection.class, Class::Different);
    assert_eq!(rejection.text.as_str(), expected);
    // The error is the same when only the token is left.
    cluster.complete_and_expire();
    assert_eq!(runs::run(&cluster.world.view(), &trigger("t")).unwrap(), None);
    assert_eq!(cluster.lookup(&conflicting(&cluster.request.submission.stated)).unwrap_err().text, expected);
    let earlier = cluster.lookup(&cluster.request.submission.stated).unwrap().unwrap();
    assert_eq!(earlier.job, job(1));
    assert!(!earlier.new);
}

#[test]
fn a_retry_of_a_deleted_run_reports_the_time_of_the_deletion() {
    let cluster = admitted_run();
    cluster.complete_and_expire();
    let request = Delete { trigger: trigger("t"), token_retention: 0, job_retention: 0, now_ms: 120_000 };
    cluster.world.must(|view| runs::delete(view, &request));
    for stated in [cluster.request.submission.stated.clone(), conflicting(&cluster.request.submission.stated)]
    {
        let rejection = cluster.lookup(&stated).unwrap_err();
        assert_eq!(rejection.class, Class::Deleted);
        assert!(rejection.text.contains("was deleted at 1970-01-01T00:02:00Z"), "{rejection}");
    }
}

/// An older release did not record which dispatcher admitted a run.
#[test]
fn records_without_the_admitting_dispatcher_are_parsed() {
    let token =
        r#"{"v":1,"stated":{},"job":"00000000000000000000000000000001","end":"deleted","ended_at_ms":5}"#;
    let token: RunToken = serde_json::from_str(token).unwrap();
    assert_eq!(token.end, TokenEnd::Deleted);
    assert_eq!(token.accepted_at_ms, 0);
    assert_eq!(token.accepted_by.as_str(), "");
    let cluster = admitted_run();
    let mut run = serde_json::to_value(cluster.run()).unwrap();
    assert!(run.as_object_mut().unwrap().remove("accepted_by").is_some());
    let run: Run = serde_json::from_value(run).unwrap();
    assert_eq!(run.accepted_by, "");
}
