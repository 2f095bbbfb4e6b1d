//! Lists the settings of a deployment by the names of its file.

use std::collections::BTreeMap;

use serde_json::json;

use crate::record::DeploymentPolicy;
use crate::runs::template::flatten;

/// Returns the settings that have a value.
pub fn policy_fields(policy: &DeploymentPolicy) -> BTreeMap<String, String> {
    flatten("", &json!(policy))
}
