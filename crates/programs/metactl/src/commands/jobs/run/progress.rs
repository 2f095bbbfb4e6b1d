//! Shows a run's progress on stderr while `run wait` or `run submit --wait` blocks.

use std::{cell::RefCell, collections::HashSet, time::Duration};

use ctl_client::{
    client::Report,
    show::{self, Progress},
};
use records::history::{Event, EventKind};
use tokio::{sync::watch, time::timeout};

use crate::commands::jobs::report::Headline;

/// Without an updating line, a reason is printed once it has lasted this long, so routine steps stay silent.
const LASTING: Duration = Duration::from_secs(2);

/// The events that are printed besides waits.
const STEPS: [EventKind; 4] =
    [EventKind::Placed, EventKind::Started, EventKind::Created, EventKind::AttemptEnded];

/// Which events of the timeline to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Events {
    /// All of them, for a run that was just submitted.
    All,
    /// Those that happen during the wait.
    New,
    /// Only waits and warnings, and no updating line, because the job's output shares the terminal.
    Waits,
}

/// Prints events as they happen, and what the job waits for.
pub(crate) struct RunProgress {
    events: Events,
    progress: RefCell<Progress>,
    /// The texts of the previous report's events, or `None` before the first. A step that is retried is printed once.
    seen: RefCell<Option<HashSet<String>>>,
    /// The wait reason that was printed last.
    printed_reason: RefCell<String>,
    reason: watch::Sender<Option<String>>,
}

impl RunProgress {
    pub(crate) fn new(events: Events) -> Self {
        Self {
            events,
            progress: RefCell::new(Progress::new()),
            seen: RefCell::default(),
            printed_reason: RefCell::default(),
            reason: watch::Sender::new(None),
        }
    }

    /// Prints what has changed since the previous report.
    pub(crate) fn update(&self, report: &Report) {
        let events = report.timeline.as_ref().map_or(&[][..], |timeline| &timeline.events);
        let mut seen = self.seen.take().unwrap_or_else(|| match self.events {
            Events::All => HashSet::new(),
            Events::New | Events::Waits => {
                texts(events.iter().filter(|event| event.kind != EventKind::Warning))
            }
        });
        for event in events.iter().filter(|event| seen.insert(event.text.clone())) {
            if event.kind == EventKind::Waiting {
                self.print_reason(&event.text);
            } else if event.kind == EventKind::Warning
                || (STEPS.contains(&event.kind) && self.events != Events::Waits)
            {
                self.progress.borrow().line(&event.text);
            }
        }
        self.seen.replace(Some(texts(events)));
        let mut progress = self.progress.borrow_mut();
        if progress.is_live() && self.events != Events::Waits {
            progress.status(Headline::of(report).to_string());
        } else {
            self.reason.send_if_modified(|before| {
                std::mem::replace(before, report.waiting.clone()) != report.waiting
            });
        }
    }

    /// Prints each lasting wait reason, because not all of them are events. It never returns.
    pub(crate) async fn print_wait_reasons<T>(&self) -> T {
        let mut reasons = self.reason.subscribe();
        loop {
            let reason = reasons.borrow_and_update().clone();
            if timeout(LASTING, reasons.changed()).await.is_err() {
                if let Some(reason) = reason {
                    self.print_reason(&reason);
                }
                // The sender is in `self`, so it cannot be closed.
                let _ = reasons.changed().await;
            }
        }
    }

    fn print_reason(&self, reason: &str) {
        if self.printed_reason.replace(reason.to_owned()) != reason {
            self.progress.borrow().line(show::one_line(reason));
        }
    }
}

fn texts<'a>(events: impl IntoIterator<Item = &'a Event>) -> HashSet<String> {
    events.into_iter().map(|event| event.text.clone()).collect()
}
