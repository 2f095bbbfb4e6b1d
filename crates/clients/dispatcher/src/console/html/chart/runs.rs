//! Draws runs over time as stacked bars.

use maud::{Html, html};

use super::round_up;
use crate::console::context::Context;
use crate::console::data::run_counts::{Bucket, Period};
use crate::console::html::format::{number, utc};

const TOP: f64 = 22.0;
const HEIGHT: f64 = 128.0;
/// The name and the class of each of [`Bucket::counts`], from the bottom of a bar to its top.
const SERIES: [(&str, &str); 4] =
    [("finished", "good"), ("canceled", "neutral"), ("failed", "bad"), ("not ended", "active")];

pub(in crate::console) fn render(context: &Context, period: &Period, buckets: &[Bucket]) -> Html {
    let highest = buckets.iter().map(|bucket| bucket.counts.iter().sum()).max().unwrap_or(0);
    let scale = round_up(highest);
    let totals: [u64; 4] = std::array::from_fn(|at| buckets.iter().map(|bucket| bucket.counts[at]).sum());
    html! {
        svg.chart role="img" aria-label={ "Runs in the last " (period.name) ": " (describe(totals)) } height="172" {
            defs {
                pattern #hatch width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                    rect width="5" height="5" {}
                    line x1="0" y1="0" x2="0" y2="5" {}
                }
            }
            @for (y, value) in [(TOP, scale), (TOP + HEIGHT / 2.0, scale / 2)] {
                line.grid x1="0" x2="100%" y1=(y) y2=(y) {}
                text x="0" y=(y - 5.0) { (number(value)) }
            }
            line.axis x1="0" x2="100%" y1=(TOP + HEIGHT) y2=(TOP + HEIGHT) {}
            @for (at, bucket) in buckets.iter().enumerate() { (bar(context, bucket, at, buckets.len(), scale)) }
            text x="0" y="168" { (period.name) " ago" }
            text x="100%" y="168" text-anchor="end" { "now" }
        }
        ul.legend {
            @for ((name, class), total) in SERIES.into_iter().zip(totals) {
                li { svg aria-hidden="true" { rect.bar.(class) width="12" height="12" rx="2" {} } b { (number(total)) } " " (name) }
            }
        }
    }
}

/// Draws one bar. `actions.js` opens its URL on a click; the filters of the list offer the same to keyboards.
fn bar(context: &Context, bucket: &Bucket, at: usize, bars: usize, scale: u64) -> Html {
    // The first percents are left to the scale.
    let step = 95.0 / bars as f64;
    let (x, width) = (format!("{:.2}%", 5.0 + step * at as f64), format!("{:.2}%", step * 0.8));
    let (since, until) = (records::time::rfc3339(bucket.since_ms), records::time::rfc3339(bucket.until_ms));
    let mut y = TOP + HEIGHT;
    let segments =
        SERIES.iter().zip(bucket.counts).filter(|(_, count)| *count > 0).map(|((_, class), count)| {
            // One failure among thousands of runs must stay visible.
            let height = (HEIGHT * count as f64 / scale as f64).max(3.0);
            y -= height;
            (class, format!("{y:.1}"), format!("{height:.1}"))
        });
    html! {
        g data-href=(context.url_with("/ui/runs", &[("since", &since), ("until", &until)])) {
            title { "From " (utc(bucket.since_ms)) ": " (describe(bucket.counts)) }
            @for (class, y, height) in segments { rect.bar.(class) x=(x) y=(y) width=(width) height=(height) {} }
        }
    }
}

fn describe(counts: [u64; 4]) -> String {
    let parts = SERIES.iter().zip(counts).map(|((name, _), count)| format!("{} {name}", number(count)));
    parts.collect::<Vec<_>>().join(", ")
}
