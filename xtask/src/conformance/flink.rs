//! Jobs of engine `flink` on real Flink clusters (`raft-tests/conformance/flink`).

use super::{Ended, has, place, scripts};
use crate::{shipped, tools};

/// The newest of each line that is still in use.
const VERSIONS: [&str; 2] = ["1.20.5", "2.3.0"];

/// Rounds in which a process is killed; `rounds.py` says how to run more.
const ROUNDS: &str = "8";

/// What is run on each version.
const RUNS: [(&str, &[&str]); 8] = [
    ("tour.py", &[]),
    // Every feature of a deployment; then upgrades during which a process is killed.
    ("deployments.py", &["3"]),
    // Parameters, failures of main() and wait reasons, through both drivers.
    ("outcomes.py", &[]),
    // Flink's own clients.
    ("front.py", &[]),
    // Flink's command line through a secured cluster.
    ("secured.py", &[]),
    // What it answered once.
    ("answers.py", &[]),
    // One of ours dies; then the JobManager that leads.
    ("rounds.py", &[ROUNDS]),
    ("rounds.py", &[ROUNDS, "--available"]),
];

/// Runs all of it, or only the first two on the newest version, which take five minutes.
pub fn run(is_short: bool) -> anyhow::Result<Ended> {
    let (versions, runs) = if is_short { (&VERSIONS[1..], &RUNS[..2]) } else { (&VERSIONS[..], &RUNS[..]) };
    if let Some(lacking) = ["python3", "javac", "jar"].into_iter().find(|program| !has(program)) {
        return Ok(Ended::Lacks(format!("no {lacking}")));
    }
    let binaries = match std::env::var_os("METASTORE_BIN") {
        Some(directory) => std::path::absolute(directory)?,
        None => shipped::build_debug()?,
    };
    for version in versions {
        let mut get = tools::program("bash", &[]);
        get.arg(scripts().join("flink/get-flink.sh")).arg(place()).arg(version);
        let home = match tools::output(&mut get) {
            Ok(home) => home,
            Err(error) => return Ok(Ended::Lacks(format!("no Flink {version}: {error:#}"))),
        };
        eprintln!("Flink {version}");
        for (script, more) in runs {
            let mut program = tools::program("python3", &[]);
            program
                .arg(scripts().join("flink").join(script))
                .arg(home.trim())
                .arg(binaries.join("metastored"))
                .arg(place().join(format!("jobs-on-{version}")))
                .args(*more);
            tools::run(&mut program)?;
        }
    }
    Ok(Ended::Passed)
}
