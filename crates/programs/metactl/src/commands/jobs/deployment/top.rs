//! Implements `metactl deployment top`: the latest sample of one deployment's operators, or the totals of all.

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure},
    show::{self, Frame, Report, Table, Tone, Watch},
};
use records::deployments::{DeploymentHealth, check_name};
use records::progress::{OperatorSample, Sample};
use rest_types::{DeploymentMetrics, DeploymentRow};
use serde_json::json;

/// The columns that an operator and a whole job have in common.
const FIGURES: [&str; 6] = ["in/s", "out/s", "lag", "watermark-delay", "busy", "backpressured"];

#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Name of the deployment [default: one line for each deployment]
    #[arg(value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    name: Option<String>,
    #[command(flatten)]
    watch: Watch,
}

impl Top {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let read = async || match &self.name {
            Some(name) => one(globals, name).await,
            None => all(globals).await,
        };
        self.watch.run(globals, read).await
    }
}

async fn all(globals: &Globals) -> Result<Frame, Failure> {
    let list = globals.client().deployments().await?;
    if globals.json() {
        return Ok(Frame::Json(show::json(&list.deployments)));
    }
    let cells = |row: &DeploymentRow| {
        let totals = row.totals.clone().unwrap_or_default();
        let problems: Vec<_> = row.problems.iter().map(|problem| problem.kind.as_str()).collect();
        let cells = [
            Some(row.name.clone()),
            row.health.map(|health| health.as_str().to_owned()),
            totals.records_in_per_second.map(rate),
            totals.records_out_per_second.map(rate),
            totals.lag_records.map(|lag| lag.to_string()),
            totals.watermark_delay_ms.map(show::span),
            totals.busy.map(percent),
            totals.backpressured.map(percent),
            totals.checkpoint_age_ms.map(show::span),
            Some(problems.join(",")),
        ];
        cells.map(Option::unwrap_or_default).to_vec()
    };
    let columns = [&["name", "health"][..], &FIGURES, &["checkpoint-age", "problems"]].concat();
    let optional = ["watermark-delay", "out/s", "backpressured", "checkpoint-age", "problems"];
    let table = Table::new(&columns, list.deployments.iter().map(cells).collect()).optional(&optional);
    let notes = list.unreadable.iter();
    let notes = notes.map(|name| format!("warning: cannot read deployment {name}: run metactl doctor"));
    Ok(Frame::Table(notes.fold(table, Table::note)))
}

async fn one(globals: &Globals, name: &str) -> Result<Frame, Failure> {
    let DeploymentMetrics { deployment, sample, .. } = globals.client().deployment_metrics(name).await?;
    Ok(match globals.json() {
        true => Frame::Json(json!({ "deployment": deployment, "sample": sample })),
        false => Frame::Report(report(&deployment, sample.as_ref())),
    })
}

fn report(row: &DeploymentRow, sample: Option<&Sample>) -> Report {
    let (state, tone) = match row.health {
        Some(DeploymentHealth::Healthy) => ("healthy".to_owned(), Some(Tone::Good)),
        Some(DeploymentHealth::Unhealthy) => ("unhealthy".to_owned(), Some(Tone::Bad)),
        _ => (row.status.as_str().to_ascii_lowercase().replace('-', " "), Some(Tone::Warning)),
    };
    // With the sample's time, a watch on a pipe prints once for each sample.
    let now_ms = sample.map_or_else(show::now_ms, |sample| sample.totals.at);
    let mut details: Vec<_> =
        row.problems.iter().map(|it| format!("problem: {}", it.describe(now_ms))).collect();
    let is_new = |reason: &&String| row.problems.iter().all(|problem| problem.cause != **reason);
    details.extend(row.waiting.iter().filter(is_new).map(|reason| format!("waiting: {reason}")));
    details.extend(sample.map_or_else(|| vec![format!("no sample: {}", row.why_not_sampled())], summary));
    let table = sample.filter(|sample| !sample.operators.is_empty()).map(|sample| {
        let columns = [&["subtasks"][..], &FIGURES, &["operator"]].concat();
        Table::new(&columns, sample.operators.iter().map(operator_cells).collect()).optional(&[
            "subtasks",
            "watermark-delay",
            "out/s",
        ])
    });
    Report { verdict: format!("deployment {} is {state}", row.name), tone, details, table }
}

/// Describes the whole job. A value that Flink does not report is left out, and so is a line without values.
fn summary(sample: &Sample) -> Vec<String> {
    let totals = &sample.totals;
    let line = |name: &str, parts: &[Option<String>]| {
        let parts: Vec<_> = parts.iter().flatten().map(String::as_str).collect();
        (!parts.is_empty()).then(|| format!("{name}: {}", parts.join(", ")))
    };
    let bottleneck = sample.operators.iter().find(|operator| operator.is_bottleneck);
    let records = [
        totals.records_in_per_second.map(|read| format!("{}/s in", rate(read))),
        totals.records_out_per_second.map(|written| format!("{}/s out", rate(written))),
        totals.lag_records.map(|lag| format!("lag {lag}")),
        totals.watermark_delay_ms.map(|delay| format!("watermark delay {}", show::span(delay))),
    ];
    let checkpoints = [
        totals.checkpoint_age_ms.map(|age| format!("the last completed {} ago", show::span(age))),
        totals.checkpoint_duration_ms.map(|duration| format!("took {}", show::span(duration))),
        totals.checkpoint_size_bytes.map(show::size),
        totals.failed_checkpoints.map(|failed| format!("{failed} failed")),
    ];
    let lines = [
        line("bottleneck", &[totals.busy.map(|_| bottleneck.map_or("none", |it| &it.name).to_owned())]),
        line("autoscaler", std::slice::from_ref(&sample.autoscaler)),
        line("records", &records),
        line("checkpoints", &checkpoints),
        line("restarts inside Flink", &[totals.restarts.map(|restarts| restarts.to_string())]),
        Some(format!("sampled: {}", show::time(totals.at))),
    ];
    lines.into_iter().flatten().collect()
}

fn operator_cells(operator: &OperatorSample) -> Vec<String> {
    let mut name = operator.name.clone();
    if operator.state != "RUNNING" {
        name += &format!(" ({})", operator.state.to_ascii_lowercase());
    }
    if operator.is_bottleneck {
        name += "  <- bottleneck";
    }
    let cells = [
        Some(match operator.needed_parallelism.filter(|needed| *needed != operator.parallelism) {
            Some(needed) => format!("{} (needs {needed})", operator.parallelism),
            None => operator.parallelism.to_string(),
        }),
        operator.records_in_per_second.map(rate),
        operator.records_out_per_second.map(rate),
        operator.lag_records.map(|lag| lag.to_string()),
        operator.watermark_delay_ms.map(show::span),
        operator.busy.map(percent),
        operator.backpressured.map(percent),
        Some(name),
    ];
    cells.map(Option::unwrap_or_default).to_vec()
}

/// Formats a rate so that a slow stream does not look like a stopped one.
fn rate(per_second: f64) -> String {
    let decimals = if per_second > 0.0 && per_second < 10.0 { 2 } else { 0 };
    format!("{per_second:.decimals$}")
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}
