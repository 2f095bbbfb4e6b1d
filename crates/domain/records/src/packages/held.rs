//! Finds the schedules and deployments that hold a package.
//!
//! They pin a package as a job does, but their pins do not end by themselves. A safe removal would wait for them forever,
//! while the package could neither be applied again nor get new copies. So no removal starts under such a pin.

use std::collections::BTreeMap;
use std::fmt;

use kv_client::{Stored, TypedKey as _};
use kv_types::KeyRange;
use kv_types::limits::MAX_TXN_OPS;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::keys::{PinKey, below};
use crate::names::{JobId, PackageId};
use crate::plan::TxnBuilder;
use crate::reader::{Reader, snapshot_and};
use crate::record::{Pin, Schedule};
use crate::rejection::Rejection;
use crate::view::View;

/// The start of every id under which a schedule or a deployment pins.
const HOLDER_ID_PREFIX: &str = "000000000000000";
/// The start of a deployment's id.
const DEPLOYMENT_ID_PREFIX: &str = "0000000000000000";
/// The most holders that one line names.
const MAX_NAMED: usize = 5;

/// The kinds of object that start jobs on a package for as long as they exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HolderKind {
    /// A deployment, through any generation that it can roll back to.
    Deployment,
    /// A schedule, even if it is paused.
    Schedule,
}

impl HolderKind {
    /// Returns the word for it in commands and responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deployment => "deployment",
            Self::Schedule => "schedule",
        }
    }
}

/// A schedule or a deployment that holds a package.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct PackageHolder {
    /// Whether it is a schedule or a deployment.
    pub kind: HolderKind,
    /// The name of the schedule or the deployment.
    pub name: String,
}

impl PackageHolder {
    /// Returns `None` for the pin of a job.
    fn of(key: &PinKey, pin: &Pin) -> Option<Self> {
        let name = pin.trigger.as_str();
        let kind = if pin.of_job || !key.job.as_str().starts_with(HOLDER_ID_PREFIX) {
            return None;
        } else if resembles_deployment(&key.job) {
            HolderKind::Deployment
        } else if key.job == Schedule::pin_holder(name) {
            HolderKind::Schedule
        } else {
            return None;
        };
        Some(Self { kind, name: name.to_owned() })
    }

    /// Names the first few holders in one line, and counts the others.
    pub fn list(holders: &[Self]) -> String {
        let named = Vec::from_iter(holders.iter().take(MAX_NAMED).map(Self::to_string)).join(", ");
        match holders.len().saturating_sub(MAX_NAMED) {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }
}

impl fmt::Display for PackageHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), self.name)
    }
}

/// True if a job with this id must mark its pins with [`Pin::of_job`]. A user may choose any id.
pub(crate) fn resembles_deployment(job: &JobId) -> bool {
    job.as_str().starts_with(DEPLOYMENT_ID_PREFIX)
}

/// The pins of one package, by who has them.
#[derive(Default)]
pub(super) struct Pins {
    pub jobs: Vec<(JobId, Pin)>,
    pub held_by: Vec<PackageHolder>,
}

impl Pins {
    pub(crate) fn of(view: &View, package: &PackageId) -> Result<Self, Rejection> {
        Self::under(view, &below(PinKey::PREFIX, package))
    }

    fn under(view: &View, prefix: &str) -> Result<Self, Rejection> {
        let mut pins = Self::default();
        for (key, pin) in view.under::<PinKey>(prefix)? {
            match PackageHolder::of(&key, &pin) {
                Some(holder) => pins.held_by.push(holder),
                None => pins.jobs.push((key.job, pin.value)),
            }
        }
        pins.held_by.sort();
        Ok(pins)
    }
}

/// Selects the pins of schedules and deployments, without the many pins of a long queue.
fn holder_pins(package: &PackageId) -> String {
    format!("{}{HOLDER_ID_PREFIX}", below(PinKey::PREFIX, package))
}

/// Returns the schedules and deployments that hold a package. Scope: its pins.
pub fn held_by(view: &View, package: &PackageId) -> Result<Vec<PackageHolder>, Rejection> {
    Ok(Pins::under(view, &holder_pins(package))?.held_by)
}

/// Returns the pin of one of the schedules and deployments that hold a package. Scope: its pins.
pub(crate) fn any_holder_pin(
    view: &View,
    package: &PackageId,
) -> Result<Option<(PinKey, Stored<Pin>)>, Rejection> {
    let pins = view.under::<PinKey>(&holder_pins(package))?;
    Ok(pins.into_iter().find(|(key, pin)| PackageHolder::of(key, pin).is_some()))
}

/// Reads [`held_by`] of each package, without the pins of jobs. Two packages may be read at different revisions.
pub async fn read_holders<R: Reader>(
    reader: &R,
    packages: &[PackageId],
) -> Result<BTreeMap<PackageId, Vec<PackageHolder>>, R::Error> {
    let mut holders = BTreeMap::new();
    for packages in packages.chunks(MAX_TXN_OPS) {
        let ranges: Vec<_> = packages.iter().map(|package| KeyRange::prefix(holder_pins(package))).collect();
        let view = View::from(snapshot_and(reader, &ranges, Vec::new()).await?.0);
        for package in packages {
            holders.insert(package.clone(), held_by(&view, package)?);
        }
    }
    Ok(holders)
}

/// Returns a transaction that requires that no schedule or deployment holds the package, or `None` if one does.
pub(super) fn unless_held(view: &View, package: &PackageId) -> Result<Option<TxnBuilder>, Rejection> {
    let txn = TxnBuilder::new().if_none_created_since(&holder_pins(package), view.revision());
    Ok(held_by(view, package)?.is_empty().then_some(txn))
}

/// Returns the error for the safe removal of a package that is held. It names only the holders in `shown`.
pub(super) fn held_error(view: &View, shown: &View, package: &PackageId) -> Result<Rejection, Rejection> {
    let (all, named) = (held_by(view, package)?, held_by(shown, package)?);
    let holders = match (named.len(), all.len()) {
        (0, _) => "a schedule or a deployment of a private team".to_owned(),
        (some, all) if some < all => format!("{}, and by a private team", PackageHolder::list(&named)),
        _ => PackageHolder::list(&named),
    };
    let rollbacks = if named.iter().any(|holder| holder.kind == HolderKind::Deployment) {
        " (a deployment also holds the packages of the generations that it can roll back to)"
    } else {
        ""
    };
    Ok(Rejection::wrong_state(format!(
        "package {package} is held by {holders}{rollbacks}: remove it once nothing holds it, or have an admin \
         pass --force (mode=force), which also ends the jobs that use it"
    )))
}
