//! Gives a job's local file of 0.4.0 and earlier, which needed a copy on every node, the policy of a JAR.

use super::{Step, StepPlan};
use crate::keys::UnitKey;
use crate::packages::{KEPT_COPIES, is_content_named};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Policy, Unit, UnitOrigin, UnitState};
use crate::refusal::Rejection;
use crate::view::{Scope, View};

pub(super) fn step(cache: &View, key: &UnitKey) -> Result<Option<Step>, Rejection> {
    if !is_content_named(&key.unit) || !cache.readable(key)?.is_some_and(|package| is_old(&package)) {
        return Ok(None);
    }
    let own_key = key.clone();
    Ok(Some(Step::new(key, Scope::operation(&key.unit), move |view| migrate(view, &own_key))))
}

fn is_old(package: &Unit) -> bool {
    package.state == UnitState::Ready
        && package.origin == UnitOrigin::Private
        && package.policy == Policy::All
}

fn migrate(view: &View, key: &UnitKey) -> StepPlan {
    let Some(stored) = view.readable(key)?.filter(|package| is_old(package)) else {
        return Ok(Plan::already(None));
    };
    let copies = stored.targets.len().clamp(1, KEPT_COPIES) as u32;
    let package = Unit { policy: Policy::Copies(copies), ..stored.value.clone() };
    Ok(TxnBuilder::new().if_unchanged(key, &stored).put_unit(view, key, &package).returning(None))
}
