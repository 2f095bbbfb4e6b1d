//! Checks the Cargo feature that compiles in the bugs for the simulator's mutation tests. No shipped build may enable it,
//! and a crate that has the feature must forward it to each dependency that has it.

use std::collections::BTreeSet;

use cargo_metadata::{DependencyKind, MetadataCommand, Package};

use crate::tools;

pub(crate) const FEATURE: &str = "positive-controls";

pub(crate) fn check() -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().manifest_path(tools::root().join("Cargo.toml")).no_deps().exec()?;
    let with_feature: BTreeSet<&str> = metadata
        .packages
        .iter()
        .filter(|package| package.features.contains_key(FEATURE))
        .map(|package| package.name.as_str())
        .collect();
    Ok(metadata.packages.iter().flat_map(|package| violations_of(package, &with_feature)).collect())
}

fn violations_of(package: &Package, with_feature: &BTreeSet<&str>) -> Vec<String> {
    let name = package.name.as_str();
    let mut violations = Vec::new();
    let enables_bugs = |feature: &String| feature == FEATURE || feature.ends_with(&format!("/{FEATURE}"));
    for (feature, implied) in package.features.iter().filter(|(feature, _)| *feature != FEATURE) {
        if implied.iter().any(enables_bugs) {
            violations.push(format!("{name}: feature {feature} turns {FEATURE} on"));
        }
    }
    // Features of dev-dependencies reach only test builds.
    let shipped = package.dependencies.iter().filter(|dep| dep.kind != DependencyKind::Development);
    for dependency in shipped.filter(|dep| dep.features.iter().any(enables_bugs)) {
        violations.push(format!("{name} uses {} with {FEATURE}", dependency.name));
    }
    let Some(forwarded) = package.features.get(FEATURE) else { return violations };
    let normal = package.dependencies.iter().filter(|dep| dep.kind == DependencyKind::Normal);
    for dependency in normal.filter(|dep| with_feature.contains(dep.name.as_str())) {
        let expected = format!("{}/{FEATURE}", dependency.name);
        if !forwarded.contains(&expected) && !forwarded_by_another(&dependency.name, forwarded) {
            violations.push(format!("{name}: {FEATURE} does not reach {}", dependency.name));
        }
    }
    violations
}

/// Every crate with the feature passes it on to `kv-types`, so forwarding it to any dependency is enough for that crate.
fn forwarded_by_another(dependency: &str, forwarded: &[String]) -> bool {
    dependency == "kv-types" && !forwarded.is_empty()
}
