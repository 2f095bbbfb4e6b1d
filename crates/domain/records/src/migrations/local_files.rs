//! Gives a job's local file of 0.4.0 and earlier, which needed a copy on every node, the policy of a JAR.

use super::{Step, StepPlan};
use crate::keys::PackageKey;
use crate::packages::{KEPT_COPIES, is_content_named};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Package, PackageOrigin, PackageState, Policy};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

pub(super) fn step(cache: &View, key: &PackageKey) -> Result<Option<Step>, Rejection> {
    if !is_content_named(&key.package) || !cache.readable(key)?.is_some_and(|package| is_old(&package)) {
        return Ok(None);
    }
    let own_key = key.clone();
    Ok(Some(Step::new(key, Scope::operation(&key.package), move |view| migrate(view, &own_key))))
}

fn is_old(package: &Package) -> bool {
    package.state == PackageState::Ready
        && package.origin == PackageOrigin::Private
        && package.policy == Policy::All
}

fn migrate(view: &View, key: &PackageKey) -> StepPlan {
    let Some(stored) = view.readable(key)?.filter(|package| is_old(package)) else {
        return Ok(Plan::already(None));
    };
    let copies = stored.targets.len().clamp(1, KEPT_COPIES) as u32;
    let package = Package { policy: Policy::Copies(copies), ..stored.value.clone() };
    Ok(TxnBuilder::new().if_unchanged(key, &stored).put_package(view, key, &package).returning(None))
}
