//! Runs the campaigns (end-to-end test scripts) that need real Flink clusters. Most are in
//! `system-tests/systest/campaigns/flink`, and each describes its checks and arguments. A "tour" uses each feature
//! once. A "line" is a minor version of Flink. A "deployment" keeps a Flink job running through failures and upgrades.
//!
//! Each `pub(super)` function is one suite of `cargo xtask conformance`, and its "short form" is what `--short` runs.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::{Conformance, Outcome, clean_up, on_path, output_dir, python_module};
use crate::shipped::prebuilt_or_debug as binaries;
use crate::{flink_plugin, tools};

/// The releases on which all campaigns run: the newest of each major version.
pub(crate) const VERSIONS: [&str; 2] = ["1.20.5", "2.3.0"];

/// The number of rounds of the campaign `kills`, each of which kills a process.
const KILL_ROUNDS: &str = "8";
/// The number of rounds of the campaign `recovery` on each version, each with a random configuration.
const RECOVERY_ROUNDS: &str = "8";
/// How often the campaign `recovery` prunes the state directory while processes are killed, on each version.
const PRUNE_ROUNDS: &str = "20";

/// Checks in a few seconds that the commands and files of the manual are still accepted.
const MANUAL_DRY_RUN: (&str, &[&str]) = ("campaigns.flink.manual", &["dry-run"]);

/// The scripts of the suite `flink`, with their arguments.
const SCRIPTS: [(&str, &[&str]); 10] = [
    // Each way in which a run ends, and the deaths of Metastore and of the JobManager.
    ("campaigns.flink.runs", &[]),
    // Every feature of a deployment; then three upgrades, during each of which a process is killed.
    ("campaigns.flink.deployments", &["3"]),
    // Compares a job's metrics with its known rates, and causes each problem that a deployment can report.
    ("campaigns.flink.health", &["application"]),
    ("campaigns.flink.health", &["session"]),
    // Parameters, failures of main() and wait reasons, submitted through Flink's CLI and through its REST API.
    ("campaigns.flink.outcomes", &[]),
    // Flink's own clients, against dispatchers that are killed between calls.
    ("campaigns.flink.clients", &[]),
    // Flink's command line through a secured cluster.
    ("campaigns.flink.secured", &[]),
    // Compares the dispatcher's responses with those recorded from Flink.
    ("campaigns.flink.responses", &[]),
    // Kills a Metastore process in each round; with `--high-availability`, the leading JobManager.
    ("campaigns.flink.kills", &[KILL_ROUNDS]),
    ("campaigns.flink.kills", &[KILL_ROUNDS, "--high-availability"]),
];

/// Runs all of [`SCRIPTS`] on each version. The short form runs the first two on the newest, which takes five minutes.
pub(super) fn run(is_short: bool) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&[]) {
        return Ok(skipped);
    }
    let short: [(&str, &[&str]); 2] = [SCRIPTS[0], ("campaigns.flink.deployments", &["3", "--short"])];
    on_versions(is_short, &binaries()?, if is_short { &short } else { &SCRIPTS })
}

/// Checks that a real Flink passes the same tests as the fake Flink that the node's tests use. Runs on `only_version` if it is
/// set. Otherwise it runs on one release of each line, or in the short form on the newest.
pub(super) fn contract(is_short: bool, only_version: Option<&str>) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&[]) {
        return Ok(skipped);
    }
    let only_version = only_version.or(is_short.then_some(VERSIONS[1]));
    for version in only_version.map_or(supported_releases(), |version| vec![version]) {
        eprintln!("Flink {version}");
        // The tests run their node in their own process, so the directory of the binaries is left empty.
        script("campaigns.flink.contract", &fetch(version)?, Path::new(""), &[])?;
    }
    Ok(Outcome::Passed)
}

/// Returns one release of each line. The first has no plugin, and is supported only as a session cluster.
fn supported_releases() -> Vec<&'static str> {
    ["1.18.1"].into_iter().chain(flink_plugin::RELEASES).collect()
}

/// Lints and tests the high availability plugin, and runs every fault on each version. The short form runs one failover.
pub(super) fn high_availability(is_short: bool) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["mvn"]) {
        return Ok(skipped);
    }
    let binaries = binaries()?;
    // These two modules have nearly all sources, and each further one downloads another Flink.
    let modules: &[&str] = if is_short { &["--projects", ".,flink-1.20,flink-2.3"] } else { &[] };
    tools::run(flink_plugin::maven(&["verify"]).args(modules).env("METASTORE_BIN", &binaries))?;
    on_versions(is_short, &binaries, &[("campaigns.flink.ha", if is_short { &["tour"] } else { &[] })])
}

/// Runs the campaign `applications` on each version. The short form runs four parts and the manual's dry run on the newest.
/// `only_part` also runs on the newest.
pub(super) fn applications(is_short: bool, only_part: Option<&str>) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["ip", "nsenter", "unshare", "prometheus", "promtool"]) {
        return Ok(skipped);
    }
    if let Some(part) = only_part {
        return on_versions(true, &binaries()?, &[("campaigns.flink.applications", &[part])]);
    }

    if !is_short {
        // Downloads all versions first, because the campaign upgrades an application from one Flink version to another.
        VERSIONS.iter().try_for_each(|version| fetch(version).map(drop))?;
    }
    let short: [(&str, &[&str]); 2] =
        [("campaigns.flink.applications", &["tour", "briefly", "scale", "early_start"]), MANUAL_DRY_RUN];
    on_versions(
        is_short,
        &binaries()?,
        if is_short { &short } else { &[("campaigns.flink.applications", &[])] },
    )
}

/// Runs the commands of the manual's pages on the newest version, which the pages name. The short form starts no JVM.
pub(super) fn manual(is_short: bool) -> anyhow::Result<Outcome> {
    let services = ["mvn", "minio", "kcat", "prometheus", "prometheus-alertmanager", "amtool"];
    let programs = [&["ip", "unshare", "curl"][..], if is_short { &[] } else { &services }].concat();
    if let Some(skipped) = skip_without(&programs) {
        return Ok(skipped);
    }
    on_versions(
        true,
        &binaries()?,
        &[if is_short { MANUAL_DRY_RUN } else { ("campaigns.flink.manual", &[]) }],
    )
}

/// Searches for leaked secrets, reads a private team's application as an outsider, and compares SQL scripts with Flink's client, on
/// each version. The short form runs the first two on the newest.
pub(super) fn sql(is_short: bool) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["mvn"]) {
        return Ok(skipped);
    }
    let campaigns: [(&str, &[&str]); 3] = [
        ("campaigns.flink.leaks", &[]),
        ("campaigns.flink.private_team", &[]),
        ("campaigns.flink.scripts", &[]),
    ];
    on_versions(is_short, &binaries()?, if is_short { &campaigns[..2] } else { &campaigns })
}

/// Checks what a job that migrates to Metastore needs, on each version. The short form runs two parts on the newest.
pub(super) fn migration(is_short: bool) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(if is_short { &[] } else { &["mvn", "krb5kdc", "kadmin.local"] }) {
        return Ok(skipped);
    }
    let all: [(&str, &[&str]); 3] =
        [("campaigns.flink.pairs", &[]), ("campaigns.flink.moving", &[]), ("campaigns.flink.kerberos", &[])];
    on_versions(
        is_short,
        &binaries()?,
        if is_short { &[("campaigns.flink.moving", &["files", "upgrades"])] } else { &all },
    )
}

/// Runs the jobs of other projects on each version, or only those that match `filter`.
pub(super) fn third_party(filter: Option<&str>) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["mvn", "minio", "curl", "kcat", "micromamba"]) {
        return Ok(skipped);
    }
    let filter = filter.map(|filter| format!("--filter={filter}"));
    let flags: Vec<&str> = filter.as_deref().into_iter().collect();
    on_versions(false, &binaries()?, &[("campaigns.third_party", flags.as_slice())])
}

/// Runs the autoscaler on each version. Its short form is the part `scale` of [`applications`].
pub(super) fn autoscaling() -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["mvn"]) {
        return Ok(skipped);
    }
    on_versions(false, &binaries()?, &[("campaigns.flink.autoscaling", &[])])
}

/// Runs parts of the campaigns `ha` and `applications` on each line that has a plugin, or on `only_version`.
pub(super) fn versions(only_version: Option<&str>) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["ip", "nsenter", "unshare", "prometheus", "promtool"]) {
        return Ok(skipped);
    }
    let binaries = binaries()?;
    for version in only_version.map_or(flink_plugin::RELEASES.to_vec(), |version| vec![version]) {
        let home = fetch(version)?;
        eprintln!("Flink {version}");
        script("campaigns.flink.ha", &home, &binaries, &["tour"])?;
        script(
            "campaigns.flink.applications",
            &home,
            &binaries,
            &["tour", "early_start", "upgrades", "local_recovery", "class_data", "sql", "scale"],
        )?;
    }
    Ok(Outcome::Passed)
}

/// Checks that a deployment never loses state under faults. By default it runs on each version; large state only on the newest.
pub(super) fn recovery(args: &Conformance) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["mvn", "minio", "curl"]) {
        return Ok(skipped);
    }
    let binaries = binaries()?;
    if args.short {
        return on_versions(true, &binaries, &[("campaigns.flink.recovery", &["--short"])]);
    }
    if args.pipeline {
        return on_versions(
            true,
            &binaries,
            &[("campaigns.flink.pipeline", &[]), ("campaigns.flink.takeovers", &[])],
        );
    }
    let prunes: (&str, &[&str]) = ("campaigns.flink.recovery", &["--prunes", PRUNE_ROUNDS]);
    if args.prunes {
        return on_versions(true, &binaries, &[prunes]);
    }
    let seed = args.seed.map(|seed| format!("--seed={seed}"));
    let rounds: Vec<_> = ["--rounds", RECOVERY_ROUNDS].into_iter().chain(seed.as_deref()).collect();
    on_versions(
        false,
        &binaries,
        &[
            ("campaigns.flink.recovery", &["--fixed"]),
            ("campaigns.flink.recovery", &rounds),
            prunes,
            ("campaigns.flink.pipeline", &[]),
            ("campaigns.flink.takeovers", &[]),
        ],
    )?;
    on_versions(true, &binaries, &[("campaigns.flink.recovery", &["--large", &args.state_mib.to_string()])])
}

/// Gives processes wrong clocks under a deployment on the newest version. If `args` select an earlier release, one dispatcher runs it.
pub(super) fn clocks(args: &Conformance) -> anyhow::Result<Outcome> {
    if args.short {
        return Ok(Outcome::Skipped("it has no short form".into()));
    }
    if let Some(skipped) = skip_without(&["cc"]) {
        return Ok(skipped);
    }
    let mut flags = Vec::new();
    flags.extend(args.seed.map(|seed| format!("--seed={seed}")));
    flags.extend(args.filter.as_ref().map(|filter| format!("--filter={filter}")));
    if args.earlier.is_set() {
        match args.earlier.prepare()? {
            Ok(earlier) => flags.push(format!("--earlier={}", earlier.binaries.display())),
            Err(reason) => return Ok(Outcome::Skipped(reason)),
        }
    }
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    on_versions(true, &binaries()?, &[("campaigns.flink.clocks", flags.as_slice())])
}

/// Floods a secured cluster under an application on the newest version. The short form floods it for one minute.
pub(super) fn overload(args: &Conformance) -> anyhow::Result<Outcome> {
    if let Some(skipped) = skip_without(&["cc"]) {
        return Ok(skipped);
    }
    let minutes = format!("--minutes={}", if args.short { 1 } else { args.minutes });
    on_versions(true, &binaries()?, &[("campaigns.flink.overload", &[&minutes])])
}

fn skip_without(extra_programs: &[&str]) -> Option<Outcome> {
    let mut programs = ["python3", "javac", "jar"].iter().chain(extra_programs);
    programs.find(|program| !on_path(program)).map(|program| Outcome::Skipped(format!("no {program}")))
}

/// Runs each script with its arguments, on every release of [`VERSIONS`] or only on the newest.
fn on_versions(only_newest: bool, binaries: &Path, campaigns: &[(&str, &[&str])]) -> anyhow::Result<Outcome> {
    for version in &VERSIONS[usize::from(only_newest)..] {
        let home = fetch(version)?;
        eprintln!("Flink {version}");
        campaigns.iter().try_for_each(|(name, args)| script(name, &home, binaries, args))?;
    }
    Ok(Outcome::Passed)
}

/// Returns the directory of a Flink installation, which it downloads once.
pub(crate) fn fetch(version: &str) -> anyhow::Result<PathBuf> {
    let mut download = tools::program("bash", &[]);
    download.arg(tools::root().join("deploy/get-flink.sh")).arg(output_dir()).arg(version);
    let home = tools::output(&mut download).with_context(|| format!("failed to download Flink {version}"))?;
    Ok(home.trim().into())
}

/// Runs a module of `systest` with the Flink in `home`. Its logs and data stay only after a failure.
pub(crate) fn script(name: &str, home: &Path, binaries: &Path, args: &[&str]) -> anyhow::Result<()> {
    // Each script has its own directory, so that several can run at once.
    let flink = home.file_name().unwrap_or_default().display();
    let short_name = name.trim_start_matches("campaigns.").trim_start_matches("flink.");
    let scratch = output_dir().join(format!("{short_name}-on-{flink}"));
    let mut program = python_module(name);
    // Some scripts run real-time tests with cargo, and those tests need the optimized build.
    program.envs(tools::OPTIMIZED).arg(home).arg(binaries.join("metastored"));
    tools::run(program.arg(&scratch).args(args))?;
    clean_up(&scratch);
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_supported_line_has_recorded_responses() {
        for version in super::supported_releases() {
            let file = crate::tools::root()
                .join(format!("crates/domain/flink-api/testdata/responses/{version}.json"));
            assert!(
                file.is_file(),
                "run METASTORE_RECORD_FLINK=1 cargo xtask conformance flink-contract --flink {version}"
            );
        }
    }
}
