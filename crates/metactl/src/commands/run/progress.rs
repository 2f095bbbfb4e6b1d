//! Shows a run's progress on stderr while `run wait` or `run submit --wait` blocks.

use std::{cell::RefCell, collections::HashSet, time::Duration};

use records::history::{Event, EventKind};
use tokio::{sync::watch, time::timeout};

use crate::{commands::report::Report, show::Progress};

/// Without an updating line, a reason is printed once it has lasted this long, so routine steps stay silent.
const LASTING: Duration = Duration::from_secs(2);

/// Which events of the timeline to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Events {
    /// All of them, for a run that was just submitted.
    All,
    /// Those that happen during the wait.
    New,
    /// None, and no updating line, because the job's output shares the terminal.
    None,
}

/// Prints events as they happen, and what the job waits for.
pub struct RunProgress {
    events: Events,
    progress: RefCell<Progress>,
    /// The events of the previous report, or `None` before the first.
    seen: RefCell<Option<HashSet<(String, u64)>>>,
    reason: watch::Sender<Option<String>>,
}

impl RunProgress {
    pub fn new(events: Events) -> Self {
        Self {
            events,
            progress: RefCell::new(Progress::new()),
            seen: RefCell::default(),
            reason: watch::Sender::new(None),
        }
    }

    /// Prints what has changed since the previous report.
    pub fn update(&self, report: &Report) {
        let mut progress = self.progress.borrow_mut();
        let events: Vec<_> = report.timeline.iter().flat_map(|it| &it.events).filter_map(identity).collect();
        let seen = self.seen.replace(Some(events.iter().cloned().collect()));
        let is_new = |event: &&(String, u64)| match (self.events, &seen) {
            (Events::None, _) | (Events::New, None) => false,
            (Events::All, None) => true,
            (Events::All | Events::New, Some(seen)) => !seen.contains(*event),
        };
        events.iter().filter(is_new).for_each(|(text, _)| progress.line(text));
        if progress.is_live() && self.events != Events::None {
            progress.status(report.verdict().to_string());
        } else {
            self.reason.send_if_modified(|before| {
                std::mem::replace(before, report.waiting.clone()) != report.waiting
            });
        }
    }

    /// Prints each lasting wait reason. It never returns.
    pub async fn print_wait_reasons<T>(&self) -> T {
        let mut reasons = self.reason.subscribe();
        loop {
            let reason = reasons.borrow_and_update().clone();
            if timeout(LASTING, reasons.changed()).await.is_err() {
                if let Some(reason) = reason {
                    self.progress.borrow().line(reason);
                }
                // The sender is in `self`, so it cannot be closed.
                let _ = reasons.changed().await;
            }
        }
    }
}

/// Returns the text of an event that is worth a line, and a time if other events can have the same text.
fn identity(event: &Event) -> Option<(String, u64)> {
    let is_step = [EventKind::Placed, EventKind::Started, EventKind::Created, EventKind::AttemptEnded]
        .contains(&event.kind);
    is_step.then(|| (event.text.clone(), if event.kind == EventKind::Placed { event.at } else { 0 }))
}
