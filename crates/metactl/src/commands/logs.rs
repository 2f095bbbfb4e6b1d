//! Prints job output for `metactl job logs` and `metactl run logs`. The output is read in chunks through a dispatcher.
//! With `-f`, it is followed across attempts until the job ends.

use std::{io::Write as _, ops::ControlFlow, pin::pin, time::Duration};

use clap::Args;
use records::{
    JobId, Scope,
    keys::JobKey,
    record::{Attempt, Job},
};
use reqwest::{Method, Response};

use super::job::find;
use crate::{
    changes::{Changes, load_with_retry},
    cli::Globals,
    exit::{CommandResult, Failure, NOT_FOUND, OK, PIPE_CLOSED, UNAVAILABLE},
    rest::Dispatchers,
    view,
};

/// Interval between polls for new output. There is no notification when a job writes.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Maximum size of one request's output. Each request has the whole `--command-timeout`.
const CHUNK_BYTES: u64 = 4 << 20;
/// Response header with the current length of the stream.
const LOG_SIZE: &str = "x-log-size";
/// Response header with the chunk's offset. It exceeds the requested offset if the node has dropped that output.
const LOG_OFFSET: &str = "x-log-offset";

/// The flags that `job logs` and `run logs` share.
#[derive(Debug, Args)]
pub struct LogOptions {
    /// Attempt number [default: the latest attempt]
    #[arg(long)]
    attempt: Option<u32>,
    /// Print standard error instead of standard output.
    #[arg(long)]
    stderr: bool,
    /// Stream new output, across attempts, until the job ends.
    #[arg(short, long)]
    follow: bool,
}

/// Prints the output of one attempt or, with `--follow`, of all attempts from that one on.
pub async fn print(globals: &Globals, id: &JobId, options: &LogOptions) -> CommandResult {
    if options.follow {
        return follow(globals, id, options).await;
    }
    // The attempt number is resolved once, so that all chunks come from one attempt even if the job restarts.
    let number = match options.attempt {
        Some(number) => Some(number),
        None => find(&view::load(globals, scope(id)).await?, id)?.attempts.last().map(|last| last.number),
    };
    let attempt = number.map_or_else(|| "latest".to_owned(), |number| number.to_string());
    Stream::new(globals, id, options, &attempt).print_available().await?;
    Ok(OK)
}

fn scope(id: &JobId) -> Scope {
    Scope::default().and_key(&JobKey::new(id))
}

async fn follow(globals: &Globals, id: &JobId, options: &LogOptions) -> CommandResult {
    let (scope, changes) = (scope(id), Changes::new(globals)?);
    let mut view = view::load(globals, scope.clone()).await?;
    let mut follower = Follower { globals, id, options, at: None };
    loop {
        let job = find(&view, id)?;
        let mut changed = pin!(changes.after(&scope, view.revision()));
        loop {
            if follower.print_available(&job).await?.is_break() {
                return Ok(OK);
            }
            tokio::select! {
                () = &mut changed => break,
                () = tokio::time::sleep(POLL_INTERVAL), if follower.at.is_some() => {}
            }
        }
        view = load_with_retry(globals, &scope).await?;
    }
}

/// The state of `--follow`: the current attempt's number and the position in its stream.
struct Follower<'a> {
    globals: &'a Globals,
    id: &'a JobId,
    options: &'a LogOptions,
    at: Option<(u32, Stream<'a>)>,
}

impl Follower<'_> {
    /// Prints the available output. Breaks when no more will come.
    async fn print_available(&mut self, job: &Job) -> Result<ControlFlow<()>, Failure> {
        loop {
            let Some((number, stream)) = &mut self.at else {
                match self.first(job)? {
                    Some(attempt) => self.open(attempt),
                    None if job.state.is_terminal() => return Ok(ControlFlow::Break(())),
                    None => return Ok(ControlFlow::Continue(())),
                }
                continue;
            };
            let (number, read) = (*number, stream.print_available().await);
            let newer = job.attempts.iter().find(|attempt| attempt.number > number);
            if newer.is_none() && !job.state.is_terminal() {
                // The attempt may have no output yet, or its node may be failing. The job's record will show which.
                return match read {
                    Err(failure) if !matches!(failure.code, NOT_FOUND | UNAVAILABLE) => Err(failure),
                    _ => Ok(ControlFlow::Continue(())),
                };
            }
            let Some(newer) = newer.filter(|_| self.options.attempt.is_none()) else {
                return read.map(ControlFlow::Break);
            };
            if let Err(failure) = read {
                if failure.code == PIPE_CLOSED {
                    return Err(failure);
                }
                eprintln!("metactl: failed to read the rest of attempt {number}: {failure}");
            }
            eprintln!("metactl: attempt {} is on node {}", newer.number, newer.owner.node);
            self.open(newer);
        }
    }

    /// Returns the attempt to start with, or `None` if it has not started yet.
    fn first<'j>(&self, job: &'j Job) -> Result<Option<&'j Attempt>, Failure> {
        let Some(wanted) = self.options.attempt else { return Ok(job.attempts.last()) };
        let found = job.attempts.iter().find(|attempt| attempt.number == wanted);
        if found.is_none() && (job.state.is_terminal() || wanted <= job.attempt) {
            return Err(Failure::not_found(format!(
                "job {} has no attempt {wanted}, or no longer retains it",
                self.id
            )));
        }
        Ok(found)
    }

    fn open(&mut self, attempt: &Attempt) {
        let stream = Stream::new(self.globals, self.id, self.options, &attempt.number.to_string());
        self.at = Some((attempt.number, stream));
    }
}

/// One stream of one attempt, read up to `at`.
struct Stream<'a> {
    globals: &'a Globals,
    path: String,
    at: u64,
}

impl<'a> Stream<'a> {
    fn new(globals: &'a Globals, id: &JobId, options: &LogOptions, attempt: &str) -> Self {
        let stream = if options.stderr { "stderr" } else { "stdout" };
        Self { globals, path: format!("/jobs/{id}/attempts/{attempt}/{stream}"), at: 0 }
    }

    /// Prints the output from `at` to the stream's length at the first request. Later output may wait for the next call.
    async fn print_available(&mut self) -> Result<(), Failure> {
        let dispatchers = Dispatchers::find(self.globals).await?;
        let mut end = None;
        loop {
            let path = format!("{}?offset={}&limit={CHUNK_BYTES}", self.path, self.at);
            let response = dispatchers.simple(Method::GET, &path, self.globals.command_timeout).await?;
            let begins = number(&response, LOG_OFFSET).unwrap_or(self.at);
            let end = *end.get_or_insert(number(&response, LOG_SIZE).unwrap_or(0));
            if begins > self.at {
                let dropped = begins - self.at;
                eprintln!(
                    "metactl: {dropped} bytes of output were dropped here (limit: the node's job.output.max-bytes)"
                );
            }
            let length = copy_to_stdout(response).await?;
            self.at = begins + length;
            if length == 0 || self.at >= end {
                return Ok(());
            }
        }
    }
}

/// Streams a response body to stdout and returns its length.
async fn copy_to_stdout(mut response: Response) -> Result<u64, Failure> {
    let mut out = std::io::stdout();
    let broken =
        |error: reqwest::Error| Failure::unavailable(format!("failed to read the job's output: {error}"));
    let mut length = 0;
    while let Some(chunk) = response.chunk().await.map_err(broken)? {
        out.write_all(&chunk)?;
        length += chunk.len() as u64;
    }
    out.flush()?;
    Ok(length)
}

fn number(response: &Response, header: &str) -> Option<u64> {
    response.headers().get(header)?.to_str().ok()?.parse().ok()
}
