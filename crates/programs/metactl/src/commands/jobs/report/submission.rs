//! Describes what was submitted, from whichever records of a run are left.

use std::{collections::BTreeMap, io};

use ctl_client::{
    client::Report,
    show::{self, Timestamp},
};
use records::{
    TriggerId,
    ownership::Owned,
    record::{ENV_PREFIX, Job, PackageRef, RestartStrategy, RunCode, RunOptions, StatedRequest},
};
use serde::Serialize;

use super::pairs;

/// The first section of `describe`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Submission {
    created_by: Option<String>,
    /// The user who triggered or backfilled a schedule's run.
    started_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
    accepted_at: Option<Timestamp>,
    #[serde(flatten)]
    options: RunOptions,
    jar: Option<String>,
    program: Option<String>,
    entry_class: Option<String>,
    packages: Vec<String>,
    /// `None` if a dispatcher has withheld the run's inputs, or if no record has a digest.
    code: Option<RunCode>,
    parallelism: Option<u32>,
    engine: Option<&'static str>,
    restart_strategy: Option<String>,
    on_lost_store: Option<&'static str>,
    /// `None` if a dispatcher has withheld them, together with the configuration and the savepoint.
    arguments: Option<Vec<String>>,
    configuration: BTreeMap<String, String>,
    savepoint: Option<String>,
}

impl Submission {
    pub(crate) fn of(report: &Report) -> Self {
        let (mut submission, inputs_withheld) = match (&report.job, &report.run, &report.token) {
            (Some(job), _, _) => (Self::of_job(&job.job), job.job.inputs_withheld),
            (None, Some(run), _) => {
                let program = run.stated.has_jar().then(|| run.program.id.to_string());
                let packages = names(&run.class_path);
                let (started_by, code) = (run.started_by.clone(), run.code.clone());
                let of_request = Self::of_request(&run.stated, run, run.accepted_at_ms);
                (Self { started_by, program, packages, code, ..of_request }, run.inputs_withheld)
            }
            (None, None, Some(token)) => {
                (Self::of_request(&token.stated, token, token.accepted_at_ms), token.inputs_withheld)
            }
            (None, None, None) => return Self { options: report.options(), ..Self::default() },
        };
        submission.options = report.options();
        if submission.code.is_none() {
            let of_run = report.run.as_ref().map(|run| &run.stated);
            let request = of_run.or(report.token.as_ref().map(|token| &token.stated));
            submission.code = request.and_then(RunCode::of_request);
        }
        if let Some(name) = submission.code.as_ref().and_then(|code| code.jar.as_ref()?.name.clone()) {
            submission.jar = Some(name);
        }
        if inputs_withheld {
            submission.arguments = None;
        }
        submission
    }

    /// False if a dispatcher has withheld the run's inputs from this user.
    pub(crate) fn has_inputs(&self) -> bool {
        self.arguments.is_some()
    }

    fn of_job(job: &Job) -> Self {
        let spec = &job.spec;
        Self {
            created_by: job.created_by().map(str::to_owned),
            started_by: job.started_by.clone(),
            team: job.team().map(str::to_owned),
            accepted_at: Some(Timestamp(job.admitted_at_ms)),
            options: RunOptions::default(),
            jar: spec.has_jar().then(|| spec.jar_file.clone()),
            program: spec.jar_package().map(|package| package.id.to_string()),
            entry_class: spec.entry_class.clone(),
            packages: names(job.libraries()),
            code: job.code.clone(),
            parallelism: job.parallelism(),
            engine: Some(spec.engine.as_str()),
            restart_strategy: Some(restart_strategy(&spec.restart)),
            on_lost_store: Some(spec.on_lost_store.as_str()),
            arguments: Some(spec.args.clone()),
            configuration: spec.configuration.clone(),
            savepoint: spec.savepoint_path.clone(),
        }
    }

    fn of_request(request: &StatedRequest, record: &impl Owned, accepted_at_ms: u64) -> Self {
        Self {
            created_by: record.created_by().map(str::to_owned),
            team: record.team().map(str::to_owned),
            accepted_at: Some(Timestamp(accepted_at_ms)).filter(|at| at.0 > 0),
            jar: request.jar_id.clone(),
            entry_class: request.entry_class.clone(),
            packages: request.packages.clone().unwrap_or_default(),
            parallelism: request.parallelism,
            arguments: Some(request.program_args.clone().unwrap_or_default()),
            configuration: request.flink_configuration.clone().unwrap_or_default(),
            savepoint: request.savepoint_path.clone(),
            ..Self::default()
        }
    }

    /// Prints the fields that have a value, aligned. Each item of a list gets a line.
    pub(crate) fn print(&self, trigger: &TriggerId, report: &Report) -> io::Result<()> {
        let one = |value: Option<String>| Vec::from_iter(value);
        let when = |at: u64| format!("{} ({} ago)", show::time(at), show::age(at));
        let jar = match (&self.jar, &self.program) {
            // Every uploaded JAR is stored under this name, which remains if the file's name is not known.
            (Some(jar), Some(program)) if jar == "job.jar" => Some(format!("package {program}")),
            (Some(jar), Some(program)) => Some(format!("{jar} (package {program})")),
            (jar, program) => jar.clone().or_else(|| program.clone()),
        };
        let arguments = match &self.arguments {
            Some(arguments) => {
                arguments.iter().map(|word| syntax::shell::quote(word)).collect::<Vec<_>>().join(" ")
            }
            None => "(arguments and configuration are shown only to users who may change the run)".to_owned(),
        };
        let deleted = if report.is_deleted() { " (the run is deleted)" } else { "" };
        let options = &self.options;
        let (variables, configuration): (Vec<_>, Vec<_>) =
            pairs(&self.configuration).into_iter().partition(|pair| pair.starts_with(ENV_PREFIX));
        let digests = self.code.iter().flat_map(RunCode::digests);
        let fields = [
            ("Trigger id", vec![format!("{trigger}{deleted}")]),
            ("Job id", vec![report.job_id.to_string()]),
            ("Submitted", one(self.accepted_at.map(|at| when(at.0)))),
            ("Ended", one(report.job.as_ref().and_then(|job| job.job.ended_at_ms).map(when))),
            ("User", one(self.created_by.clone())),
            ("Started by", one(self.started_by.clone())),
            ("Team", one(self.team.clone())),
            ("Labels", pairs(&options.labels)),
            ("JAR", one(jar)),
            ("Entry class", one(self.entry_class.clone())),
            ("Arguments", one(Some(arguments).filter(|text| !text.is_empty()))),
            ("Class path", self.packages.clone()),
            ("Files", options.files.clone()),
            ("Digests", digests.map(|(name, digest)| format!("{digest}  {name}")).collect()),
            ("Savepoint", one(self.savepoint.clone())),
            ("Engine", one(self.engine.map(str::to_owned))),
            ("Mode", one(options.mode.map(|mode| mode.as_str().to_owned()))),
            (
                "Flink version",
                one(report.job.as_ref().and_then(|job| job.job.application()?.version.clone())),
            ),
            ("Parallelism", one(self.parallelism.map(|count| count.to_string()))),
            ("Standby", one(options.standby.map(|count| count.to_string()))),
            ("Memory", one(options.memory.map(|memory| memory.to_string()))),
            ("CPUs", one(options.cpus.map(|cpus| cpus.to_string()))),
            ("Time limit", one(options.time_limit.map(|limit| limit.to_string()))),
            ("Priority", one(options.priority.map(|priority| priority.to_string()))),
            ("Node labels", pairs(&options.require)),
            ("Secret env", pairs(&options.secret_env)),
            ("Secret files", pairs(&options.secret_files)),
            ("Restarts", one(self.restart_strategy.clone())),
            ("On lost store", one(self.on_lost_store.filter(|it| *it != "kill").map(str::to_owned))),
            ("Environment", variables.iter().map(|pair| pair[ENV_PREFIX.len()..].to_owned()).collect()),
            ("Configuration", configuration),
        ];
        for (name, values) in fields {
            let mut label = format!("{name}:");
            for value in values {
                show::line(format_args!("{:16}{}", std::mem::take(&mut label), show::one_line(&value)))?;
            }
        }
        Ok(())
    }
}

fn names(packages: &[PackageRef]) -> Vec<String> {
    packages.iter().map(|package| package.id.to_string()).collect()
}

fn restart_strategy(strategy: &RestartStrategy) -> String {
    let limit =
        strategy.budget().map_or_else(|| "without limit".to_owned(), |count| format!("at most {count}"));
    let meaning = match strategy {
        RestartStrategy::OnContainerLoss => "only if its node is lost".to_owned(),
        RestartStrategy::None => "main() starts at most once".to_owned(),
        RestartStrategy::FixedDelay { delay_ms, .. } => format!("{limit}, after {}", show::span(*delay_ms)),
        RestartStrategy::ExponentialDelay(backoff) => {
            format!("{limit}, after {} to {}", show::span(backoff.initial_ms), show::span(backoff.max_ms))
        }
    };
    format!("{} ({meaning})", strategy.as_str())
}
