//! Detects resource leaks: metrics that grow too fast. The first quarter of the samples is warm-up, and is ignored.

use std::collections::BTreeMap;

use super::samples::{METRICS, Sample}; // A sample is the time in seconds, and a value for each metric.

/// The most that a metric may grow, in percent of its mean per hour.
const MAX_GROWTH_PERCENT: f64 = 2.0;

/// Prints the growth of each metric, for each process and in total, and returns the metrics whose total grows too fast.
/// Only totals count, because a leader change moves memory and connections between processes.
pub fn find_leaks(by_process: &BTreeMap<String, Vec<Sample>>) -> Vec<&'static str> {
    println!("{:<12}{:<14}{:>10}{:>14}", "process", "figure", "mean", "% an hour");
    for (name, samples) in by_process {
        report_growth(name, samples);
    }
    report_growth("all", &totals(by_process))
}

fn report_growth(name: &str, samples: &[Sample]) -> Vec<&'static str> {
    let after_warm_up = &samples[samples.len() / 4..];
    let leaking_metric = |(column, metric): (usize, &&'static str)| {
        let points: Vec<_> = after_warm_up.iter().map(|(time, metrics)| (*time, metrics[column])).collect();
        let (mean, slope) = mean_and_growth(&points);
        println!("{name:<12}{metric:<14}{mean:>10.0}{slope:>+14.2}");
        (slope > MAX_GROWTH_PERCENT).then_some(*metric)
    };
    METRICS.iter().enumerate().filter_map(leaking_metric).collect()
}

/// Sums the n-th samples of all processes, which are taken at the same time.
fn totals(by_process: &BTreeMap<String, Vec<Sample>>) -> Vec<Sample> {
    let mut sums: Vec<Sample> = Vec::new();
    for samples in by_process.values() {
        sums.resize(sums.len().max(samples.len()), Sample::default());
        for (sum, (time, metrics)) in sums.iter_mut().zip(samples) {
            sum.0 = *time;
            sum.1.iter_mut().zip(metrics).for_each(|(sum, metric)| *sum += metric);
        }
    }
    sums
}

/// Returns the mean of `(seconds, value)` points, and their growth in percent of the mean per hour. The growth is the median
/// slope over all pairs of points (Theil-Sen). Unlike least squares, it is robust against sawtooth patterns and short peaks.
fn mean_and_growth(points: &[(f64, f64)]) -> (f64, f64) {
    let mean = points.iter().map(|(_, value)| value).sum::<f64>() / points.len().max(1) as f64;
    let pairs =
        points.iter().enumerate().flat_map(|(i, from)| points[i + 1..].iter().map(move |to| (from, to)));
    let mut slopes: Vec<f64> = pairs.map(|(from, to)| (to.1 - from.1) / (to.0 - from.0)).collect();
    slopes.sort_by(f64::total_cmp);
    match slopes.get(slopes.len() / 2) {
        Some(slope) if mean != 0.0 => (mean, slope * 3600.0 / mean * 100.0),
        _ => (mean, 0.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rise_counts_as_growth_but_a_sawtooth_does_not() {
        // The series rises by 10 within an hour, around a mean of 100.
        let rising: Vec<_> = (0..100).map(|n| (f64::from(n) * 36.0, 95.0 + f64::from(n) * 0.1)).collect();
        let (mean, slope) = mean_and_growth(&rising);
        assert!((mean - 99.95).abs() < 0.01 && (slope - 10.0).abs() < 0.1, "{mean} {slope}");
        let sawtooth: Vec<_> = (0..=360).map(|n| (f64::from(n) * 10.0, 100.0 + f64::from(n % 6))).collect();
        assert!(mean_and_growth(&sawtooth).1.abs() < MAX_GROWTH_PERCENT / 10.0);
        assert_eq!(mean_and_growth(&[]), (0.0, 0.0));
    }

    #[test]
    fn a_growing_total_is_a_leak_but_a_shift_between_processes_is_not() {
        let series = |value_at: &dyn Fn(f64) -> f64| -> Vec<Sample> {
            (0..360).map(|n| (f64::from(n) * 10.0, [value_at(f64::from(n)), 1.0, 1.0, 1.0])).collect()
        };
        let changed = |before: f64, after: f64| series(&|n| if n < 200.0 { before } else { after });
        let leader_change = [("a".to_owned(), changed(56.0, 50.0)), ("b".to_owned(), changed(50.0, 56.0))];
        assert!(find_leaks(&leader_change.into()).is_empty());
        let leaks = [("a".to_owned(), series(&|_| 50.0)), ("b".to_owned(), series(&|n| 50.0 + n / 100.0))];
        assert_eq!(find_leaks(&leaks.into()), ["resident KiB"]); // The first metric.
    }

    /// Disk usage peaks when a WAL segment is allocated before the previous one is deleted.
    #[test]
    fn peaks_neither_cause_nor_hide_growth() {
        let disk = |rise: f64| -> Vec<(f64, f64)> {
            let peak = |n: u32| if n % 84 >= 72 { 64.0 } else { 0.0 }; // 12 of every 84 samples.
            (0..270).map(|n| (f64::from(n) * 10.0, 145.0 + peak(n) + f64::from(n) * rise)).collect()
        };
        assert!(mean_and_growth(&disk(0.0)).1.abs() < 0.01);
        assert!(mean_and_growth(&disk(0.02)).1 > MAX_GROWTH_PERCENT);
    }
}
