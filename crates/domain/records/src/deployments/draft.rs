//! Holds a deployment's record while a step changes it.

use super::Tick;
use super::situation::Situation;
use super::timers::{Moment, Timers};
use crate::record::{Deployment, Generation, GenerationVerdict};
use crate::view::View;

/// The longest failure that the record keeps. The job's record has the whole text.
const MAX_REASON_CHARS: usize = 2000;

/// The result of a step so far. `observe` and `act` change it. They get the current job beside the record.
pub(super) struct Draft<'a> {
    pub view: &'a View,
    pub live: Option<&'a View>,
    pub name: &'a str,
    pub tick: &'a Tick,
    pub timers: Timers,
    pub record: Deployment,
    /// When the next step is due even if no record changes.
    pub due: Option<Moment>,
    /// What the step has decided to wait for.
    pub waits_for: Option<&'static str>,
}

impl Draft<'_> {
    /// Returns the input of a decision.
    pub(crate) fn situation(&self) -> Situation<'_> {
        Situation {
            view: self.view,
            live: self.live,
            name: self.name,
            tick: self.tick,
            timers: &self.timers,
            record: &self.record,
        }
    }

    pub(crate) fn is_past(&self, moment: Moment) -> bool {
        self.situation().is_past(moment)
    }

    /// Asks for another step at this time, unless it has passed.
    pub(crate) fn wake_at(&mut self, moment: Moment) {
        if !self.is_past(moment) {
            self.due = Some(self.due.map_or(moment, |due| due.min(moment)));
        }
    }

    pub(crate) fn info(&mut self, text: &str) {
        self.record.note(self.tick.now_ms, false, text);
    }

    pub(crate) fn warn(&mut self, text: &str) {
        self.record.note(self.tick.now_ms, true, text);
    }

    pub(crate) fn update_generation(&mut self, number: u32, change: impl FnOnce(&mut Generation)) {
        self.record.generations.iter_mut().find(|generation| generation.number == number).map(change);
    }

    /// Records a failure, and returns its text as it is kept.
    pub(crate) fn note_failure(&mut self, reason: &str) -> String {
        self.warn(reason);
        self.record.failure.insert(reason.chars().take(MAX_REASON_CHARS).collect()).clone()
    }

    /// Fails a generation that has not been healthy. If it is the desired one, `fallback` takes its place.
    pub(crate) fn fail(&mut self, number: u32, reason: &str, fallback: Option<u32>) {
        let reason = self.note_failure(reason);
        if !self.record.is_pending(number) {
            return;
        }
        self.update_generation(number, |generation| generation.verdict = GenerationVerdict::Failed(reason));
        if let Some(fallback) = fallback.filter(|_| self.record.desired == number) {
            self.warn(&format!("generation {number} has failed; returning to generation {fallback}"));
            self.record.desired = fallback;
            self.record.start.take_if(|(from, _)| *from > fallback);
        }
    }

    /// Keeps the settings of a generation that has become healthy, and withdraws those of one that has failed. That
    /// waits for the end of its job, because a checkpoint may still turn up that makes it healthy.
    pub(crate) fn settle_policy(&mut self) {
        let record = &mut self.record;
        let running = record.current.as_ref().map_or(0, |current| current.generation);
        let (stable, newest) = (record.stable, record.desired.max(running));
        record.replaced_policy.take_if(|(number, _)| Some(*number) <= stable);
        if let Some((number, policy)) = record.replaced_policy.take_if(|(number, _)| newest < *number) {
            let withdrawn = std::mem::replace(&mut record.policy, policy);
            record.withdrawn_policy = record.generations.last().map(|last| (last.number, withdrawn));
            self.info(&format!("restored the settings from before generation {number}"));
        }
    }
}
