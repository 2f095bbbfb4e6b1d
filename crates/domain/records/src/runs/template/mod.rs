//! Validates, compares and pins the run of a deployment or a schedule, from which runs are admitted later.

mod difference;
mod resolve;

use kv_types::LeaseId;

pub use self::difference::{Difference, run_fields};
pub(crate) use self::difference::{between, flatten};
use super::{Admission, ManagedRun, Submission};
use crate::keys::{PackageKey, PinKey};
use crate::names::{JobId, TriggerId};
use crate::packages::guard_ready;
use crate::plan::TxnBuilder;
use crate::record::{NodeRef, PackageRef, Pin, PinnedRuns, RunTemplate};
use crate::rejection::Rejection;
use crate::time::Now;
use crate::view::{Scope, View};

/// The name is the start of each run's trigger id.
const MAX_NAME_BYTES: usize = 40;
/// The record that holds the run is written again at each step.
const MAX_RUN_BYTES: usize = 16 << 10;
/// One transaction pins the packages of a run, and unpins those of the runs that it displaces.
const MAX_PACKAGES: usize = 24;

/// Validates the name of a deployment or a schedule, whichever `kind` says.
pub(crate) fn check_template_name(kind: &str, name: &str) -> Result<(), Rejection> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.len() <= MAX_NAME_BYTES && name.starts_with(char::is_alphanumeric) && name.bytes().all(is_allowed)
    {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "the name of a {kind} has 1 to {MAX_NAME_BYTES} ASCII letters, digits and the characters . _ -, and starts \
         with a letter or digit"
    )))
}

/// The inputs of a deployment's or a schedule's step besides the view.
#[derive(Debug, Clone)]
pub struct Tick {
    /// The dispatcher, which owns the run that the step admits.
    pub dispatcher: NodeRef,
    /// That dispatcher's lease.
    pub lease: LeaseId,
    /// The date, for records and due times.
    pub now_ms: u64,
    /// Steady time, which measures delays and timeouts. Defaults to `None`, with which the date does.
    pub steady_ms: Option<u64>,
}

impl Tick {
    /// Creates the inputs from their fields.
    pub fn new(dispatcher: NodeRef, lease: LeaseId, now: impl Into<Now>) -> Self {
        let Now { date_ms, steady_ms } = now.into();
        Self { dispatcher, lease, now_ms: date_ms, steady_ms }
    }
}

impl<'a> PinnedRuns<'a> {
    /// Adds the input of [`Self::intact`].
    pub fn add_to(&self, scope: Scope) -> Scope {
        self.runs
            .iter()
            .fold(scope, |scope, run| scope.and_key(&PinKey::new(&run.spec.program.id, &self.holder)))
    }

    /// Returns the runs whose JAR is still pinned, so that an equal JAR is not stored again.
    pub fn intact(&self, view: &View) -> Vec<&'a RunTemplate> {
        let is_intact =
            |run: &&RunTemplate| is_pinned(view, &self.holder, &run.spec.program).unwrap_or(false);
        self.runs.iter().copied().filter(is_intact).collect()
    }
}

fn is_pinned(view: &View, holder: &JobId, package: &PackageRef) -> Result<bool, Rejection> {
    Ok(view.get(&PinKey::new(&package.id, holder))?.is_some_and(|pin| pin.op == package.op))
}

impl RunTemplate {
    /// Checks the run's size against the limits of a deployment or a schedule.
    pub(crate) fn check_size(&self, kind: &str) -> Result<(), Rejection> {
        let bytes = serde_json::to_vec(&(&self.stated, &self.options)).map_or(usize::MAX, |text| text.len());
        if bytes > MAX_RUN_BYTES {
            return Err(Rejection::bad_request(format!(
                "the run has {bytes} bytes, and the limit is {MAX_RUN_BYTES}: put large values into a package"
            )));
        }
        if self.packages().len() > MAX_PACKAGES {
            return Err(Rejection::bad_request(format!(
                "a {kind}'s run can have at most {MAX_PACKAGES} packages: list a directory in place of its files"
            )));
        }
        Ok(())
    }

    /// Adds the run's packages, and the holder's pins on them.
    pub(crate) fn add_packages(&self, scope: Scope, holder: &JobId) -> Scope {
        // One transaction could not read those of a run that validation is going to reject.
        self.packages().into_iter().take(MAX_PACKAGES).fold(scope, |scope, package| {
            scope.and_key(&PackageKey::new(&package.id)).and_key(&PinKey::new(&package.id, holder))
        })
    }

    /// Adds the holder's pins on the run's packages.
    pub(crate) fn add_pins(&self, scope: Scope, holder: &JobId) -> Scope {
        self.packages()
            .into_iter()
            .fold(scope, |scope, package| scope.and_key(&PinKey::new(&package.id, holder)))
    }

    /// Returns a package that has lost its pin, because it was removed by force.
    pub(crate) fn unpinned(&self, view: &View, holder: &JobId) -> Result<Option<&PackageRef>, Rejection> {
        for package in self.packages() {
            if !is_pinned(view, holder, package)? {
                return Ok(Some(package));
            }
        }
        Ok(None)
    }

    /// Pins the packages that the holder does not pin yet. They must be READY.
    pub(crate) fn pin(
        &self,
        view: &View,
        mut txn: TxnBuilder,
        holder: &JobId,
        name: &str,
    ) -> Result<TxnBuilder, Rejection> {
        for package in self.packages() {
            let key = PinKey::new(&package.id, holder);
            // The scope cannot have the pin of a version that was resolved from the same view.
            if !view.knows(&key) || !is_pinned(view, holder, package)? {
                let pin = Pin {
                    op: package.op.clone(),
                    trigger: name.parse()?,
                    of_job: false,
                    extra: Default::default(),
                };
                txn = guard_ready(view, txn, package)?.put(&key, &pin);
            }
        }
        Ok(txn)
    }

    /// Returns the request that admits the run, while `holder` pins its packages.
    pub(crate) fn admission(&self, trigger: TriggerId, job: JobId, holder: JobId, tick: &Tick) -> Admission {
        let submission = Submission {
            options: self.options.known.clone(),
            ..Submission::new(trigger, self.stated.clone())
        };
        Admission {
            jar_name: Some(self.jar_name.clone()),
            requires: self.requires.clone(),
            now_ms: tick.now_ms,
            managed: ManagedRun { pin_holder: Some(holder), ..ManagedRun::default() },
            ..Admission::new(submission, job, self.spec.clone(), tick.dispatcher.clone(), tick.lease)
        }
    }
}
