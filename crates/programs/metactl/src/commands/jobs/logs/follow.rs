//! Follows a job's output from attempt to attempt.

use std::ops::ControlFlow;

use ctl_client::{
    cli::Globals,
    client::{
        find_job,
        output::{Source, Stream},
    },
    exit::{Failure, PIPE_CLOSED},
    show,
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use records::{
    JobId, Scope,
    keys::JobKey,
    record::{Attempt, Job},
};

/// What to follow.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Follow {
    /// One stream, to stdout: of the given attempt, or else from the attempt on that was the latest at `since_ms`, or
    /// is the latest now.
    One { source: Source, attempt: Option<u32>, since_ms: Option<u64> },
    /// Both streams, from the oldest retained attempt on. It stops when `run wait` would.
    Both,
}

impl Follow {
    /// True if no more output of this job is to be followed.
    fn has_ended(self, job: &Job) -> bool {
        job.state.is_terminal() || (matches!(self, Self::Both) && job.main_failure().is_some())
    }
}

/// Prints output as it appears, until no more will come.
pub(crate) async fn follow(globals: &Globals, id: &JobId, what: Follow) -> Result<(), Failure> {
    let (scope, changes) = (Scope::default().and_key(&JobKey::new(id)), globals.client().changes()?);
    let mut view = globals.client().load(scope.clone()).await?;
    let mut follower = Follower { globals, id, what, attempt: None, streams: Vec::new() };
    loop {
        let job = find_job(&view, id)?;
        if follower.advance(&job, what.has_ended(&job)).await?.is_break() {
            return Ok(());
        }
        // Other changes leave the streams' requests in flight, and with them their connections.
        let stage =
            |job: &Job| (job.attempt, job.attempts.last().map(|last| last.number), what.has_ended(job));
        let next_stage = async {
            while stage(&find_job(&view, id)?) == stage(&job) {
                changes.after(&scope, view.revision()).await;
                view = globals.client().load_with_retry(&scope).await?;
            }
            Ok::<(), Failure>(())
        };
        tokio::select! {
            reached = next_stage => reached?,
            failure = follower.stream() => return Err(failure),
        }
    }
}

/// Prints the output that exists now.
pub(crate) async fn print_once(globals: &Globals, id: &JobId, what: Follow) -> Result<(), Failure> {
    let view = globals.client().load(Scope::default().and_key(&JobKey::new(id))).await?;
    let mut follower = Follower { globals, id, what, attempt: None, streams: Vec::new() };
    let _ = follower.advance(&find_job(&view, id)?, true).await?;
    follower.attempt.map(drop).ok_or_else(|| Failure::not_found(format!("job {id} has no such attempt yet")))
}

/// The current attempt's number and the positions in its streams.
struct Follower<'a> {
    globals: &'a Globals,
    id: &'a JobId,
    what: Follow,
    attempt: Option<u32>,
    streams: Vec<Stream>,
}

impl Follower<'_> {
    /// Prints the rest of each attempt that is over, and opens the one after it. Breaks when no more output will come.
    async fn advance(&mut self, job: &Job, has_ended: bool) -> Result<ControlFlow<()>, Failure> {
        loop {
            let Some(number) = self.attempt else {
                match self.first(job)? {
                    Some(attempt) => self.open(attempt),
                    None if has_ended => return Ok(ControlFlow::Break(())),
                    None => return Ok(ControlFlow::Continue(())),
                }
                continue;
            };
            let newer = job.attempts.iter().find(|attempt| attempt.number > number);
            if newer.is_none() && !has_ended {
                return Ok(ControlFlow::Continue(()));
            }
            let read = self.read().await;
            let Some(newer) = newer.filter(|_| !matches!(self.what, Follow::One { attempt: Some(_), .. }))
            else {
                read?;
                if let [only] = self.streams.as_slice() {
                    only.point_to_stderr(self.globals.client()).await;
                }
                return Ok(ControlFlow::Break(()));
            };
            self.streams.iter_mut().try_for_each(Stream::end_line)?;
            if let Err(failure) = read {
                if failure.code == PIPE_CLOSED {
                    return Err(failure);
                }
                eprintln!(
                    "metactl: failed to read the rest of attempt {number}: {}",
                    show::plain(&failure.to_string())
                );
            }
            eprintln!("metactl: attempt {} is on node {}", newer.number, show::plain(&newer.owner.node));
            self.open(newer);
        }
    }

    /// Prints the current attempt's output as it appears, until that fails. Without an attempt, it never returns.
    async fn stream(&mut self) -> Failure {
        let client = self.globals.client();
        let mut streams =
            FuturesUnordered::from_iter(self.streams.iter_mut().map(|stream| stream.follow(client)));
        match streams.next().await {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    async fn read(&mut self) -> Result<(), Failure> {
        // The stream that was interrupted completes its line first.
        self.streams.sort_by_key(|stream| !stream.is_inside_line());
        for stream in &mut self.streams {
            stream.print_available(self.globals.client()).await?;
        }
        Ok(())
    }

    /// Returns the attempt to start with, or `None` if it has not started yet.
    fn first<'j>(&self, job: &'j Job) -> Result<Option<&'j Attempt>, Failure> {
        let wanted = match self.what {
            Follow::Both => return Ok(job.attempts.first()),
            Follow::One { attempt: None, since_ms, .. } => {
                let has_started = |attempt: &&Attempt| since_ms.is_none_or(|ms| attempt.started_at_ms < ms);
                return Ok(job.attempts.iter().rfind(has_started).or(job.attempts.first()));
            }
            Follow::One { attempt: Some(wanted), .. } => wanted,
        };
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
        let stream = |source, target| Stream::new(self.id, &attempt.number.to_string(), source, target);
        self.streams = match self.what {
            Follow::One { source, since_ms, .. } => vec![stream(source, Source::Stdout).since(since_ms)],
            Follow::Both => [Source::Stdout, Source::Stderr].map(|source| stream(source, source)).into(),
        };
        self.attempt = Some(attempt.number);
    }
}
