//! Implements `metactl deployment`: keeps a job running through upgrades and failures.

mod file;
mod report;
mod scale;
mod state;
mod top;
mod wait;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
};
use records::{JobId, deployments::check_name};

pub(crate) use self::report::{differences, print_change};
pub(crate) use self::wait::Wait;
use super::apply::{Checks, Item, Query, Response, flag};
use super::job_file::JobFile;
use super::logs::{self, LogOptions};
use super::request_id::RequestId;

const EXAMPLES: &str = "Examples:
  metactl deployment apply -f prices.yaml --dry-run
  metactl deployment apply -f prices.yaml --wait
  metactl deployment describe prices
  metactl deployment top prices --watch
  metactl deployment scale prices 8 --operator enrich --wait
  metactl deployment rollback prices --wait

prices.yaml:
  name: prices
  run:
    engine: flink
    jar: prices.jar
    args: [--topic, prices]";

/// Keep a job running through upgrades and failures, with its state.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Deployment {
    /// Create or upgrade a deployment from a YAML file. An equal file changes nothing.
    #[command(mut_arg("dry_run", |flag| flag.conflicts_with("wait")))]
    Apply {
        /// The deployment's file, or - for stdin.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        checks: Checks,
        /// Apply the file even if its generation has failed.
        #[arg(long)]
        retry: bool,
        #[command(flatten)]
        start: Start,
    },
    /// List the deployments.
    List,
    /// Show a deployment's state, settings, generations, events and savepoints.
    Describe(Name),
    /// Show the rates, lag and bottleneck of a deployment's operators, or the totals of every deployment.
    Top(top::Top),
    /// Print the output of the deployment's latest job.
    Logs {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        options: LogOptions,
    },
    /// Stop the job as for an upgrade, until the deployment is resumed.
    Suspend {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        wait: Wait,
    },
    /// Start a suspended deployment, or one whose state is missing.
    Resume {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        start: Start,
    },
    /// Replace the job with an equal one, as in an upgrade.
    Restart {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        start: Start,
    },
    /// Change the parallelism of the running job, or of one operator. The file stays as it is.
    Scale(scale::Scale),
    /// Take a savepoint and print its path. The deployment never deletes it.
    Savepoint {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        request_id: RequestId,
    },
    /// List the checkpoints and savepoints of applications, with their size and what needs them, or prune the rest.
    State(state::StateOptions),
    /// Upgrade to the run of an earlier generation, with the current state.
    Rollback {
        #[command(flatten)]
        name: Name,
        /// Generation to return to [default: the last healthy one with another run]
        #[arg(long, value_name = "N")]
        to: Option<u32>,
        #[command(flatten)]
        start: Start,
    },
    /// Stop the job as for an upgrade, wait for that, and delete the deployment. Its savepoints stay.
    Delete {
        #[command(flatten)]
        name: Name,
        /// Cancel the job without a savepoint.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Name {
    /// Name of the deployment.
    #[arg(value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    name: String,
}

/// The flags of a command that starts a job.
#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Start from this savepoint or retained checkpoint, and not from the deployment's own state.
    #[arg(long, value_name = "PATH", group = "state")]
    from_savepoint: Option<String>,
    /// Start with empty state.
    #[arg(long, group = "state")]
    without_state: bool,
    /// Take over this running Flink job instead of starting one.
    #[arg(long, value_name = "JOB_ID", group = "state")]
    adopt: Option<JobId>,
    #[command(flatten)]
    request_id: RequestId,
    #[command(flatten)]
    wait: Wait,
}

impl Start {
    /// Returns the query, with one more parameter.
    fn query(&self, own: (&'static str, Option<String>)) -> Query {
        vec![
            ("from-savepoint", self.from_savepoint.clone()),
            flag("without-state", self.without_state),
            ("adopt", self.adopt.as_ref().map(JobId::to_string)),
            own,
        ]
    }

    async fn act(&self, globals: &Globals, name: &str, action: &str, to: Option<u32>) -> CommandResult {
        let query = self.request_id.add_to(self.query(("to", to.map(|to| to.to_string()))), &action);
        let changed =
            globals.client().act_on_deployment(name, action, &query).await.map_err(with_check(name))?;
        print_change(globals, name, &changed, false)?;
        self.wait.until_healthy(globals, name, changed.generation).await
    }

    async fn apply(&self, globals: &Globals, path: &Path, checks: &Checks, retry: bool) -> CommandResult {
        let item = Item::deployment(
            globals,
            JobFile::read(path)?,
            self.query(flag("retry", retry)),
            &self.request_id,
        )
        .await?;
        if checks.dry_run {
            return checks.run(&item).await;
        }
        let response = item.apply().await?;
        item.print(&response, false)?;
        match (response.earlier_failure(), response) {
            (None, Response::Deployment(changed)) => {
                self.wait.until_healthy(&item.globals, &item.name, changed.generation).await
            }
            (failure, _) => failure.map_or(Ok(OK), Err),
        }
    }
}

fn with_check(name: &str) -> impl Fn(Failure) -> Failure {
    move |failure| failure.with_check_command(&format!("deployment describe {name}"))
}

impl Deployment {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let client = globals.client();
        match self {
            Self::Apply { file, checks, retry, start } => {
                Box::pin(start.apply(globals, &file, &checks, retry)).await
            }
            Self::List => report::list(globals, &client.deployments().await?),
            Self::Describe(Name { name }) => report::describe(globals, &client.deployment(&name).await?),
            Self::Top(top) => top.run(globals).await,
            Self::Logs { name: Name { name }, options } => {
                let details = client.deployment(&name).await?;
                let job =
                    details.row.job.or_else(|| details.generations.into_iter().rev().find_map(|it| it.job));
                let job =
                    job.ok_or_else(|| Failure::not_found(format!("deployment {name} has had no job yet")))?;
                logs::print(globals, &job, &options).await
            }
            Self::Suspend { name: Name { name }, wait } => {
                client.act_on_deployment(&name, "suspend", &[]).await.map_err(with_check(&name))?;
                show::done(globals, format!("suspending deployment {name}"))?;
                wait.until_suspended(globals, &name).await
            }
            Self::Resume { name, start } => start.act(globals, &name.name, "resume", None).await,
            Self::Restart { name, start } => start.act(globals, &name.name, "restart", None).await,
            Self::Rollback { name, to, start } => start.act(globals, &name.name, "rollback", to).await,
            Self::Savepoint { name: Name { name }, request_id } => {
                let (job, id) = (client.deployment(&name).await?.row.job, request_id.of(&"savepoint"));
                client
                    .act_on_deployment(&name, "savepoint", &[("request-id", Some(id.clone()))])
                    .await
                    .map_err(with_check(&name))?;
                let job = job
                    .ok_or_else(|| with_check(&name)(Failure::unknown("the deployment's job has changed")))?;
                let path = client.await_savepoint(&job, &id).await?;
                show::result(globals, &serde_json::json!({ "job": job, "savepoint": path }), &path)
            }
            Self::Scale(scale) => Box::pin(scale.run(globals)).await,
            Self::State(options) => options.run(globals).await,
            Self::Delete { name: Name { name }, force } => {
                let before = client.deployment(&name).await.ok();
                client.delete_deployment(&name, force).await.map_err(with_check(&name))?;
                wait::until_deleted(globals, &name).await?;
                report::deleted(globals, &name, before).await
            }
        }
    }
}
