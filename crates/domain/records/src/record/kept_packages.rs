//! Defines the field `kept_packages` of a deployment or a schedule.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::PackageRef;

/// The private packages that a deployment or a schedule may use beyond its owner's rights.
///
/// `migrations::rights` creates every value, and is the only module that tells an absent set from an empty one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct KeptPackages {
    pub stored: Option<BTreeSet<PackageRef>>,
}

impl KeptPackages {
    pub(crate) fn contains(&self, package: &PackageRef) -> bool {
        self.stored.as_ref().is_some_and(|packages| packages.contains(package))
    }
}
