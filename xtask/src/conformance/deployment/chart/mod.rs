//! Checks the Helm chart: its rendered objects, its pods, and its releases on a real control plane.

mod objects;
mod pods;
mod releases;
mod rollout;
mod s3;

use super::{Ended, binaries, containers, lacking};
use crate::tools::step;

/// Runs every check. The short form needs no control plane, and runs only the default installation's pods.
pub fn run(is_short: bool) -> anyhow::Result<Ended> {
    if let Some(lacks) = containers::unavailable(&["helm", "java", "openssl"]) {
        return Ok(lacks);
    }
    if let Some(lacks) = lacking(&["minio"]).filter(|_| !is_short) {
        return Ok(lacks);
    }
    let binaries = binaries()?;
    step("helm lint", objects::lint)?;
    step("the rendered objects", || objects::check(&binaries))?;
    step("which pod a rollout replaces", rollout::check_choices)?;
    let lacks = lacking(&["git", "kube-apiserver", "kube-controller-manager"]).filter(|_| !is_short);
    if !is_short && lacks.is_none() {
        releases::run(&binaries)?;
    }
    pods::run(&binaries, is_short)?;
    Ok(lacks.unwrap_or(Ended::Passed))
}
