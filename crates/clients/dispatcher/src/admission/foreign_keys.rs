//! Explains the keys that only Flink's Kubernetes operator, Kubernetes or YARN reads. docs/jobs/move-a-job.md lists them.

/// The start of each such key, and what takes its place in a deployment's file. The first match counts.
const REPLACEMENTS: &[(&str, &str)] = &[
    ("job.autoscaler.vertex.max-parallelism", "autoscale.max-parallelism"),
    ("job.autoscaler.vertex.min-parallelism", "autoscale.min-parallelism"),
    ("job.autoscaler.target.utilization.boundary", "autoscale"),
    ("job.autoscaler.target.utilization", "autoscale.target-utilization"),
    ("job.autoscaler.utilization.target", "autoscale.target-utilization"),
    ("job.autoscaler.catch-up.duration", "autoscale.catch-up"),
    ("job.autoscaler.metrics.window", "autoscale.window"),
    ("job.autoscaler.scale-down.interval", "autoscale.scale-down-after"),
    ("job.autoscaler.scaling.enabled", "autoscale.mode"),
    ("job.autoscaler.", "autoscale"),
    ("kubernetes.operator.job.autoscaler.", "autoscale"),
    ("kubernetes.operator.periodic.savepoint.", "savepoint-interval"),
    ("kubernetes.operator.periodic.checkpoint.", "execution.checkpointing.interval"),
    ("kubernetes.operator.savepoint.history.", "savepoint-keep"),
    ("kubernetes.operator.savepoint.format.", "savepoint-format"),
    ("kubernetes.operator.deployment.readiness.", "health-timeout"),
    ("kubernetes.operator.cluster.health-check.", "restart-after-stall"),
    ("kubernetes.operator.job.upgrade.", "upgrade-mode"),
    ("kubernetes.taskmanager.cpu", "run.cpus"),
    ("kubernetes.jobmanager.cpu", "jobmanager.cpus"),
    ("kubernetes.taskmanager.node-selector", "run.require"),
    ("kubernetes.jobmanager.node-selector", "run.require"),
    ("kubernetes.secrets", "run.secret-files"),
    ("kubernetes.env.secretKeyRef", "run.secret-env"),
    ("kubernetes.container.image", "run.flink-version, run.classpath and run.files"),
    ("kubernetes.pod-template-file", "run.env, run.files and run.require"),
    ("kubernetes.namespace", "team"),
    ("kubernetes.cluster-id", "name"),
    ("yarn.ship-", "run.files"),
    ("yarn.provided.", "run.classpath"),
    ("yarn.containers.vcores", "run.cpus"),
    ("yarn.appmaster.vcores", "jobmanager.cpus"),
    ("yarn.application.queue", "team"),
    ("yarn.application.name", "name"),
    ("yarn.application.priority", "run.priority"),
    ("yarn.application.node-label", "run.require"),
    ("yarn.taskmanager.node-label", "run.require"),
    ("yarn.tags", "run.labels"),
    ("yarn.security.kerberos.", "run.secret-files"),
    ("slotmanager.redundant-taskmanager-num", "run.standby"),
];
/// The starts of those that nothing replaces.
const NAMESPACES: [&str; 3] = ["kubernetes.", "yarn.", "env.yarn."];
const MAX_KEY_CHARS: usize = 100;

/// Returns one warning for the keys of each replacement.
pub(super) fn foreign_key_warnings<'a>(keys: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut groups: Vec<(Option<&str>, Vec<&str>)> = Vec::new();
    for key in keys {
        let ours = REPLACEMENTS.iter().find(|(start, _)| key.starts_with(start)).map(|(_, ours)| *ours);
        if ours.is_some() || NAMESPACES.iter().any(|start| key.starts_with(start)) {
            match groups.iter_mut().find(|(other, _)| *other == ours) {
                Some((_, keys)) => keys.push(key),
                None => groups.push((ours, vec![key])),
            }
        }
    }
    let warning = |(ours, keys): (Option<&str>, Vec<&str>)| {
        let first = String::from_iter(keys[0].chars().take(MAX_KEY_CHARS));
        let subject = if keys.len() == 1 {
            format!("{first} has")
        } else {
            format!("{first} and {} more have", keys.len() - 1)
        };
        let remedy =
            ours.map(|ours| format!("; a deployment's file has {ours} for that")).unwrap_or_default();
        format!("{subject} no effect outside Kubernetes and YARN{remedy}")
    };
    groups.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_one_replacement_share_a_warning() {
        let keys = [
            "job.autoscaler.enabled",
            "pipeline.name",
            "yarn.heartbeat.interval",
            "job.autoscaler.stabilization.interval",
        ];
        assert_eq!(
            foreign_key_warnings(keys),
            [
                "job.autoscaler.enabled and 1 more have no effect outside Kubernetes and YARN; a deployment's file has autoscale for that",
                "yarn.heartbeat.interval has no effect outside Kubernetes and YARN"
            ]
        );
    }

    #[test]
    fn the_manual_has_every_replacement() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/jobs/move-a-job.md"))
                .unwrap();
        for (start, ours) in REPLACEMENTS {
            assert!(
                page.replace('`', "").lines().any(|row| row.contains(start) && row.contains(ours)),
                "{start}"
            );
        }
    }
}
