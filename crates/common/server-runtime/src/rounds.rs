//! Records the status of a process's reconcilers: the last round's time and duration, actions by kind, and last error.
//!
//! The status is kept in memory only. It is never written to the store, and a restart resets it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_clock::now_ms;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

/// Maximum length of a recorded error, in bytes. The text is only displayed.
const ERROR_BYTES: usize = 1024;

/// Maximum number of skipped records that are listed. More than that usually have a common cause.
const MAX_SKIPPED: usize = 100;

/// A reconciler has recovered once its rounds have succeeded for this long. Some retry a record only in one round of
/// several.
const RECOVERED_AFTER: Duration = Duration::from_secs(3);

/// The result of one round: its actions, counted by kind, and the records that it skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoundReport {
    counts: BTreeMap<&'static str, u64>,
    skipped: BTreeMap<String, String>,
    is_partial: bool,
    /// The skipped records that make the round count as failed.
    failed: BTreeSet<String>,
}

impl RoundReport {
    /// Counts `count` actions of a kind. A count of zero creates no entry.
    pub fn add(&mut self, kind: &'static str, count: u64) {
        if count > 0 {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    /// Notes that the round skipped `record` because of an error, and continued with the other records.
    pub fn leave_aside(&mut self, record: impl Into<String>, why: impl ToString) {
        self.skipped.insert(record.into(), why.to_string());
    }

    /// Like [`Self::leave_aside`], and makes the round count as failed.
    pub fn note_failure(&mut self, record: impl Into<String>, why: impl ToString) {
        let record = record.into();
        self.failed.insert(record.clone());
        self.leave_aside(record, why);
    }

    /// True after [`Self::note_failure`].
    pub fn has_failure(&self) -> bool {
        !self.failed.is_empty()
    }

    fn first_failure(&self) -> Option<String> {
        let record = self.failed.first()?;
        Some(format!("{record}: {}", self.skipped.get(record)?))
    }

    /// Marks the round as partial: it did not visit every record, so those that earlier rounds skipped stay listed.
    pub fn in_part(&mut self) {
        self.is_partial = true;
    }

    /// Returns the number of actions of all kinds.
    pub fn total(&self) -> u64 {
        self.counts.values().sum()
    }
}

/// The status of one reconciler, as the node API reports it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct LastResult {
    /// The reconciler's name.
    pub name: String,
    /// Rounds since the process started.
    pub rounds: u64,
    /// End of the last round, in milliseconds since the Unix epoch; `None` before the first round.
    pub last_run: Option<u64>,
    /// Duration of the last round, in milliseconds.
    pub took_ms: f64,
    /// The last round that took any action.
    pub last_did: Option<WorkDone>,
    /// Actions since the process started, by kind.
    pub did: BTreeMap<String, u64>,
    /// The last error, even if a later round succeeded.
    pub last_error: Option<LastError>,
    /// Records that the reconciler skips, each with its error. A round lists at most 100.
    #[serde(default)]
    pub left_aside: BTreeMap<String, String>,
}

/// The actions of one round.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RoundDone)]
pub struct WorkDone {
    /// End of the round, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The number of actions of each kind.
    pub counts: BTreeMap<String, u64>,
}

/// An error of a reconciler.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RoundError)]
pub struct LastError {
    /// Time of the error, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The error message, truncated to 1 KiB.
    pub text: String,
}

/// The status of all reconcilers of a process. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Rounds(Arc<Mutex<Vec<Status>>>);

/// What is known of one reconciler.
#[derive(Debug, Default)]
struct Status {
    result: LastResult,
    /// The number of rounds that have failed since it last recovered.
    failures: u64,
    /// When it recovers, if its last round has succeeded and no other fails until then.
    recovers_at: Option<Instant>,
}

impl Status {
    fn failures(&self) -> u64 {
        if self.recovers_at.is_some_and(|at| at <= Instant::now()) { 0 } else { self.failures }
    }

    fn note_round(&mut self, has_failed: bool) {
        if has_failed {
            self.failures = self.failures() + 1;
            self.recovers_at = None;
        } else {
            self.recovers_at.get_or_insert_with(|| Instant::now() + RECOVERED_AFTER);
        }
    }
}

/// The handle with which one reconciler records its rounds.
#[derive(Debug, Clone)]
pub struct RoundRecorder {
    name: &'static str,
    all: Rounds,
}

impl Rounds {
    /// Registers a reconciler, unless it is already listed, and returns its handle.
    pub fn of(&self, name: &'static str) -> RoundRecorder {
        let mut all = self.0.lock();
        if !all.iter().any(|known| known.result.name == name) {
            let result = LastResult { name: name.to_owned(), ..LastResult::default() };
            all.push(Status { result, ..Status::default() });
        }
        RoundRecorder { name, all: self.clone() }
    }

    /// Returns the status of every reconciler, in order of registration.
    pub fn all(&self) -> Vec<LastResult> {
        self.0.lock().iter().map(|status| status.result.clone()).collect()
    }

    /// Returns for each reconciler how many rounds have failed since it last recovered.
    pub fn failures(&self) -> BTreeMap<String, u64> {
        self.0.lock().iter().map(|status| (status.result.name.clone(), status.failures())).collect()
    }
}

impl RoundRecorder {
    /// Records the end of a round. With an `error` the round ended early; its actions until then still count.
    pub fn ended(&self, took: Duration, did: &RoundReport, error: Option<&str>) {
        let at = now_ms();
        let mut newly_skipped = Vec::new();
        self.change(|status| {
            status.note_round(error.is_some() || did.has_failure());
            let result = &mut status.result;
            result.rounds += 1;
            result.last_run = Some(at);
            result.took_ms = (took.as_secs_f64() * 1e6).round() / 1e3;
            result.note(at, did);
            result.note_error(at, error.or(did.first_failure().as_deref()));
            newly_skipped = result.note_skipped(did, error.is_some());
        });
        for (record, error) in newly_skipped {
            let verb = if did.failed.contains(&record) { "failed on" } else { "skipped" };
            tracing::warn!(
                reconciler = self.name,
                record,
                error,
                "reconciler {verb} a record; continuing with the others"
            );
        }
    }

    /// Records that another process now does the reconciler's work, so that earlier failures no longer count.
    pub fn stand_by(&self) {
        self.change(|status| status.failures = 0);
    }

    /// Records the result of background work that an earlier round started.
    pub fn finished(&self, did: &RoundReport, error: Option<&str>) {
        let at = now_ms();
        self.change(|Status { result, .. }| {
            result.note(at, did);
            result.note_error(at, error);
        });
    }

    fn change(&self, change: impl FnOnce(&mut Status)) {
        let mut all = self.all.0.lock();
        if let Some(status) = all.iter_mut().find(|status| status.result.name == self.name) {
            change(status);
        }
    }
}

impl LastResult {
    fn note(&mut self, at: u64, did: &RoundReport) {
        if did.total() == 0 {
            return;
        }
        let counts: BTreeMap<String, u64> =
            did.counts.iter().map(|(kind, n)| ((*kind).to_owned(), *n)).collect();
        for (kind, count) in &counts {
            *self.did.entry(kind.clone()).or_default() += count;
        }
        self.last_did = Some(WorkDone { at, counts });
    }

    fn note_error(&mut self, at: u64, error: Option<&str>) {
        if let Some(text) = error {
            let fits = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= ERROR_BYTES);
            self.last_error = Some(LastError { at, text: fits.map(|(_, c)| c).collect() });
        }
    }

    /// Updates the list of skipped records, and returns the entries that are new or have a different error.
    fn note_skipped(&mut self, did: &RoundReport, ended_early: bool) -> Vec<(String, String)> {
        let before = std::mem::take(&mut self.left_aside);
        let named = did.skipped.iter().take(MAX_SKIPPED).map(|(record, why)| (record.clone(), why.clone()));
        self.left_aside = named.collect();
        let is_new = |(record, why): &(&String, &String)| before.get(*record) != Some(*why);
        let newly_skipped = self.left_aside.iter().filter(is_new);
        let newly_skipped = newly_skipped.map(|(record, why)| (record.clone(), why.clone())).collect();
        if ended_early || did.is_partial {
            for (record, why) in before {
                self.left_aside.entry(record).or_insert(why);
            }
        }
        newly_skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_without_work_does_not_hide_the_last_work_nor_the_last_error() {
        let rounds = Rounds::default();
        let packages = rounds.of("packages");
        assert_eq!(rounds.all()[0].last_run, None, "known before its first round");
        let mut did = RoundReport::default();
        did.add("rows-dropped", 2);
        did.add("removals-finished", 0);
        packages.ended(Duration::from_micros(1500), &did, Some("the store is away"));
        rounds.of("packages").ended(Duration::ZERO, &RoundReport::default(), None);
        packages.finished(&did, None);
        let [result] = rounds.all().try_into().unwrap();
        assert_eq!((result.rounds, result.took_ms), (2, 0.0));
        assert_eq!(result.did, BTreeMap::from([("rows-dropped".to_owned(), 4)]));
        assert_eq!(result.last_did.unwrap().counts["rows-dropped"], 2);
        assert_eq!(result.last_error.unwrap().text, "the store is away");
    }

    #[test]
    fn a_record_is_left_aside_until_a_whole_round_does_not_say_so_and_is_news_once() {
        let mut runs = LastResult::default();
        let aside = |records: &[&str]| {
            let mut did = RoundReport::default();
            records.iter().for_each(|record| did.leave_aside(*record, "of a newer version"));
            did
        };
        let names = |newly_skipped: Vec<(String, String)>| {
            newly_skipped.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        assert_eq!(names(runs.note_skipped(&aside(&["b"]), false)), ["b"]);
        assert!(runs.note_skipped(&aside(&["b"]), false).is_empty());
        let mut part = aside(&["a"]);
        part.in_part();
        assert_eq!(names(runs.note_skipped(&part, false)), ["a"]);
        assert!(runs.note_skipped(&aside(&[]), true).is_empty());
        assert_eq!(runs.left_aside.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert!(runs.note_skipped(&aside(&["b"]), false).is_empty());
        assert_eq!(runs.left_aside.keys().collect::<Vec<_>>(), ["b"]);
        runs.note_skipped(&aside(&[]), false);
        assert_eq!(names(runs.note_skipped(&aside(&["b"]), false)), ["b"]);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_counted_until_rounds_have_succeeded_for_a_while() {
        let rounds = Rounds::default();
        let (mut failed, mut skipped) = (RoundReport::default(), RoundReport::default());
        failed.note_failure("/job/a", "denied");
        skipped.leave_aside("/job/a", "unreadable");
        for (did, error, expected) in
            [(&skipped, Some("no leader"), 1), (&skipped, None, 1), (&failed, None, 2)]
        {
            rounds.of("a").ended(Duration::ZERO, did, error);
            assert_eq!(rounds.failures()["a"], expected);
        }
        rounds.of("a").ended(Duration::ZERO, &skipped, None);
        tokio::time::advance(RECOVERED_AFTER).await;
        assert_eq!(rounds.failures()["a"], 0);
        assert_eq!(rounds.all()[0].last_error.as_ref().unwrap().text, "/job/a: denied");
    }

    #[test]
    fn a_long_error_is_cut_at_a_character() {
        let rounds = Rounds::default();
        rounds.of("a").ended(Duration::ZERO, &RoundReport::default(), Some(&"\u{e4}".repeat(ERROR_BYTES)));
        assert_eq!(rounds.all()[0].last_error.as_ref().unwrap().text.len(), ERROR_BYTES);
    }
}
