//! Keeps what this dispatcher knows of each deployment and schedule by name: its metrics, and a deployment's samples.
//!
//! A line of the metrics is formatted when its record or its sample changes, so that a scrape only copies text.

mod deployments;
mod lines;
mod schedules;

use kv_types::Revision;
use parking_lot::{Mutex, MutexGuard};
use records::View;
use records::audience::Audience;

use self::deployments::DeploymentSeries;
use self::lines::Exposition;
use self::schedules::ScheduleSeries;

/// The series of all deployments and schedules.
#[derive(Default)]
pub(crate) struct NamedSeries(Mutex<Series>);

/// The series as of one view.
#[derive(Default)]
pub(crate) struct Series {
    revision: Revision,
    pub deployments: DeploymentSeries,
    schedules: ScheduleSeries,
}

impl NamedSeries {
    /// Returns the series of this view or a later one. The view must have the deployments and the schedules.
    pub(crate) fn at(&self, view: &View) -> MutexGuard<'_, Series> {
        let mut series = self.0.lock();
        if view.revision() > series.revision {
            series.revision = view.revision();
            series.deployments.update(view);
            series.schedules.update(view);
        }
        series
    }

    /// Appends the metrics of the last view, in the OpenMetrics format or in Prometheus's text format.
    pub(crate) fn write(&self, is_open_metrics: bool, audience: Audience, now_ms: u64, out: &mut Vec<u8>) {
        let (series, mut out) = (self.0.lock(), Exposition { out, is_open_metrics, audience });
        series.deployments.write(&mut out, now_ms);
        series.schedules.write(&mut out, now_ms);
    }
}
