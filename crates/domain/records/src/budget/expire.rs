//! Plans the early expiry of jobs and runs.
//!
//! A job expires together with its run, or after it: otherwise a new run could reuse the job id that the old run still
//! names (I7). A token's text is shortened only after its run is gone, because the two must be equal until then (I13).

use std::collections::BTreeSet;
use std::ops::AddAssign;

use kv_client::{Kv, KvError, Stored, TypedKey, to_bytes};
use kv_types::{KeyRange, Revision};

use crate::index::{Entries, RawKey, job_entries, run_entries};
use crate::keys::{JobKey, JobOutputKey, JobRepeatKey, RunKey, RunTokenKey};
use crate::names::JobId;
use crate::parsed::mod_revision;
use crate::plan::{Plan, TxnBuilder, put_kept};
use crate::record::{IndexEntry, Phase, Run, RunResult, RunToken, TokenEnd};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The most candidates in one plan. Each needs up to four ranges of the view.
pub(super) const MAX_CANDIDATES: usize = 32;
/// The bytes of a failure's text that a token keeps when the history budget shortens it.
pub const TOKEN_TEXT_BYTES: usize = 256;
/// Ends a shortened text.
const SHORTENED: &str = "\n[truncated]";

/// What an expiry removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expired {
    /// The number of deleted jobs.
    pub jobs: u64,
    /// The number of deleted runs.
    pub runs: u64,
    /// The number of tokens whose failure text was shortened.
    pub texts: u64,
    /// The bytes of keys and values that were freed.
    pub bytes: u64,
}

impl AddAssign for Expired {
    fn add_assign(&mut self, other: Self) {
        self.jobs += other.jobs;
        self.runs += other.runs;
        self.texts += other.texts;
        self.bytes += other.bytes;
    }
}

/// A record that expires if it is history and has not been written since it was listed.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub target: Target,
    pub mod_revision: Revision,
}

#[derive(Debug, Clone)]
pub(super) enum Target {
    /// The job and its run.
    Job(JobKey),
    /// The token's run and its failure text.
    Token(RunTokenKey),
}

/// The result of [`expire`].
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of candidates that were handled, at least one.
    pub visited: usize,
    pub expired: Expired,
    /// The tokens to pass to [`trim_tokens`].
    pub long_tokens: Vec<RunTokenKey>,
}

fn outputs_of(job: &JobId) -> String {
    format!("{}{job}/", JobOutputKey::PREFIX)
}

/// Returns the scope of [`expire`]. It reads the jobs to learn the keys of their runs.
pub(super) async fn scope(kv: &dyn Kv, candidates: &[Candidate]) -> Result<Scope, KvError> {
    let one = |key: String| KeyRange::one(key);
    let records = candidates.iter().map(|candidate| match &candidate.target {
        Target::Job(key) => one(key.encode()),
        Target::Token(key) => one(key.encode()),
    });
    let mut ranges: Vec<_> = records.collect();
    let view = View::load(kv, Scope::of_ranges(ranges.clone())).await?;
    for candidate in candidates {
        match &candidate.target {
            Target::Token(key) => ranges.push(one(RunKey::new(&key.trigger).encode())),
            Target::Job(key) => {
                let Ok(Some(job)) = view.readable(key) else { continue };
                ranges.push(one(RunKey::new(&job.trigger).encode()));
                ranges.extend([
                    one(JobRepeatKey::new(&key.job).encode()),
                    KeyRange::prefix(outputs_of(&key.job)),
                ]);
            }
        }
    }
    Ok(Scope::of_ranges(ranges))
}

/// Deletes the candidates in order, until `wanted` bytes are freed or the transaction is full. Scope: [`scope`].
pub(super) fn expire(
    view: &View,
    candidates: &[Candidate],
    wanted: u64,
) -> Result<Plan<Progress>, Rejection> {
    let (mut txn, mut progress) = (TxnBuilder::new(), Progress::default());
    let (mut deleted_runs, mut text_bytes) = (BTreeSet::new(), 0);
    for candidate in candidates {
        let removal = match &candidate.target {
            Target::Job(key) if mod_revision(view, key) == candidate.mod_revision => {
                remove_job(view, key, &deleted_runs)?
            }
            Target::Token(key) if mod_revision(view, key) == candidate.mod_revision => {
                remove_run_of(view, key, &deleted_runs)?
            }
            Target::Job(_) | Target::Token(_) => Removal::default(),
        };
        if progress.visited > 0 && !txn.has_room_for(&removal.txn) {
            break;
        }
        txn = txn.and(removal.txn);
        deleted_runs.extend(removal.run);
        progress.visited += 1;
        progress.expired += removal.expired;
        if let Some((token, bytes)) = removal.long_token {
            progress.long_tokens.push(token);
            text_bytes += bytes;
        }
        if progress.expired.bytes + text_bytes >= wanted {
            break;
        }
    }
    Ok(txn.returning(progress))
}

/// The part of a plan that concerns one candidate.
#[derive(Default)]
struct Removal {
    txn: TxnBuilder,
    expired: Expired,
    /// The run that it deletes.
    run: Option<RunKey>,
    /// A token, and the bytes by which its text can be shortened.
    long_token: Option<(RunTokenKey, u64)>,
}

impl Removal {
    /// Deletes a record and its entries.
    fn delete(mut self, view: &View, key: &impl TypedKey, entries: &Entries) -> Self {
        self.txn =
            entries.keys().fold(self.txn.if_unchanged_since(view, key).delete(key), TxnBuilder::delete);
        self.expired.bytes += bytes_of(view, key) + entry_bytes(entries);
        self
    }

    fn delete_run(mut self, view: &View, key: RunKey, run: &Stored<Run>) -> Self {
        self = self.delete(view, &key, &run_entries(&key.trigger, run));
        self.expired.runs += 1;
        self.run = Some(key);
        self
    }
}

fn remove_job(view: &View, key: &JobKey, deleted_runs: &BTreeSet<RunKey>) -> Result<Removal, Rejection> {
    let mut removal = Removal::default();
    let Some(job) = view.readable(key)?.filter(|job| job.state.is_terminal()) else { return Ok(removal) };
    let run_key = RunKey::new(&job.trigger);
    if view.read_error(&run_key)?.is_some() {
        return Ok(removal);
    }
    // A run that is absent or names another job cannot come to name this one, so it needs no precondition.
    if let Some(run) =
        view.get(&run_key)?.filter(|run| run.job == key.job && !deleted_runs.contains(&run_key))
    {
        // The run still has to take its result from the job (I8).
        if run.phase != Phase::Completed {
            return Ok(removal);
        }
        removal = removal.delete_run(view, run_key, &run);
    }
    removal = removal.delete(view, key, &job_entries(&key.job, &job));
    let (repeats, outputs) = (JobRepeatKey::new(&key.job), outputs_of(&key.job));
    let output_bytes =
        view.snapshot().scan(outputs.as_bytes()).map(|kv| (kv.key.len() + kv.value.len()) as u64);
    removal.expired.bytes += bytes_of(view, &repeats) + output_bytes.sum::<u64>();
    removal.expired.jobs += 1;
    removal.txn = removal.txn.delete(&repeats).delete_prefix(&outputs);
    Ok(removal)
}

fn remove_run_of(
    view: &View,
    token: &RunTokenKey,
    deleted_runs: &BTreeSet<RunKey>,
) -> Result<Removal, Rejection> {
    let bytes = view.readable(token)?.map_or(0, |token| excess_text_bytes(&token));
    let removal = Removal { long_token: (bytes > 0).then(|| (token.clone(), bytes)), ..Removal::default() };
    let key = RunKey::new(&token.trigger);
    let run = view.readable(&key)?.filter(|run| is_history(run) && !deleted_runs.contains(&key));
    Ok(match run {
        Some(run) => removal.delete_run(view, key, &run),
        None => removal,
    })
}

/// True for a completed run whose job has ended.
pub(super) fn is_history(run: &Run) -> bool {
    run.phase == Phase::Completed && !run.is_held
}

/// Returns the scope of [`trim_tokens`].
pub(super) fn token_scope(tokens: &[RunTokenKey]) -> Scope {
    tokens.iter().fold(Scope::default(), |scope, key| scope.and_key(key).and_key(&RunKey::new(&key.trigger)))
}

/// Shortens the failure texts of as many tokens without a run as fit into a transaction. Each keeps its lease.
pub(super) fn trim_tokens(view: &View, tokens: &[RunTokenKey]) -> Result<Plan<Expired>, Rejection> {
    let (mut txn, mut expired) = (TxnBuilder::new(), Expired::default());
    for key in tokens {
        let (run, Some(token)) = (RunKey::new(&key.trigger), view.readable(key)?) else { continue };
        let Some(short) = shortened(&token) else { continue };
        let trim = put_kept(TxnBuilder::new().if_unchanged(key, &token).if_absent(&run), key, &token, &short);
        if view.created_at(&run)?.is_none() && (txn.is_empty() || txn.has_room_for(&trim)) {
            txn = txn.and(trim);
            expired += Expired { texts: 1, bytes: excess_text_bytes(&token), ..Expired::default() };
        }
    }
    Ok(txn.returning(expired))
}

/// Returns the token with at most [`TOKEN_TEXT_BYTES`] of its failure text, or `None` if it has no more than that.
fn shortened(token: &RunToken) -> Option<RunToken> {
    let mut token = token.clone();
    let TokenEnd::Completed(RunResult::FailureCause(cause)) = &mut token.end else { return None };
    let text = &mut cause.stack_trace;
    if text.len() <= TOKEN_TEXT_BYTES {
        return None;
    }
    text.truncate((0..=TOKEN_TEXT_BYTES - SHORTENED.len()).rfind(|end| text.is_char_boundary(*end))?);
    text.push_str(SHORTENED);
    Some(token)
}

/// Returns the bytes that shortening the token's text frees.
pub(super) fn excess_text_bytes(token: &RunToken) -> u64 {
    shortened(token).map_or(0, |short| to_bytes(token).len().saturating_sub(to_bytes(&short).len()) as u64)
}

pub(super) fn entry_bytes(entries: &Entries) -> u64 {
    let value = to_bytes(&IndexEntry::default()).len();
    entries.keys().map(|RawKey(key)| (key.len() + value) as u64).sum()
}

fn bytes_of(view: &View, key: &impl TypedKey) -> u64 {
    view.snapshot().get(key.encode().as_bytes()).map_or(0, |kv| (kv.key.len() + kv.value.len()) as u64)
}
