//! Computes the configuration of an application's process. The order of precedence is: the settings that Metastore
//! depends on, the run's, Metastore's defaults, the installation's. docs/jobs/flink-applications.md lists them.
//!
//! An application can submit only one job, because Flink records a failed main() under the job's id only with
//! that limit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use records::record::{Job, JobKind};
use tls_kit::{ApplicationCredential, JAVA_STORE_PASSWORD};

use super::{ApplicationSupport, Member, ports, store_ca};
use crate::engine::flink::conf::Setting;

const PLUGIN: &str = "high-availability.metastore.";
pub(super) const SAVEPOINT_DIR: &str = "execution.checkpointing.savepoint-dir";
const DEPRECATED_SAVEPOINT_DIR: &str = "state.savepoints.dir";

/// Flink 1.19 reads several of its durations only as a number of milliseconds.
const DEFAULTS: [(&str, &str); 4] = [
    // How soon main() learns that its job has ended.
    ("client.retry-period", "500 ms"),
    // A successor does not wait for this lease, and node.outage-timeout is added to it.
    ("high-availability.metastore.lease", "30 s"),
    ("cluster.registration.error-delay", "1000"),
    ("cluster.registration.refused-registration-delay", "1000"),
];

/// Defaults that an installation overrides too.
const WEAK_DEFAULTS: [(&str, &str); 3] = [
    // Otherwise a job that has shrunk leaves no TaskManager empty.
    ("jobmanager.adaptive-scheduler.prefer-minimal-taskmanagers", "true"),
    // Flink's default of a second is most of the pause if a standby takes over. It grows with each failure.
    ("restart-strategy.exponential-delay.initial-backoff", "100 ms"),
    // After this time, a job that lacks a slot fails again instead of waiting for the replacement of its TaskManager.
    // Flink's timers overflow at 248 days.
    ("resourcemanager.standalone.start-up-time", "17280000000"),
];

/// A further such default of a single run, whose last checkpoint Flink would delete at a failure or a cancellation. A
/// deployment decides by its upgrade mode.
const RETENTION: (&str, &str) =
    ("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");

/// The key that turns local recovery on, and its name in Flink 1.19.
const LOCAL_RECOVERY: [&str; 2] = ["execution.state-recovery.from-local", "state.backend.local-recovery"];

const FIXED: [(&str, &str); 13] = [
    ("high-availability.type", "metastore.flink.MetastoreHaServicesFactory"),
    // With these three, an ended job stays visible and never runs again, until its owner has recorded the end.
    ("high-availability.metastore.retain-results", "true"),
    ("execution.shutdown-on-application-finish", "false"),
    ("execution.submit-failed-job-on-application-error", "true"),
    ("high-availability.metastore.user", ""),
    ("high-availability.metastore.password-file", ""),
    ("high-availability.metastore.tls.cert-file", ""),
    ("high-availability.metastore.tls.key-file", ""),
    // `Cluster::runs_main` looks for a frame near the bottom of a stack.
    ("cluster.thread-dump.stacktrace-max-depth", "512"),
    ("web.submit.enable", "false"),
    // Otherwise any web page could call a JobManager on the user's network.
    ("web.access-control-allow-origin", "https://invalid"),
    ("web.cancel.enable", "false"),
    ("web.rescale.enable", "false"),
];

/// Returns the settings besides those of [`security`].
pub(super) fn merged(
    support: &ApplicationSupport,
    member: &Member,
    job: &Job,
    stated: Vec<Setting>,
    installation: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let (state, mut all) =
        (format!("{}/{}", support.installations.state_dir, member.directory), BTreeMap::from_iter(stated));
    // The current key would hide a deprecated one that the run sets.
    for (key, deprecated, name) in [
        ("execution.checkpointing.dir", "state.checkpoints.dir", "checkpoints"),
        (SAVEPOINT_DIR, DEPRECATED_SAVEPOINT_DIR, "savepoints"),
    ] {
        let value = all.get(deprecated).cloned().unwrap_or_else(|| format!("{state}/{name}"));
        let value = all.entry(key.into()).or_insert(value).clone();
        if member.version == "1.19" {
            // It knows only that name.
            all.insert(deprecated.into(), value);
        }
    }
    // Dispatchers report a dead TaskManager, so heartbeats are only the fallback. Flink rejects an interval above the timeout.
    let has_own_timeout = [&all, installation].iter().any(|source| source.contains_key("heartbeat.timeout"));
    let heartbeat = ("heartbeat.interval", if has_own_timeout { "1000" } else { "5000" });
    let is_single_run = job.membership.as_ref().is_none_or(|membership| membership.adopted);
    let weak = WEAK_DEFAULTS.into_iter().chain(is_single_run.then_some(RETENTION));
    let weak = weak.filter(|(key, _)| !installation.contains_key(*key));
    for (key, value) in DEFAULTS.into_iter().chain(weak).chain([heartbeat]) {
        all.entry(key.into()).or_insert_with(|| value.into());
    }
    let mut set = |key: &str, value: &dyn ToString| all.insert(key.to_owned(), value.to_string());
    for (key, value) in FIXED.into_iter().chain(ports::SETTINGS.map(|(key, _)| (key, "0"))) {
        set(key, &value);
    }
    for (address, bind) in [
        ("jobmanager.rpc.address", "jobmanager.bind-host"),
        ("rest.address", "rest.bind-address"),
        ("taskmanager.host", "taskmanager.bind-host"),
    ] {
        set(address, &support.host);
        set(bind, &support.bind);
    }
    // Before 2.2, Flink uploads the job's JAR to its own blob server at `localhost`.
    if ["1.19", "1.20", "2.0", "2.1"].contains(&member.version.as_str()) && !support.bind.is_loopback() {
        set("jobmanager.bind-host", &if support.bind.is_ipv4() { "0.0.0.0" } else { "::" });
    }
    set("high-availability.cluster-id", &member.application);
    set("high-availability.storageDir", &format!("{state}/ha"));
    set(&format!("{PLUGIN}endpoints"), &support.endpoints.join(","));
    match member.task_manager {
        // Flink replaces the registration of a dead TaskManager as soon as another one has its id.
        Some(number) => set("taskmanager.resource-id", &format!("taskmanager-{number}")),
        None => set("parallelism.default", &job.spec.parallelism),
    };
    all.extend(size(job));
    let of_deployment = deployment(member, job, &state, &all[SAVEPOINT_DIR]);
    all.extend(of_deployment.map(|(key, value)| (format!("{PLUGIN}deployment.{key}"), value)));
    all
}

/// Returns the directory for savepoints that the run's configuration names, unless a secret has that name.
pub(super) fn stated_savepoint_dir(job: &Job) -> Option<&str> {
    let stated =
        [SAVEPOINT_DIR, DEPRECATED_SAVEPOINT_DIR].iter().find_map(|key| job.spec.configuration.get(*key));
    stated.map(String::as_str).filter(|directory| !directory.starts_with("${"))
}

/// Returns the settings that give a process the memory and the slots of its job.
pub(super) fn size(job: &Job) -> Vec<Setting> {
    let memory = format!("{} b", job.demand().memory_bytes);
    match &job.kind {
        JobKind::TaskManager(_) => vec![
            ("taskmanager.memory.process.size".into(), memory),
            ("taskmanager.numberOfTaskSlots".into(), job.spec.parallelism.to_string()),
        ],
        _ => vec![("jobmanager.memory.process.size".into(), memory)],
    }
}

/// Returns the settings for local recovery, which is `default` unless the run or the installation chooses.
pub(super) fn local_recovery(
    installation: &BTreeMap<String, String>,
    run: &BTreeMap<String, String>,
    default: bool,
) -> [Setting; 2] {
    let chosen =
        [run, installation].into_iter().find_map(|all| LOCAL_RECOVERY.iter().find_map(|key| all.get(*key)));
    LOCAL_RECOVERY.map(|key| (key.to_owned(), chosen.cloned().unwrap_or_else(|| default.to_string())))
}

/// Returns the settings of the plugin's `DeploymentState`, which an empty index turns off.
fn deployment(member: &Member, job: &Job, state: &str, savepoint_dir: &str) -> [(&'static str, String); 5] {
    // The jobs of a deployment end with the same digits. One that is created again under its name has others.
    let index = job.membership.as_ref().map(|membership| match membership.adopted {
        // No later job reads it, so it is pruned with the run's files.
        true => format!("{state}/ha/index"),
        false => format!("{state}/index/{}", &member.application.as_str()[16..]),
    });
    let stop = job.snapshots.pending().filter(|_| job.has_unsettled_stop()).cloned();
    let stop_dir = stop.map(|stop| stop.target.unwrap_or_else(|| savepoint_dir.to_owned()));
    let scaled: Vec<_> =
        job.scaling.status.parallelism.iter().map(|(id, count)| format!("{id}:{count}")).collect();
    [
        ("parallelism", scaled.join(",")),
        ("state-index", index.unwrap_or_default()),
        ("held", job.kind.holds_job_back().to_string()),
        ("stateful", job.state_policy.is_stateful.to_string()),
        ("interrupted-stop-dir", stop_dir.unwrap_or_default()),
    ]
}

/// The path and the content of a file to write.
type File = (PathBuf, Vec<u8>);

/// Returns the settings for the store and for Flink's own ports, and the files in `directory` that they name.
pub(super) fn security(
    support: &ApplicationSupport,
    credential: Option<ApplicationCredential>,
    directory: &Path,
) -> Result<(Vec<Setting>, Vec<File>), String> {
    let (mut settings, mut files) = (Vec::new(), Vec::new());
    let mut file = |name: &str, content: Vec<u8>| {
        files.push((directory.join(name), content));
        directory.join(name).display().to_string()
    };
    let read = |path: &PathBuf| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
    let ca = support.ca_file.as_ref().map(read).transpose()?.map(|content| file(store_ca::COPY, content));
    settings.push((format!("{PLUGIN}tls.ca-file"), ca.unwrap_or_default()));
    for port in ["internal", "rest"] {
        settings.push((format!("security.ssl.{port}.enabled"), credential.is_some().to_string()));
    }
    let Some(credential) = credential else { return Ok((settings, files)) };
    settings.push((format!("{PLUGIN}token-file"), file("store-token", credential.token().into())));
    let tls = credential.issue("flink", Some(&support.host)).map_err(|error| error.to_string())?;
    for (kind, content) in [("keystore", tls.java_key_store()), ("truststore", tls.java_trust_store())] {
        let path = file(&format!("{kind}.jks"), content.unwrap_or_default());
        for port in ["internal", "rest"] {
            let values = [("", &*path), ("-type", "JKS"), ("-password", JAVA_STORE_PASSWORD)];
            settings
                .extend(values.map(|(suffix, value)| {
                    (format!("security.ssl.{port}.{kind}{suffix}"), value.to_owned())
                }));
        }
    }
    let rest = [
        ("internal.key-password", JAVA_STORE_PASSWORD),
        ("rest.key-password", JAVA_STORE_PASSWORD),
        ("rest.authentication-enabled", "true"),
        // Flink's default suites need RSA keys.
        ("algorithms", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"),
        ("protocol", "TLSv1.2"),
    ];
    settings.extend(rest.map(|(key, value)| (format!("security.ssl.{key}"), value.to_owned())));
    // These keys would exempt a port.
    settings.extend(
        ["blob.service", "pekko", "taskmanager.data"]
            .map(|port| (format!("{port}.ssl.enabled"), "true".to_owned())),
    );
    Ok((settings, files))
}
