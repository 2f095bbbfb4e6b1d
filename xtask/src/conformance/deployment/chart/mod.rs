//! Checks the Helm chart: its rendered objects, its pods under a simulated kubelet, and upgrades on a real control plane.

mod objects;
mod pods;
mod releases;
mod rollout;
mod s3;

use super::{Outcome, containers, skip_without};
use crate::shipped::prebuilt_or_debug;
use crate::tools::step;

/// Runs every check. With `--short`, it needs no control plane, and runs only the default installation's pods.
pub(crate) fn run(is_short: bool) -> anyhow::Result<Outcome> {
    if let Some(skipped) = containers::skip_reason(&["helm", "java", "openssl"]) {
        return Ok(skipped);
    }
    if let Some(skipped) = skip_without(&["minio"]).filter(|_| !is_short) {
        return Ok(skipped);
    }
    let binaries = prebuilt_or_debug()?;
    step("helm lint", objects::lint)?;
    step("the rendered objects", || objects::check(&binaries))?;
    step("which pod a rollout replaces", rollout::check_decisions)?;
    // Without a control plane, the pods still run, but the whole check is reported as skipped.
    let skipped = skip_without(&["git", "kube-apiserver", "kube-controller-manager"]).filter(|_| !is_short);
    if !is_short && skipped.is_none() {
        releases::run(&binaries)?;
    }
    pods::run(&binaries, is_short)?;
    Ok(skipped.unwrap_or(Outcome::Passed))
}
