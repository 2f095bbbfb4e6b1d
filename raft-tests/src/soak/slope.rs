//! Whether a figure rises over the last three quarters of its samples.

use std::collections::BTreeMap;

use super::samples::{FIGURES, Sample};

/// What a figure may rise by, in percent of its mean an hour.
const ALLOWED: f64 = 2.0;

/// Prints the slope of every figure of every process, and of all together; the figures that rise. All together are judged:
/// when another one leads, some MiB and connections go from one to the other.
pub fn judge(of: &BTreeMap<String, Vec<Sample>>) -> Vec<&'static str> {
    println!("{:<12}{:<14}{:>10}{:>14}", "process", "figure", "mean", "% an hour");
    for (name, samples) in of {
        rising(name, samples);
    }
    rising("all", &together(of))
}

fn rising(name: &str, samples: &[Sample]) -> Vec<&'static str> {
    let settled = &samples[samples.len() / 4..];
    let rises = |(column, figure): (usize, &&'static str)| {
        let points: Vec<_> = settled.iter().map(|(at, figures)| (*at, figures[column])).collect();
        let (mean, slope) = an_hour(&points);
        println!("{name:<12}{figure:<14}{mean:>10.0}{slope:>+14.2}");
        (slope > ALLOWED).then_some(*figure)
    };
    FIGURES.iter().enumerate().filter_map(rises).collect()
}

/// The sums over all processes, which are looked at in turn.
fn together(of: &BTreeMap<String, Vec<Sample>>) -> Vec<Sample> {
    let mut sums: Vec<Sample> = Vec::new();
    for samples in of.values() {
        sums.resize(sums.len().max(samples.len()), Sample::default());
        for (sum, (at, figures)) in sums.iter_mut().zip(samples) {
            sum.0 = *at;
            sum.1.iter_mut().zip(figures).for_each(|(sum, figure)| *sum += figure);
        }
    }
    sums
}

/// The mean, and how much it rises, in percent of the mean an hour: the median of the slopes between any two samples
/// (Theil and Sen). Where a tooth or a peak of some minutes stands does not tilt it, as it does a line of least squares.
fn an_hour(points: &[(f64, f64)]) -> (f64, f64) {
    let mean = points.iter().map(|(_, value)| value).sum::<f64>() / points.len().max(1) as f64;
    let pairs =
        points.iter().enumerate().flat_map(|(at, from)| points[at + 1..].iter().map(move |to| (from, to)));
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
    fn a_line_has_its_slope_and_saw_teeth_have_none() {
        let rising: Vec<_> = (0..100).map(|n| (f64::from(n) * 36.0, 95.0 + f64::from(n) * 0.1)).collect();
        let (mean, slope) = an_hour(&rising);
        assert!((mean - 99.95).abs() < 0.01 && (slope - 10.0).abs() < 0.1, "{mean} {slope}");
        let teeth: Vec<_> = (0..=360).map(|n| (f64::from(n) * 10.0, 100.0 + f64::from(n % 6))).collect();
        assert!(an_hour(&teeth).1.abs() < ALLOWED / 10.0);
        assert_eq!(an_hour(&[]), (0.0, 0.0));
    }

    #[test]
    fn what_goes_from_one_to_another_does_not_rise_and_what_one_gains_does() {
        let looks = |at: &dyn Fn(f64) -> f64| -> Vec<Sample> {
            (0..360).map(|n| (f64::from(n) * 10.0, [at(f64::from(n)), 1.0, 1.0, 1.0])).collect()
        };
        let changed = |before: f64, after: f64| looks(&|n| if n < 200.0 { before } else { after });
        let leads = [("a".to_owned(), changed(56.0, 50.0)), ("b".to_owned(), changed(50.0, 56.0))];
        assert!(judge(&leads.into()).is_empty());
        let leaks = [("a".to_owned(), looks(&|_| 50.0)), ("b".to_owned(), looks(&|n| 50.0 + n / 100.0))];
        assert_eq!(judge(&leaks.into()), ["resident KiB"]);
    }

    /// As a log's next segment, which is there before the last one goes.
    #[test]
    fn peaks_do_not_tilt_it_but_hide_nothing() {
        let disk = |rise: f64| -> Vec<(f64, f64)> {
            let peak = |n: u32| if n % 84 >= 72 { 64.0 } else { 0.0 };
            (0..270).map(|n| (f64::from(n) * 10.0, 145.0 + peak(n) + f64::from(n) * rise)).collect()
        };
        assert!(an_hour(&disk(0.0)).1.abs() < 0.01);
        assert!(an_hour(&disk(0.02)).1 > ALLOWED);
    }
}
