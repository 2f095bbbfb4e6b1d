//! Finds the running jobs whose processes an unsupported release has started, and says how to restart each.
//!
//! An upgraded node would kill those processes. No record shows which release has started one, so the hosts are searched for
//! job guards. The store then says which of them belong to this cluster.

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, Failure},
    show::one_line,
};
use records::jobs::{GUARD_RELEASE_VARIABLES, is_guard_too_old};
use records::keys::JobKey;
use records::record::{Job, JobKind};
use records::schedules::due_time_of;
use records::time::rfc3339;
use records::version::OLDEST_SUPPORTED;
use records::{JobId, Scope};

use super::intent::Intent;
use crate::{
    installation::{in_parallel, same_host, survey::Survey},
    setup::Kind,
    site::Site,
};

const SCRIPT: &str = include_str!("guards.sh");

/// A job whose process is too old.
struct OldJob {
    id: JobId,
    job: Job,
    /// The job that a user restarts: the application of a TaskManager, and otherwise the job itself.
    main: Job,
}

/// Fails if such a job runs on a host that the survey could read.
pub(super) async fn check(
    globals: &Globals,
    site: &Site,
    intent: &Intent,
    survey: &Survey,
) -> Result<(), Failure> {
    let output = search_hosts(site, intent, survey)?;
    for id in jobs_of_unreadable_guards(&output) {
        if live_job(globals, &id).await?.is_some() {
            return Err(Failure::unavailable(format!(
                "failed to find out which release has started job {id}: its job guard's lock file or environment \
                 cannot be read; check the disk of its node, or restart the job, and then run this command again"
            )));
        }
    }

    let mut old_jobs = Vec::new();
    for id in BTreeSet::from_iter(jobs_of_old_guards(&output)) {
        let Some(job) = live_job(globals, &id).await? else { continue };
        let main = match job.task_manager() {
            Some(member) => live_job(globals, &member.application).await?,
            None => Some(job.clone()),
        };
        old_jobs.extend(main.map(|main| OldJob { id, job, main }));
    }

    if old_jobs.is_empty() { Ok(()) } else { Err(Failure::new(CONFLICT, objection(&old_jobs))) }
}

/// Returns the output of [`SCRIPT`] on all hosts.
fn search_hosts(site: &Site, intent: &Intent, survey: &Survey) -> Result<String, Failure> {
    let nodes = intent.keep.iter().filter(|process| process.kind != Kind::Replica);
    let readable = nodes.filter(|process| survey.host(&process.host).is_some());
    let hosts: BTreeMap<_, _> = readable.map(|process| (same_host(&process.host), &process.host)).collect();
    let hosts = Vec::from_iter(hosts.into_values());

    let words = site.home.script(SCRIPT, &[&GUARD_RELEASE_VARIABLES.join("|")], site.systemd.as_deref());
    let outputs = in_parallel(&hosts, |host| site.home.run(host, &words, None));

    let mut all_output = String::new();
    for (host, output) in hosts.iter().zip(outputs) {
        if !output.out.lines().any(|line| line == "end of guards") {
            let error = one_line(&output.err);
            return Err(Failure::unavailable(format!("failed to list the running jobs of {host}: {error}")));
        }
        all_output += &output.out;
    }
    Ok(all_output)
}

fn jobs_of_unreadable_guards(output: &str) -> Vec<JobId> {
    output.lines().filter_map(|line| line.strip_prefix("unreadable ")?.parse().ok()).collect()
}

fn jobs_of_old_guards(output: &str) -> impl Iterator<Item = JobId> {
    output.lines().filter_map(|line| {
        let words = Vec::from_iter(line.strip_prefix("guard ")?.split_whitespace());
        let (job, environment) = words.split_first()?;
        if is_guard_too_old(environment) { job.parse().ok() } else { None }
    })
}

async fn live_job(globals: &Globals, id: &JobId) -> Result<Option<Job>, Failure> {
    let view = globals.client().load(Scope::default().and_job(id)).await?;
    let job = view.readable(&JobKey::new(id))?.map(|stored| stored.value);
    Ok(job.filter(|job| !job.state.is_terminal()))
}

/// Names each deployment or run once, with its old processes and the command that replaces them.
fn objection(old_jobs: &[OldJob]) -> String {
    let mut processes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for old in old_jobs {
        processes.entry((subject(&old.main), remedy(&old.main))).or_default().push(old.process());
    }

    let mut text = format!(
        "refusing to upgrade: a release before {OLDEST_SUPPORTED} has started these running jobs, and an upgraded node \
         would kill them; restart them or let them end, and then run this command again"
    );
    for ((subject, remedy), processes) in processes {
        text += &format!("\n  {subject} ({})\n    {remedy}", processes.join(", "));
    }
    text
}

impl OldJob {
    fn process(&self) -> String {
        let role = match self.job.kind {
            JobKind::Application(_) | JobKind::Check(_) => "JobManager",
            JobKind::TaskManager(_) => "TaskManager",
            JobKind::Standby(_) => "standby JobManager",
            JobKind::Process | JobKind::SessionJob => "job",
        };
        match node_of(&self.job) {
            Some(node) => format!("{role} {} on {node}", self.id),
            None => format!("{role} {}", self.id),
        }
    }
}

fn node_of(job: &Job) -> Option<&str> {
    job.attempts.last().map(|attempt| attempt.owner.node.as_str())
}

fn subject(job: &Job) -> String {
    match &job.membership {
        Some(membership) => format!("deployment {}", membership.deployment),
        None => format!("run {}", job.trigger),
    }
}

/// A single run has no command that restarts it, and a submission with its trigger id would start nothing.
fn remedy(job: &Job) -> String {
    if let Some(membership) = &job.membership {
        return format!("metactl deployment restart {}", membership.deployment);
    }

    let run = &job.trigger;
    if let Some((schedule, due_ms)) = due_time_of(&job.spec) {
        let due = rfc3339(due_ms);
        return format!(
            "metactl run cancel {run}, and once it has ended, metactl schedule trigger {schedule} --at {due}"
        );
    }

    if job.is_application() {
        format!("metactl run stop {run}, and submit it again with --savepoint and a new trigger id")
    } else {
        format!("metactl run cancel {run}, and submit it again with a new trigger id")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;
    use std::process::{Child, Command, Stdio};
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    /// Starts a process with the name, the command line and the lock file of a guard. It exits when its input is closed.
    fn fake_guard(directory: &Path, job: &JobId, variables: &[(&str, &str)]) -> Child {
        let attempt = directory.join(job.as_str()).join("1");
        fs::create_dir_all(&attempt).unwrap();
        let mut command = Command::new(directory.join("exe"));
        command.arg("guard").arg(&attempt).arg("1").current_dir(directory).stdin(Stdio::piped());
        command.env_clear().env("JOB_GUARD_SECRET_PASSWORD", "sesame").envs(variables.iter().copied());
        let guard = command.spawn().unwrap();
        fs::write(attempt.join("lock"), guard.id().to_string()).unwrap();
        guard
    }

    #[test]
    fn only_the_guards_of_unsupported_releases_are_found() {
        let directory = tempfile::tempdir().unwrap();
        symlink("/bin/sh", directory.path().join("exe")).unwrap();
        fs::write(directory.path().join("guard"), "read -r line\n").unwrap();
        let jobs = [1, 2, 3, 4].map(JobId::from_random);
        let guards = [
            fake_guard(directory.path(), &jobs[0], &[]),
            fake_guard(directory.path(), &jobs[1], &[("_RJEM_MALLOC_CONF", "narenas:1,tcache:false")]),
            fake_guard(directory.path(), &jobs[2], &[("JOB_GUARD_RELEASE", env!("CARGO_PKG_VERSION"))]),
            fake_guard(directory.path(), &jobs[3], &[]),
        ];
        fs::remove_file(directory.path().join(jobs[3].as_str()).join("1/lock")).unwrap();

        let output = testkit::eventually(Duration::from_secs(60), "the script lists all guards", || {
            let mut script = Command::new("sh");
            let output =
                script.args(["-c", SCRIPT, "sh", &GUARD_RELEASE_VARIABLES.join("|")]).output().unwrap();
            let output = String::from_utf8_lossy(&output.stdout).into_owned();
            let is_complete = jobs[..3].iter().all(|job| output.contains(&format!("guard {job}")))
                && jobs_of_unreadable_guards(&output).contains(&jobs[3]);
            if is_complete { Ok(output) } else { Err(output) }
        });
        // Other tests may run guards too.
        let found = Vec::from_iter(jobs_of_old_guards(&output).filter(|job| jobs.contains(job)));
        assert_eq!(found, jobs[..1]);
        assert!(!output.contains("sesame"));

        for mut guard in guards {
            guard.wait().unwrap();
        }
    }

    fn job(trigger: &str, restart: &str, fields: Value) -> Job {
        let mut job = json!({
            "spec": {
                "name": "job.jar", "program": { "unit": { "name": "app", "version": "1" }, "op": "op" },
                "jar_file": "job.jar", "parallelism": 1, "restart": restart,
            },
            "trigger": trigger, "state": "RUNNING", "admitted_at_ms": 1,
            "attempts": [{ "number": 1, "owner": { "node": "a", "incarnation": 2 }, "epoch": 3, "started_at_ms": 4 }],
        });
        job.as_object_mut()
            .unwrap()
            .extend(serde_json::from_value::<BTreeMap<String, Value>>(fields).unwrap());
        serde_json::from_value(job).unwrap()
    }

    #[test]
    fn each_deployment_or_run_is_named_once_with_its_command() {
        let [first, second, third, fourth, fifth] = [1, 2, 3, 4, 5].map(JobId::from_random);
        let orders =
            job("orders-1", "none", json!({ "application": {}, "deployment": { "deployment": "orders" } }));
        let member = json!({ "application": first, "number": 1, "version": "2.3" });
        let task_manager = job("orders-1", "none", json!({ "task_manager": member }));
        let mut scheduled = job("nightly-20260101T000000Z", "none", json!({}));
        for (variable, value) in [("JOB_SCHEDULE", "nightly"), ("JOB_SCHEDULED_TIME", "2026-01-01T00:00:00Z")]
        {
            scheduled.spec.configuration.insert(format!("containerized.master.env.{variable}"), value.into());
        }
        let own = |id: &JobId, job: Job| OldJob { id: id.clone(), job: job.clone(), main: job };
        let old_jobs = [
            own(&first, orders.clone()),
            OldJob { id: second.clone(), job: task_manager, main: orders },
            own(&third, job("count", "none", json!({ "application": {} }))),
            own(&fourth, job("import", "on-container-loss", json!({}))),
            own(&fifth, scheduled),
        ];

        let text = objection(&old_jobs);
        let expected = format!(
            "  deployment orders (JobManager {first} on a, TaskManager {second} on a)
    metactl deployment restart orders
  run count (JobManager {third} on a)
    metactl run stop count, and submit it again with --savepoint and a new trigger id
  run import (job {fourth} on a)
    metactl run cancel import, and submit it again with a new trigger id
  run nightly-20260101T000000Z (job {fifth} on a)
    metactl run cancel nightly-20260101T000000Z, and once it has ended, metactl schedule trigger nightly --at 2026-01-01T00:00:00Z"
        );
        assert_eq!(text.split_once('\n').unwrap().1, expected);
    }
}
