//! Plots a deployment's samples as lines. A line has a gap where samples or their values are missing.

use std::fmt::Write as _;

use maud::{Html, html};
use records::progress::Totals;
use records::time::rfc3339;

use super::round_up;
use crate::console::html::format::{compact, duration, percent};

const TOP: f64 = 6.0;
const HEIGHT: f64 = 92.0;
/// The width of the coordinates of a line, which is stretched to that of the plot.
const WIDTH: f64 = 1000.0;
/// Samples that are further apart are not joined, as `DeploymentMetrics::history` defines.
const MAX_STEP_MS: u64 = 100_000;
/// The number of columns that have a tooltip.
const TOOLTIPS: u64 = 20;
/// The classes of a plot's lines, which differ in both colour and dashes.
const STYLES: [&str; 2] = ["first", "second"];

/// What the values of a plot measure.
#[derive(Clone, Copy)]
pub(in crate::console) enum Unit {
    PerSecond,
    Count,
    Millis,
    /// A share from 0 to 1.
    Ratio,
}

impl Unit {
    fn text(self, value: f64) -> String {
        match self {
            Self::PerSecond => format!("{}/s", compact(value)),
            Self::Count => compact(value),
            Self::Millis => duration(value as u64),
            Self::Ratio => percent(value),
        }
    }

    /// Returns the top of the axis, and the labels of its top, middle and bottom.
    fn axis(self, highest: f64) -> (f64, [String; 3]) {
        let times = [(8.64e7, " d"), (3.6e6, " h"), (6e4, " min"), (1e3, " s")];
        let (size, suffix) = match self {
            Self::PerSecond => (1.0, "/s"),
            Self::Count => (1.0, ""),
            Self::Millis => times.into_iter().find(|(size, _)| highest >= *size).unwrap_or((1.0, " ms")),
            Self::Ratio => return (1.0, [1.0, 0.5, 0.0].map(percent)),
        };
        let top = round_up((highest / size).ceil() as u64) as f64;
        (top * size, [top, top / 2.0, 0.0].map(|value| compact(value) + suffix))
    }
}

/// The name of a line, and its value in a sample.
pub(in crate::console) type Series = (&'static str, fn(&Totals) -> Option<f64>);

/// One plot.
pub(in crate::console) struct Plot {
    pub id: &'static str,
    pub title: &'static str,
    pub unit: Unit,
    /// One or two lines.
    pub series: &'static [Series],
    /// What the plot says if no sample has a value.
    pub absent: &'static str,
}

/// The samples of a span of time that ends now.
pub(in crate::console) struct Window<'a> {
    since_ms: u64,
    length_ms: u64,
    /// Oldest first.
    points: &'a [Totals],
    /// The latest sample, if it is recent.
    current: Option<&'a Totals>,
}

impl<'a> Window<'a> {
    pub(crate) fn new(
        history: &'a [Totals],
        current: Option<&'a Totals>,
        length_ms: u64,
        now_ms: u64,
    ) -> Self {
        let since_ms = now_ms.saturating_sub(length_ms);
        let points = &history[history.partition_point(|point| point.at < since_ms)..];
        Self { since_ms, length_ms, points, current }
    }

    /// Returns a time's position, from 0 to 1. Clocks of nodes differ, so a sample may be from the future.
    fn position(&self, at_ms: u64) -> f64 {
        (at_ms.saturating_sub(self.since_ms) as f64 / self.length_ms as f64).min(1.0)
    }

    /// Returns the SVG path of one series, on an axis from 0 to `top`.
    fn path(&self, value_of: fn(&Totals) -> Option<f64>, top: f64) -> String {
        let (mut path, mut previous_ms) = (String::new(), None);
        for point in self.points {
            let value = value_of(point);
            if let Some(value) = value {
                let (x, y) =
                    (WIDTH * self.position(point.at), HEIGHT * (1.0 - (value / top).clamp(0.0, 1.0)));
                let is_joined = previous_ms.is_some_and(|at| point.at.saturating_sub(at) <= MAX_STEP_MS);
                // A segment without length is drawn as a dot, so that a sample between two gaps is visible.
                let (before, after) = if is_joined { ("L", "") } else { ("M", "h0") };
                let _ = write!(path, "{before}{x:.0} {y:.1}{after}");
            }
            previous_ms = value.map(|_| point.at);
        }
        path
    }
}

/// Renders a plot, with its current values as the legend.
pub(in crate::console) fn render(plot: &Plot, window: &Window<'_>) -> Html {
    let values = plot.series.iter().flat_map(|(_, value_of)| window.points.iter().filter_map(value_of));
    html! {
        figure.plot id={ "plot-" (plot.id) } {
            figcaption {
                h3 { (plot.title) }
                ul.legend {
                    @for ((name, value_of), style) in plot.series.iter().zip(STYLES) {
                        @let value = window.current.and_then(value_of);
                        li {
                            svg aria-hidden="true" { path.line.(style) d="M1 6h16" {} }
                            (name) " " b { (value.map_or("–".to_owned(), |value| plot.unit.text(value))) }
                        }
                    }
                }
            }
            @match values.reduce(f64::max) {
                Some(highest) => (draw(plot, window, highest)),
                None => p.muted { (if window.points.is_empty() { "No samples in this period" } else { plot.absent }) },
            }
        }
    }
}

fn draw(plot: &Plot, window: &Window<'_>, highest: f64) -> Html {
    let (top, labels) = plot.unit.axis(highest);
    let minutes = window.length_ms / 60_000;
    let times = [
        ("0", "start", format!("{minutes} min ago")),
        ("50%", "middle", format!("{} min ago", minutes / 2)),
        ("100%", "end", "now".to_owned()),
    ];
    let summary =
        format!("{} in the last {minutes} minutes: at most {}", plot.title, plot.unit.text(highest));
    html! {
        svg.chart role="img" aria-label=(summary) height=(TOP + HEIGHT + 22.0) {
            @for ((label, class), share) in labels.iter().zip(["grid", "grid", "axis"]).zip([0.0, 0.5, 1.0]) {
                @let y = TOP + HEIGHT * share;
                line.(class) x1="0" x2="100%" y1=(y) y2=(y) {}
                text x="-8" y=(y + 4.0) text-anchor="end" { (label) }
            }
            @for (x, anchor, text) in times { text x=(x) y=(TOP + HEIGHT + 18.0) text-anchor=(anchor) { (text) } }
            svg y=(TOP) height=(HEIGHT) viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" {
                @for ((_, value_of), style) in plot.series.iter().zip(STYLES) {
                    path.line.(style) d=(window.path(*value_of, top)) {}
                }
                (tooltips(plot, window))
            }
        }
    }
}

/// Renders columns that show the values of their last sample under the pointer.
fn tooltips(plot: &Plot, window: &Window<'_>) -> Html {
    let column = |point: &Totals| ((window.position(point.at) * TOOLTIPS as f64) as u64).min(TOOLTIPS - 1);
    let width = WIDTH / TOOLTIPS as f64;
    html! {
        @for point in window.points.chunk_by(|a, b| column(a) == column(b)).filter_map(<[Totals]>::last) {
            rect x=(column(point) as f64 * width) width=(width) height=(HEIGHT) {
                title {
                    (rfc3339(point.at).split(['T', 'Z']).nth(1).unwrap_or_default()) " UTC"
                    @for (name, value_of) in plot.series {
                        @if let Some(value) = value_of(point) { ", " (name) " " (plot.unit.text(value)) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_gaps_where_samples_or_values_are_missing() {
        let points = [(0, Some(9.0)), (100, Some(0.0)), (200, Some(1.0)), (301, Some(1.0)), (310, None)];
        let history = points.into_iter().chain([(320, Some(0.5)), (2000, Some(7.0))]).map(|(at, busy)| {
            let mut totals = Totals::default();
            (totals.at, totals.busy) = (at * 1000, busy);
            totals
        });
        let history: Vec<_> = history.collect();
        let path = Window::new(&history, None, 1_000_000, 1_100_000).path(|totals| totals.busy, 1.0);
        assert_eq!(path, "M0 92.0h0L100 0.0M201 0.0h0M220 46.0h0M1000 0.0h0");
    }

    #[test]
    fn an_axis_has_round_labels_in_one_unit() {
        assert_eq!(Unit::Millis.axis(200_000.0).1, ["4 min", "2 min", "0 min"]);
        assert_eq!(Unit::PerSecond.axis(1500.0).1, ["2k/s", "1k/s", "0/s"]);
        assert_eq!(Unit::Count.axis(0.0).1, ["2", "1", "0"]);
        assert_eq!(Unit::Count.axis(u64::MAX as f64).1, ["18.4E", "9.2E", "0"]);
    }
}
