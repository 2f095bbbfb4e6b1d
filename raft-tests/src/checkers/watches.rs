//! Checks every watch against the replay of the committed log.
//!
//! The properties are those of etcd's "KV API guarantees" and of the watch validation in its robustness tests.
//!
//! | finding | violation |
//! |---|---|
//! | filterable | an event's key is outside the watched range |
//! | ordered | an event has a lower revision than an earlier one |
//! | unique | an event is delivered twice |
//! | atomic | a revision is split over several responses |
//! | reliable | an event is skipped, altered, or never happened |
//! | resumable | an event precedes the start revision, or the first event is skipped |
//! | bookmarkable | a response claims progress to a revision whose events were not all delivered |
//! | prev-kv | the previous version is wrong, or was not requested |
//! | is-create | an update is reported as a creation, or the reverse |
//! | watch-compacted | a watch is cancelled as compacted although the revisions that it needs exist |
//! | watch-complete | an event is still undelivered after recovery |

use std::time::Duration;

use meta_types::{Event, EventKind, KeyRange, Revision};

use super::replay::Replay;
use super::{Finding, Findings};
use crate::history::{History, WatchHistory, WatchMessage};

/// What the watch checker may assume about the end of the run.
#[derive(Debug, Clone, Copy, Default)]
pub struct WatchRules {
    /// True if the watches that are still open had time to deliver every event.
    pub expect_complete: bool,
}

/// Checks every watch.
pub fn watches(replay: &Replay, history: &History, rules: WatchRules) -> Vec<Finding> {
    let mut findings = Findings::of("watch");
    for watch in &history.watches {
        let Some(first) = watch.first_revision() else { continue };
        let mut checker = WatchChecker {
            replay,
            watch,
            findings: &mut findings,
            due: expected(replay, &watch.request.range, first),
            next: 0,
            position: first - 1,
            last: None,
        };
        checker.run(rules);
    }
    findings.into_vec()
}

/// Returns the events that a watch must deliver, starting at revision `first`.
fn expected<'a>(replay: &'a Replay, range: &KeyRange, first: Revision) -> Vec<&'a Event> {
    let events = replay.events_from(first).flat_map(|events| events.events.iter());
    events.filter(|event| range.contains(&event.kv.key)).collect()
}

/// The state of checking one watch.
struct WatchChecker<'a, 'b> {
    replay: &'a Replay,
    watch: &'a WatchHistory,
    findings: &'b mut Findings,
    due: Vec<&'a Event>,
    /// The position in `due` of the next expected event.
    next: usize,
    /// The revision up to which the watch claims to have delivered everything.
    position: Revision,
    /// The highest delivered revision, and the index of the last response with an event.
    last: Option<(Revision, usize)>,
}

impl WatchChecker<'_, '_> {
    fn run(&mut self, rules: WatchRules) {
        let mut ended = false;
        for (number, response) in self.watch.responses.iter().enumerate() {
            match &response.word {
                WatchMessage::Events { revision, events } => {
                    for event in events {
                        self.event(event, number, response.at);
                    }
                    self.bookmark(*revision, response.at);
                }
                WatchMessage::Progress { revision } => self.bookmark(*revision, response.at),
                WatchMessage::Compacted { compact_revision } => {
                    self.compacted(*compact_revision, response.at);
                    ended = true;
                }
                WatchMessage::Ended(_) => ended = true,
            }
        }
        if rules.expect_complete && !ended && self.watch.created.is_some() && self.next < self.due.len() {
            let text = format!(
                "{} of {} events were never delivered, first {:?}",
                self.due.len() - self.next,
                self.due.len(),
                self.due[self.next]
            );
            self.report("watch-complete", None, text);
        }
    }

    fn report(&mut self, name: &'static str, at: Option<Duration>, text: String) {
        let WatchHistory { client, asked, request, .. } = self.watch;
        let text = format!("watch of {client}, requested at {asked:?} for {request:?}: {text}");
        self.findings.add_as(name, at, text);
    }

    fn event(&mut self, event: &Event, number: usize, at: Duration) {
        let revision = event.kv.mod_revision;
        if !self.watch.request.range.contains(&event.kv.key) {
            self.report("filterable", Some(at), format!("{event:?} is outside the range"));
            return;
        }
        if self.watch.first_revision().is_some_and(|first| revision < first) {
            self.report("resumable", Some(at), format!("{event:?} precedes the start revision"));
            return;
        }
        match self.last {
            Some((last, _)) if revision < last => {
                self.report("ordered", Some(at), format!("{event:?} came after revision {last}"));
            }
            Some((last, response)) if revision == last && response != number => {
                self.report("atomic", Some(at), format!("revision {revision} is spread over responses"));
            }
            _ => {}
        }
        self.last = Some((self.last.map_or(revision, |(last, _)| last.max(revision)), number));
        self.check_sequence(event, at);
    }

    /// Checks that the event is the next expected one.
    fn check_sequence(&mut self, event: &Event, at: Duration) {
        let revision = event.kv.mod_revision;
        let from = self.due.partition_point(|due| due.kv.mod_revision < revision);
        let mut same_revision =
            (from..self.due.len()).take_while(|index| self.due[*index].kv.mod_revision == revision);
        let Some(index) = same_revision.find(|index| self.due[*index].kv.key == event.kv.key) else {
            self.report("reliable", Some(at), format!("{event:?} never happened"));
            return;
        };
        let due = self.due[index];
        if index < self.next {
            self.report("unique", Some(at), format!("{event:?} is a duplicate"));
        } else if index > self.next {
            let name = if self.next == 0 { "resumable" } else { "reliable" };
            self.report(name, Some(at), format!("{event:?} skipped {:?}", self.due[self.next]));
        }
        self.next = self.next.max(index + 1);
        self.check_content(event, due, at);
    }

    fn check_content(&mut self, event: &Event, due: &Event, at: Duration) {
        let is_create =
            |event: &Event| event.kind == EventKind::Put && event.kv.create_revision == event.kv.mod_revision;
        if is_create(event) != is_create(due) || event.kv.version != due.kv.version {
            self.report("is-create", Some(at), format!("{event:?}, expected {due:?}"));
        } else if event.kind != due.kind || event.kv != due.kv {
            self.report("reliable", Some(at), format!("{event:?}, expected {due:?}"));
        }
        let wanted = due.prev.as_ref().filter(|_| self.watch.request.prev_kv);
        // A compaction at or above the event's revision removes the previous version.
        let may_be_compacted = self.replay.compacted() >= event.kv.mod_revision && event.prev.is_none();
        if event.prev.as_ref() != wanted && !may_be_compacted {
            self.report("prev-kv", Some(at), format!("{event:?}, expected prev {wanted:?}"));
        }
    }

    fn bookmark(&mut self, revision: Revision, at: Duration) {
        if let Some(missing) = self.due.get(self.next).filter(|due| due.kv.mod_revision <= revision) {
            self.report("bookmarkable", Some(at), format!("progress to {revision} skipped {missing:?}"));
        }
        if self.last.is_some_and(|(last, _)| revision < last) || revision > self.replay.revision() {
            self.report(
                "bookmarkable",
                Some(at),
                format!("position {revision} after events of {:?}", self.last),
            );
        }
        self.position = self.position.max(revision);
    }

    fn compacted(&mut self, compact_revision: Revision, at: Duration) {
        if compact_revision > self.replay.compacted() {
            let text = format!("ended as compacted to {compact_revision}, which never happened");
            self.report("watch-compacted", Some(at), text);
        } else if self.position + 1 >= compact_revision {
            let text = format!("ended as compacted to {compact_revision} having reached {}", self.position);
            self.report("watch-compacted", Some(at), text);
        }
    }
}
