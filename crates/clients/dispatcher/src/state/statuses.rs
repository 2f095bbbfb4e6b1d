//! Remembers the latest responses about the status of runs, because clients poll the same runs.
//!
//! This saves no read. A request reads the run's records as usual, and gets the remembered body only if each record still has
//! the revision that the body was rendered from. The job id lets it read the run and the job at once.

use std::sync::Arc;

use hashlink::LruCache;
use kv_types::Revision;
use parking_lot::Mutex;
use records::{JobId, Scope, TriggerId, View};

/// The number of runs that are remembered. A typical one takes 2 KiB, and none more than 5 KiB.
const MAX_RUNS: usize = 8192;
/// A longer body is rendered for each request.
const MAX_BODY_BYTES: usize = 4 << 10;
/// Quotes within JSON strings are escaped, so no user's text contains this.
const REVISION_FIELD: &str = r#""revision":"#;

/// The most recently requested runs.
pub(crate) struct Statuses(Mutex<LruCache<TriggerId, Arc<Remembered>>>);

impl Default for Statuses {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_RUNS)))
    }
}

impl Statuses {
    pub(crate) fn get(&self, trigger: &TriggerId) -> Option<Arc<Remembered>> {
        self.0.lock().get(trigger).cloned()
    }

    pub(crate) fn insert(&self, trigger: TriggerId, remembered: Remembered) {
        self.0.lock().insert(trigger, Arc::new(remembered));
    }
}

/// What the last request for a trigger id has found. The id may have been reused since.
pub(crate) struct Remembered {
    pub job: JobId,
    /// The records of the run and of that job.
    pub scope: Scope,
    /// Absent if the body depends on the time or on other records.
    pub rendered: Option<Rendered>,
}

/// The inputs of a body besides the records.
#[derive(PartialEq, Eq)]
pub(crate) struct Presentation {
    /// The prefix of the paths in the body.
    pub prefix: String,
    pub shows_inputs: bool,
    /// The description of a failing reconciler that the run waits for.
    pub failure: Option<String>,
}

/// What decides a request's [`Presentation`] of one run.
pub(crate) struct Subject {
    pub owner: Option<String>,
    pub awaited_reconcilers: &'static [&'static str],
}

/// A response body without the store's revision.
pub(crate) struct Rendered {
    pub subject: Subject,
    presentation: Presentation,
    /// The mod revisions of the records, in key order. A write raises one, and a deletion removes one.
    revisions: Vec<Revision>,
    before_revision: String,
    after_revision: String,
}

impl Rendered {
    /// Takes the `body` that was rendered from `view`. Returns `None` if it is too long to keep.
    pub(crate) fn new(body: &str, view: &View, subject: Subject, presentation: Presentation) -> Option<Self> {
        if body.len() > MAX_BODY_BYTES {
            return None;
        }
        let (before, after) = body.split_once(&format!("{REVISION_FIELD}{}", view.revision()))?;
        Some(Self {
            subject,
            presentation,
            revisions: revisions_of(view).collect(),
            before_revision: [before, REVISION_FIELD].concat(),
            after_revision: after.to_owned(),
        })
    }

    /// Returns the body at the revision of `view`, unless a record or the presentation differs. `view` must have the scope
    /// that the body was rendered from.
    pub(crate) fn body(&self, view: &View, presentation: &Presentation) -> Option<String> {
        let is_current = revisions_of(view).eq(self.revisions.iter().copied());
        (is_current && self.presentation == *presentation)
            .then(|| [&*self.before_revision, &view.revision().to_string(), &self.after_revision].concat())
    }
}

fn revisions_of(view: &View) -> impl Iterator<Item = Revision> {
    view.snapshot().iter().map(|kv| kv.mod_revision)
}
