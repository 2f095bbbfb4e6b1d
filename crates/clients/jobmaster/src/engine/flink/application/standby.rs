//! Configures a JobManager as a standby, and lets it lead. The plugin's side is `Standby.java`.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use job_guard::TAKE_OVER_WITHIN;
use job_guard::control::Boottime;
use job_guard::extras::Secrets;
use job_guard::spec::{AttemptDir, Spec};
use job_guard::tree::{JOB_MARK, kill_of_job_except};
use records::JobId;
use records::record::{Job, JobSpec, RunOptions};

use super::{ApplicationSupport, Member, settings};
use crate::engine::flink::conf::Setting;
use crate::engine::flink::report_file::ReportFile;

const READY: ReportFile = ReportFile { key: "standby.ready-file", name: "standby-ready" };
/// A file in the launch directory, which a sandbox does not let the job change.
const PROMOTED: &str = "promoted";

/// Whether a JobManager campaigns as soon as it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Active,
    Standby,
}

/// What the start of a JobManager depends on. A standby may lead only if a new JobManager would get the same. After an
/// interrupted stop, for example, it must not recover the job (P9).
#[derive(PartialEq)]
pub(crate) struct Inputs {
    attempt: u32,
    spec: JobSpec,
    options: RunOptions,
    readable_state: BTreeSet<String>,
    settings: Option<BTreeMap<String, String>>,
    secrets: Secrets,
}

impl Inputs {
    pub(crate) fn of(
        node: Option<&ApplicationSupport>,
        (id, job): (&JobId, &Job),
        attempt: u32,
        secrets: Secrets,
    ) -> Self {
        let member = Member::of(id, job);
        Self {
            attempt,
            spec: job.spec.clone(),
            options: job.options.clone(),
            readable_state: job.readable_state.clone(),
            settings: node.map(|node| settings::merged(node, &member, job, Vec::new(), &BTreeMap::new())),
            secrets,
        }
    }
}

/// An active JobManager gets an empty path, so that no setting of a run makes it wait.
pub(super) fn settings(role: Role, dir: &AttemptDir) -> [Setting; 2] {
    let path = match role {
        Role::Active => String::new(),
        Role::Standby => dir.launch_dir().join(PROMOTED).display().to_string(),
    };
    [("high-availability.metastore.standby.promotion-file".into(), path), READY.setting(dir)]
}

/// A job guard first kills the processes of its host whose marker starts with its own. The JobManager may run there,
/// under another node, so a standby gets a longer marker, and [`promote`] kills what is left of earlier attempts.
pub(super) fn extend_marker(spec: &mut Spec) {
    let suffix = marker_suffix(spec);
    spec.env.entry(JOB_MARK.into()).and_modify(|marker| marker.push_str(&suffix));
}

fn marker_suffix(spec: &Spec) -> String {
    format!("standby-{}/", spec.attempt)
}

/// True once the standby has started and loaded its classes. Reads the disk.
pub(crate) fn is_ready(dir: &AttemptDir) -> bool {
    READY.read(dir).is_some()
}

/// Lets the standby lead. `spec` has the epoch of its new owner, by which the node's next process knows the attempt.
/// After the `deadline` of the node's lease, a process of the job could be a successor's, so none is killed then.
pub(crate) fn promote(dir: &AttemptDir, spec: &Spec, deadline: Boottime) -> io::Result<()> {
    let within = deadline.left().min(TAKE_OVER_WITHIN);
    if let Some(own) = spec.env.get(JOB_MARK)
        && !kill_of_job_except(own.trim_end_matches(&marker_suffix(spec)), own, within)
    {
        return Err(io::Error::other("failed to kill a process of an earlier attempt on this host"));
    }
    dir.replace_spec(spec)?;
    fs::write(dir.launch_dir().join(PROMOTED), "")
}
