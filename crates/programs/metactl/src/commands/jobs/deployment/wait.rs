//! Waits until a deployment has done what a command asked of it.

use std::time::{Duration, Instant};

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CONFLICT, CommandResult, Failure, JOB_FAILED, NOT_FOUND, OK, UNAVAILABLE},
    show,
};
use records::deployments::Status;
use rest_types::{DeploymentDetails, GenerationResult};
use retry_policy::Policy;
use tokio::sync::Semaphore;

const POLLS: Policy = Policy::new(Duration::from_millis(10), Duration::from_millis(300));
/// Several waits poll less often, by up to this factor.
const MAX_SLOWDOWN: usize = 20;
/// How long a wait continues while no dispatcher responds.
const OUTAGE_LIMIT: Duration = Duration::from_secs(60);

/// Keeps many waits within the descriptors of this process.
static REQUESTS: Semaphore = Semaphore::const_new(8);

/// The flags that make a command wait.
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// Wait for the result. Exits 10 if the generation fails or its state is missing, and 4 if the deployment is suspended.
    #[arg(long = "wait", id = "wait")]
    is_on: bool,
    /// Maximum time to wait; exits 3 after that, and the deployment goes on [default: no limit]
    #[arg(long, requires = "wait", value_parser = duration)]
    timeout: Option<Duration>,
}

/// The result of a wait, as a message, or `None` while there is none.
type Outcome = Option<Result<String, Failure>>;

impl Wait {
    pub(crate) async fn until_healthy(
        &self,
        globals: &Globals,
        name: &str,
        generation: u32,
    ) -> CommandResult {
        self.until(globals, name, |details| health(details, generation)).await
    }

    /// Waits beside others, `count` in all, until a generation has a verdict. What its job does later is no result of
    /// applying it, and neither is a suspension.
    pub(crate) async fn until_decided(
        &self,
        globals: &Globals,
        name: &str,
        number: u32,
        count: usize,
    ) -> CommandResult {
        let check = |details: &DeploymentDetails| {
            if details
                .generations
                .iter()
                .any(|generation| generation.number == number && generation.verdict == "healthy")
            {
                return Some(Ok(format!("generation {number} is healthy")));
            }
            match health(details, number)? {
                Err(suspended) if suspended.code == CONFLICT => Some(Ok(suspended.to_string())),
                result => Some(result),
            }
        };
        self.poll(globals, name, count, check).await
    }

    pub(crate) async fn until_suspended(&self, globals: &Globals, name: &str) -> CommandResult {
        let check = |details: &DeploymentDetails| match details.row.status {
            Status::Suspending => None,
            Status::Suspended => Some(Ok(format!("it resumes from {}", details.starts_from))),
            _ => Some(Err(failed(withdrawn(details)))),
        };
        self.until(globals, name, check).await
    }

    pub(crate) async fn until(
        &self,
        globals: &Globals,
        name: &str,
        check: impl Fn(&DeploymentDetails) -> Outcome,
    ) -> CommandResult {
        self.poll(globals, name, 1, check).await
    }

    async fn poll(
        &self,
        globals: &Globals,
        name: &str,
        waits: usize,
        check: impl Fn(&DeploymentDetails) -> Outcome,
    ) -> CommandResult {
        if !self.is_on {
            return Ok(OK);
        }
        let (started, mut responded, mut shown) = (Instant::now(), Instant::now(), String::new());
        let (mut known_event, mut backoff) = (None, POLLS.start());
        let prefix = if waits > 1 { format!("{name}: ") } else { String::new() };
        while self.timeout.is_none_or(|timeout| started.elapsed() < timeout) {
            let permit = REQUESTS.acquire().await;
            let response = globals.client().deployment(name).await;
            drop(permit);
            match response {
                Err(failure) if failure.code == UNAVAILABLE && responded.elapsed() < OUTAGE_LIMIT => {}
                Err(failure) => return Err(failure),
                Ok(details) => {
                    responded = Instant::now();
                    print_events(&details, &mut known_event, &prefix);
                    let reason =
                        details.row.waiting.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
                    let progress = format!("deployment {name} is {}", details.row.status.as_str());
                    match check(&details) {
                        Some(Ok(text)) => {
                            eprintln!("{progress}; {}", show::plain(&text));
                            return Ok(OK);
                        }
                        Some(Err(failure)) => return Err(failure),
                        None if shown == progress.clone() + &reason => {}
                        None => {
                            shown = progress + &reason;
                            eprintln!("{}", show::one_line(&shown));
                        }
                    }
                }
            }
            tokio::time::sleep(backoff.next_delay() * waits.clamp(1, MAX_SLOWDOWN) as u32).await;
        }
        Err(Failure::unavailable(format!("timed out waiting for deployment {name}, which goes on")))
    }
}

fn withdrawn(details: &DeploymentDetails) -> String {
    details.row.failure.clone().unwrap_or_else(|| "another request has changed the deployment".to_owned())
}

fn health(details: &DeploymentDetails, number: u32) -> Outcome {
    let Some(generation) = details.generations.iter().find(|it| it.number == number) else {
        return Some(Err(failed(format!(
            "generation {number} was replaced by generation {}",
            details.row.generation
        ))));
    };
    let outcome = generation.outcome.clone()?;
    match outcome.result {
        GenerationResult::Pending => None,
        GenerationResult::Succeeded => Some(Ok(outcome.message)),
        GenerationResult::Suspended => Some(Err(Failure::new(CONFLICT, outcome.message))),
        _ => Some(Err(failed(outcome.message))),
    }
}

pub(crate) fn failed(text: String) -> Failure {
    Failure::new(JOB_FAILED, text)
}

/// Prints the events after the one with the number `known`, which is `None` at the first call.
fn print_events(details: &DeploymentDetails, known: &mut Option<u64>, prefix: &str) {
    let last = details.events.last().map_or(0, |last| last.number);
    let known = known.replace(last).unwrap_or(last);
    for event in details.events.iter().filter(|event| event.number > known) {
        eprintln!(
            "{}{prefix}{}",
            if event.is_warning { "warning: " } else { "" },
            show::one_line(&event.text)
        );
    }
}

pub(crate) async fn until_deleted(globals: &Globals, name: &str) -> Result<(), Failure> {
    let check = |details: &DeploymentDetails| {
        (details.row.status != Status::Deleting)
            .then(|| Err(failed(format!("{}; to skip the savepoint, pass --force", withdrawn(details)))))
    };
    match (Wait { is_on: true, timeout: None }).until(globals, name, check).await {
        Err(failure) if failure.code != NOT_FOUND => Err(failure),
        _ => Ok(()),
    }
}
