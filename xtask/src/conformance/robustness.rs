//! Runs the traffic and the validators of etcd's robustness tests against three replicas under faults
//! (`raft-tests/conformance/robustness`).

use std::{path::Path, process::Command};

use anyhow::bail;
use clap::ValueEnum;

use super::{Conformance, Outcome, on_path, output_dir, scripts};
use crate::{shipped, tools};

/// The suite's exit code if a round had too few operations, or its check timed out.
const EXIT_INCONCLUSIVE: i32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Fault {
    /// Random members get SIGKILL, and restart.
    Kill,
    /// The leader is paused for 1 to 5 seconds.
    Pause,
    /// A random member is partitioned for 1 to 5 seconds. Needs root.
    Cut,
}

/// Runs the suite under `--fault`, or else under each fault in turn.
pub(crate) fn run(args: &Conformance) -> anyhow::Result<Outcome> {
    if !on_path("go") {
        return Ok(Outcome::Skipped("no Go".into()));
    }
    let tester = output_dir().join("etcd-robustness");
    let build = tools::program("go", &["build", "-o"])
        .current_dir(scripts())
        .arg(&tester)
        .arg("./robustness")
        .output()?;
    if !build.status.success() {
        let stderr = String::from_utf8_lossy(&build.stderr);
        return Ok(Outcome::Skipped(format!("Go modules: {}", stderr.lines().last().unwrap_or_default())));
    }
    let binaries = shipped::prebuilt_or_release()?;
    let faults = args.fault.map_or_else(|| Fault::value_variants().to_vec(), |fault| vec![fault]);
    let (mut failed, mut inconclusive, mut ran) = (0, 0, 0);
    for fault in faults {
        if fault == Fault::Cut && !(is_root() && on_path("ip")) {
            eprintln!("cut left out: network namespaces need root and iproute2");
            continue;
        }
        ran += 1;
        match run_rounds(args, fault, &tester, &binaries)? {
            Some(0) => {}
            Some(EXIT_INCONCLUSIVE) => inconclusive += 1,
            _ => failed += 1,
        }
    }
    match (failed, inconclusive, ran) {
        (1.., ..) => bail!("etcd's validators found bugs: see {}", output_dir().join("robustness").display()),
        (0, 1.., _) => bail!("some rounds were inconclusive: use a quieter machine or raise --seconds"),
        (0, 0, 0) => Ok(Outcome::Skipped("root for --fault cut".into())),
        _ => Ok(Outcome::Passed),
    }
}

/// Runs `--rounds` rounds of each traffic profile under one fault, and returns the suite's exit code. The suite calls
/// `cluster.sh` to start the replicas at fixed endpoints, and to inject and heal the fault.
fn run_rounds(args: &Conformance, fault: Fault, tester: &Path, bin: &Path) -> anyhow::Result<Option<i32>> {
    let name = fault.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    let out = output_dir().join("robustness").join(&name);
    let cluster_sh = format!(
        "'{}' '{}'",
        scripts().join("robustness/cluster.sh").display(),
        out.join("cluster").display()
    );
    println!("fault {name}");
    let mut suite = Command::new(tester);
    suite.env("METASTORED", bin.join("metastored"));
    let mut endpoints = "127.0.0.1:23792,127.0.0.1:23794,127.0.0.1:23796";
    if fault == Fault::Cut {
        suite.env("NAMESPACES", "yes"); // Gives each replica its own network namespace.
        endpoints = "10.213.7.1:2379,10.213.7.2:2379,10.213.7.3:2379";
    }
    suite.args(["--endpoints", endpoints, "--profile", &args.profile, "--out"]).arg(&out);
    suite.args(["--seconds", &args.seconds.to_string(), "--rounds", &args.rounds.to_string()]);
    suite.args(["--fault-every", "3s", "--fault-cmd", &format!("{cluster_sh} {name}")]);
    suite.args(["--reset-cmd", &format!("{cluster_sh} reset"), "--heal-cmd", &format!("{cluster_sh} heal")]);
    let status = suite.status()?;
    let mut stop = tools::program("sh", &["-c", &format!("{cluster_sh} stop")]);
    tools::run(stop.envs((fault == Fault::Cut).then_some(("NAMESPACES", "yes"))))?;
    Ok(status.code())
}

fn is_root() -> bool {
    tools::output(&mut tools::program("id", &["-u"])).is_ok_and(|id| id.trim() == "0")
}
