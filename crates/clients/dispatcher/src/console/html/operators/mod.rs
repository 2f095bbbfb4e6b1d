//! Renders a job's operators as a table whose first column draws their graph, from the sources down to the sinks.

mod layout;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use maud::{Html, html};
use records::progress::OperatorSample;

use self::layout::Row;
use super::format::{compact, duration, percent, printable};
use super::state::badge;
use super::widgets::{card, meter, table};

/// The width of a lane, in pixels.
const LANE_WIDTH: usize = 26;
/// The lanes of a wider graph are drawn closer together.
const MAX_GRAPH_WIDTH: usize = 182;
/// The most inputs that the description of a vertex names.
const NAMED_INPUTS: usize = 3;

const COLUMNS: [&str; 9] = [
    "Flow",
    "Operator",
    "Busy",
    "~Backpressured",
    "~In/s",
    "~Out/s",
    "~Lag",
    "~Watermark delay",
    "~Subtasks",
];

/// Renders the card of the operators.
pub(in crate::console) fn render(operators: &[OperatorSample]) -> Html {
    let (mut indexes, mut inputs) = (BTreeMap::new(), Vec::<Vec<usize>>::new());
    for (index, operator) in operators.iter().enumerate() {
        inputs.push(operator.inputs.iter().filter_map(|id| indexes.get(id).copied()).collect());
        indexes.insert(&operator.id, index);
    }
    let rows = layout::rows(&inputs);
    let lanes = rows.iter().map(|row| row.lane + 1).max().unwrap_or(1);
    let rows = html! { @for row in &rows {
        @let operator = &operators[row.vertex];
        tr.bottleneck[operator.is_bottleneck] id={ "operator-" (row.vertex) } {
            td.flow { (flow(row, lanes, &describe_inputs(operators, &inputs[row.vertex]))) }
            (cells(operator))
        }
    } };
    let aside = html! {
        @match operators.iter().position(|operator| operator.is_bottleneck) {
            Some(index) => a.clipped href={ "#operator-" (index) } { "Bottleneck: " bdi { (name(&operators[index])) } },
            None => span.muted { "No bottleneck" },
        }
    };
    card("operators", "Operators", aside, table("Graph of operators", &COLUMNS, rows))
}

fn name(operator: &OperatorSample) -> String {
    printable(operator.name.as_bytes(), &[])
}

fn describe_inputs(operators: &[OperatorSample], inputs: &[usize]) -> String {
    let names: Vec<_> = inputs.iter().take(NAMED_INPUTS).map(|input| name(&operators[*input])).collect();
    match inputs.len() {
        0 => "A source".to_owned(),
        1..=NAMED_INPUTS => format!("Reads from {}", names.join("; ")),
        all => format!("Reads from {}, and {} more", names.join("; "), all - NAMED_INPUTS),
    }
}

/// Draws one row of the graph, which is stretched to the row's height. Lanes are 2 units apart, and the row is 4 high.
fn flow(row: &Row, lanes: usize, description: &str) -> Html {
    let x = |lane: &usize| 2 * lane + 1;
    let (own, mut edges) = (x(&row.lane), String::new());
    for lane in row.passing.iter().map(x) {
        let _ = write!(edges, "M{lane} 0V4");
    }
    for (lanes, y) in [(&row.incoming, 0), (&row.outgoing, 4)] {
        for lane in lanes.iter().map(x) {
            let _ = write!(edges, "M{lane} {y}Q{lane} 2 {own} 2");
        }
    }
    let width = (lanes * LANE_WIDTH).min(MAX_GRAPH_WIDTH);
    html! {
        // The drawing is positioned absolutely, so this gives the cell its width.
        svg width=(width) height="0" aria-hidden="true" {}
        svg.graph role="img" width=(width) viewBox={ "0 0 " (2 * lanes) " 4" } preserveAspectRatio="none" {
            title { (description) }
            path d=(edges) {}
            path.vertex d={ "M" (own) " 2h0" } {}
            @if row.incoming.is_empty() { path.source d={ "M" (own) " 2h0" } {} }
        }
    }
}

fn cells(operator: &OperatorSample) -> Html {
    let share = |name, share: Option<f64>| match share {
        Some(share) => meter(name, (share * 100.0).round() as u64, 100, &percent(share)),
        None => html! { span.muted { "–" } },
    };
    let figures = [
        ("in", operator.records_in_per_second.map(compact), "/s"),
        ("out", operator.records_out_per_second.map(compact), "/s"),
        ("lag", operator.lag_records.map(|lag| compact(lag as f64)), ""),
        ("watermark delay", operator.watermark_delay_ms.map(duration), ""),
    ];
    let backpressured = [("backpressured", operator.backpressured.map(percent), "")];
    let known = figures.iter().chain(&backpressured);
    let known =
        known.filter_map(|(name, value, package)| Some(format!("{name} {}{package}", value.as_ref()?)));
    html! {
        td.name {
            bdi { (name(operator)) }
            @if operator.is_bottleneck { " " (badge("bottleneck")) }
            @if operator.state != "RUNNING" { " " (badge(&operator.state)) }
            small.narrow { (known.collect::<Vec<_>>().join(", ")) }
        }
        td { (share("Busy", operator.busy)) }
        td.wide.backpressured { (share("Backpressured", operator.backpressured)) }
        @for (_, value, _) in &figures {
            td.wide.nowrap { @if let Some(value) = value { (value) } @else { span.muted { "–" } } }
        }
        td.wide {
            (operator.parallelism)
            @if let Some(needed) = operator.needed_parallelism.filter(|needed| *needed != operator.parallelism) {
                span.muted { " (needs " (needed) ")" }
            }
        }
    }
}
