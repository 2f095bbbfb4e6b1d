//! Compares requests whose responses do not grow with the queue, in a cluster with 9,000 waiting runs and in one with 90.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::ClusterOptions;

use super::Inputs;
use super::cost::{Cost, Metric, Pairs};
use super::setup::{Setup, cost_of_program};
use crate::load::without_java;

/// The runs of the small cluster. The large one has [`SCALE`] times as many.
const WAITING_RUNS: usize = 90;
const FINISHED_RUNS: usize = 10;
const SCALE: usize = 100;
/// The waiting runs that the list finds in both clusters. They are spread evenly over the queue.
const LABELLED_RUNS: usize = 10;
const LIST: &str = "/run-async?order=newest&label=urgent=yes&limit=100";
// A sample takes about a second, because a cluster with a long queue has background work in bursts of a few hundred ms.
const LISTS: usize = 1000;
const COMMANDS: usize = 200;

pub(super) async fn measure(inputs: &Inputs<'_>) -> Result<()> {
    let (small, large) = (start(inputs.bin, 1).await?, start(inputs.bin, SCALE).await?);
    let report = |pairs: Pairs, request: &str| {
        pairs.report(&format!("{request} with 9,000 waiting runs, beside 90"), Metric::CpuMillis, Some(2.0));
    };
    for args in [["node", "list"], ["cluster", "status"]] {
        let cost =
            async |setup: &Setup| cost_of_program(&setup.pids, COMMANDS, &mut setup.as_user(&args)).await;
        let mut pairs = Pairs::default();
        for _ in 0..inputs.rounds {
            pairs.push(cost(&large).await?, cost(&small).await?);
        }
        report(pairs, &format!("`metactl {}`", args.join(" ")));
    }
    let mut pairs = Pairs::default();
    for _ in 0..inputs.rounds {
        pairs.push(cost_of_list(&large).await?, cost_of_list(&small).await?);
    }
    report(pairs, "a list of ten runs by label");
    Ok(())
}

async fn start(bin: &Path, scale: usize) -> Result<Setup> {
    let options = ClusterOptions::new(1, 1, 1).unsecured("a handshake would add the same cost to both sides");
    let setup = Setup::start(bin, &without_java(options)).await?;
    setup.add_finished_runs(FINISHED_RUNS, scale - 1).await?;
    let waiting = WAITING_RUNS * scale;
    let request = |number: usize| {
        let mut labels = json!({ "team": format!("team-{}", number % 10) });
        if number.is_multiple_of(waiting / LABELLED_RUNS) {
            labels["urgent"] = json!("yes");
        }
        json!({ "triggerId": format!("waits-{number}"), "labels": labels, "require": { "zone": "none" } })
    };
    setup.target.submit_all((0..waiting).map(request)).await?;
    Ok(setup)
}

async fn cost_of_list(setup: &Setup) -> Result<Cost> {
    let list = async {
        for _ in 0..LISTS {
            let (rows, _) = setup.target.rest.page(LIST).await?;
            ensure!(rows == LABELLED_RUNS, "{LIST} returned {rows} rows");
        }
        Ok(())
    };
    Cost::of(&setup.pids, LISTS, list).await
}
