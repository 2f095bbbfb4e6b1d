//! Creates a failing deployment (a long-running job) and a failing schedule (a cron job). Each must fire an alert that
//! carries its name. Suspending the deployment and pausing the schedule must end the alerts. Also checks the dashboard
//! of deployments.

use std::fs;

use anyhow::ensure;

use super::cluster::Cluster;
use super::prometheus::Prometheus;
use super::{SECURED_CLUSTER, files, has_data, wait_until};
use crate::tools;

/// True if a PromQL selector is for a metric of one deployment or schedule. Many of these exist only during a problem.
pub(crate) fn selects_by_name(selector: &str) -> bool {
    selector.starts_with("metastore_deployment_") || selector.starts_with("metastore_schedule_")
}

/// The suspended deployment and the paused schedule remain in the cluster afterwards.
pub(crate) fn check(cluster: &Cluster, prometheus: &Prometheus) -> anyhow::Result<()> {
    let jar = tools::root().join("examples/hello.jar");
    // `args` make the job exit at once with code 1. The schedule is due only on 29 February, so it is triggered below.
    let run = serde_json::json!({ "jar": jar, "args": ["0", "0", "1"], "config": { "restart-strategy.type": "none" } });
    for (kind, head) in [("deployment", "name: prices"), ("schedule", "name: nightly\ncron: 0 0 29 2 *")] {
        let file = cluster.dir.join(format!("{kind}.yaml"));
        fs::write(&file, format!("{head}\nrun: {run}\n"))?;
        tools::output(cluster.metactl(&format!("{kind} apply -f")).arg(file))?;
    }
    cluster.run("schedule trigger nightly")?;
    let count = |selector: &str| prometheus.query(selector).map(|series| series.len());
    let alerts = [
        r#"ALERTS{alertname="MetastoreDeploymentRestarting", deployment="prices"}"#,
        r#"ALERTS{alertname="MetastoreScheduleFailing", schedule="nightly"}"#,
    ];
    let expect_firing = |expected: usize| {
        alerts.iter().try_for_each(|alert| {
            ensure!(count(alert)? == expected, "{alert} does not have {expected} series");
            Ok(())
        })
    };
    wait_until("a failing deployment and schedule fire one alert each, by name", || expect_firing(1))?;
    ensure!(
        count(r#"metastore_schedule_overlap_skips{schedule="nightly"}"#)? == 2,
        "each of the two dispatchers must export one series for the schedule"
    );
    wait_until("the dashboard of deployments has data", || check_dashboard(prometheus))?;
    cluster.run("deployment suspend prices")?;
    cluster.run("schedule pause nightly")?;
    wait_until("their alerts end", || expect_firing(0))
}

/// Every query must return data, except that a query of Flink's metrics only has to be valid: this cluster runs no Flink.
fn check_dashboard(prometheus: &Prometheus) -> anyhow::Result<()> {
    let flink_name_parts = ["_checkpoint_", "_records", "_watermark_", "_ratio", "_slots"];
    for query in files::dashboard_queries(files::DEPLOYMENTS_DASHBOARD)? {
        let query = query.replace("$cluster", SECURED_CLUSTER).replace("$deployment", "prices");
        match flink_name_parts.iter().any(|part| query.contains(part)) {
            true => drop(prometheus.query(&query)?),
            false => has_data(prometheus, &query)?,
        }
    }
    Ok(())
}
