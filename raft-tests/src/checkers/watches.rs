//! Checks every watch in the history against the events that a replay of the committed log produces.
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
//! | watch-complete | an event is still undelivered after the faults have ended and the cluster has recovered |

use std::time::Duration;

use kv_types::{Event, EventKind, KeyRange, Revision};

use super::replay::Replay;
use super::{Finding, Findings};
use crate::history::{History, WatchHistory, WatchMessage};

/// What the watch checker may assume about the end of the simulation.
#[derive(Debug, Clone, Copy, Default)]
pub struct WatchRules {
    /// True if the watches that are still open had time to deliver every event.
    pub expect_complete: bool,
}

/// Checks every watch.
pub fn watches(replay: &Replay, history: &History, rules: WatchRules) -> Vec<Finding> {
    let mut findings = Findings::new("watch");
    for watch in &history.watches {
        let Some(start) = watch.first_revision() else { continue };
        let mut checker = WatchChecker {
            replay,
            watch,
            findings: &mut findings,
            expected: expected_events(replay, &watch.request.range, start),
            next_index: 0,
            claimed_revision: start - 1,
            last_event: None,
        };
        checker.run(rules);
    }
    findings.into_vec()
}

fn expected_events<'a>(replay: &'a Replay, range: &KeyRange, start: Revision) -> Vec<&'a Event> {
    let events = replay.events_from(start).flat_map(|events| events.events.iter());
    events.filter(|event| range.contains(&event.kv.key)).collect()
}

struct WatchChecker<'a, 'b> {
    replay: &'a Replay,
    watch: &'a WatchHistory,
    findings: &'b mut Findings,
    expected: Vec<&'a Event>,
    /// The position in `expected` of the next expected event.
    next_index: usize,
    /// The revision up to which the watch claims to have delivered everything.
    claimed_revision: Revision,
    /// The highest delivered revision, and the index in `watch.responses` of the last response with an event.
    last_event: Option<(Revision, usize)>,
}

impl WatchChecker<'_, '_> {
    fn run(&mut self, rules: WatchRules) {
        let mut is_closed = false;
        for (response_index, response) in self.watch.responses.iter().enumerate() {
            match &response.message {
                WatchMessage::Events { revision, events } => {
                    for event in events {
                        self.check_event(event, response_index, response.received_at);
                    }
                    self.check_progress(*revision, response.received_at);
                }
                WatchMessage::Progress { revision } => self.check_progress(*revision, response.received_at),
                WatchMessage::Compacted { compact_revision } => {
                    self.check_compacted(*compact_revision, response.received_at);
                    is_closed = true;
                }
                WatchMessage::Closed(_) => is_closed = true,
            }
        }
        let is_open = !is_closed && self.watch.created.is_some();
        if rules.expect_complete
            && is_open
            && let Some(first) = self.expected.get(self.next_index)
        {
            let (missing, total) = (self.expected.len() - self.next_index, self.expected.len());
            let text = format!("{missing} of {total} events were never delivered, first {first:?}");
            self.report("watch-complete", None, text);
        }
    }

    fn report(&mut self, name: &'static str, time: Option<Duration>, text: String) {
        let WatchHistory { client, requested_at, request, .. } = self.watch;
        let text = format!("watch of {client}, requested at {requested_at:?} for {request:?}: {text}");
        self.findings.add_as(name, time, text);
    }

    fn check_event(&mut self, event: &Event, response_index: usize, time: Duration) {
        let revision = event.kv.mod_revision;
        if !self.watch.request.range.contains(&event.kv.key) {
            self.report("filterable", Some(time), format!("{event:?} is outside the range"));
            return;
        }
        if self.watch.first_revision().is_some_and(|start| revision < start) {
            self.report("resumable", Some(time), format!("{event:?} precedes the start revision"));
            return;
        }
        match self.last_event {
            Some((last, _)) if revision < last => {
                self.report("ordered", Some(time), format!("{event:?} came after revision {last}"));
            }
            Some((last, last_response)) if revision == last && last_response != response_index => {
                self.report("atomic", Some(time), format!("revision {revision} is spread over responses"));
            }
            _ => {}
        }
        self.last_event =
            Some((self.last_event.map_or(revision, |(last, _)| last.max(revision)), response_index));
        self.check_is_next_expected(event, time);
    }

    fn check_is_next_expected(&mut self, event: &Event, time: Duration) {
        let revision = event.kv.mod_revision;
        let from = self.expected.partition_point(|event| event.kv.mod_revision < revision);
        let mut same_revision =
            (from..self.expected.len()).take_while(|index| self.expected[*index].kv.mod_revision == revision);
        let Some(index) = same_revision.find(|index| self.expected[*index].kv.key == event.kv.key) else {
            self.report("reliable", Some(time), format!("{event:?} never happened"));
            return;
        };
        let expected = self.expected[index];
        if index < self.next_index {
            self.report("unique", Some(time), format!("{event:?} is a duplicate"));
        } else if index > self.next_index {
            let name = if self.next_index == 0 { "resumable" } else { "reliable" };
            self.report(name, Some(time), format!("{event:?} skipped {:?}", self.expected[self.next_index]));
        }
        self.next_index = self.next_index.max(index + 1);
        self.check_content(event, expected, time);
    }

    fn check_content(&mut self, event: &Event, expected: &Event, time: Duration) {
        let is_create =
            |event: &Event| event.kind == EventKind::Put && event.kv.create_revision == event.kv.mod_revision;
        if is_create(event) != is_create(expected) || event.kv.version != expected.kv.version {
            self.report("is-create", Some(time), format!("{event:?}, expected {expected:?}"));
        } else if event.kind != expected.kind || event.kv != expected.kv {
            self.report("reliable", Some(time), format!("{event:?}, expected {expected:?}"));
        }
        let expected_prev = expected.prev.as_ref().filter(|_| self.watch.request.prev_kv);
        // A compaction at or above the event's revision removes the previous version.
        let may_be_compacted =
            self.replay.compact_revision() >= event.kv.mod_revision && event.prev.is_none();
        if event.prev.as_ref() != expected_prev && !may_be_compacted {
            self.report("prev-kv", Some(time), format!("{event:?}, expected prev {expected_prev:?}"));
        }
    }

    fn check_progress(&mut self, revision: Revision, time: Duration) {
        if let Some(missing) =
            self.expected.get(self.next_index).filter(|event| event.kv.mod_revision <= revision)
        {
            self.report("bookmarkable", Some(time), format!("progress to {revision} skipped {missing:?}"));
        }
        if self.last_event.is_some_and(|(last, _)| revision < last) || revision > self.replay.revision() {
            let text = format!("position {revision} after events of {:?}", self.last_event);
            self.report("bookmarkable", Some(time), text);
        }
        self.claimed_revision = self.claimed_revision.max(revision);
    }

    fn check_compacted(&mut self, compact_revision: Revision, time: Duration) {
        if compact_revision > self.replay.compact_revision() {
            let text = format!("ended as compacted to {compact_revision}, which never happened");
            self.report("watch-compacted", Some(time), text);
        } else if self.claimed_revision + 1 >= compact_revision {
            // The next revision that the watch needs has survived the compaction.
            let text =
                format!("ended as compacted to {compact_revision} having reached {}", self.claimed_revision);
            self.report("watch-compacted", Some(time), text);
        }
    }
}
