//! Keeps the latest sample of each job that this node owns, for dispatchers to collect.

use std::collections::HashMap;

use client_runtime::node_api::{JobSample, JobSamples};
use parking_lot::Mutex;
use records::JobId;
use records::progress::Sample;
use tokio::time::Instant;

/// A sample with its number and the time at which it was taken.
type Numbered = (u64, Instant, Sample);

/// The number of the last sample, and each job's latest.
#[derive(Default)]
pub(crate) struct Samples(Mutex<(u64, HashMap<JobId, Numbered>)>);

/// Publishes the samples of one job, and withdraws the last one when it is dropped.
pub(crate) struct Publisher<'a> {
    samples: &'a Samples,
    job: &'a JobId,
}

impl Samples {
    pub(crate) fn publisher<'a>(&'a self, job: &'a JobId) -> Publisher<'a> {
        Publisher { samples: self, job }
    }

    /// Returns the samples whose number is above `after`. A number that is not yet reached is of an earlier process.
    pub(crate) fn after(&self, after: u64) -> JobSamples {
        let (last, samples) = &*self.0.lock();
        let newer = samples.iter().filter(|(_, (number, ..))| *number > after || after > *last);
        let samples = newer.map(|(job, (_, at, sample))| JobSample {
            job: job.clone(),
            age_ms: at.elapsed().as_millis() as u64,
            sample: sample.clone(),
        });
        JobSamples { last: *last, samples: samples.collect() }
    }
}

impl Publisher<'_> {
    pub(crate) fn publish(&self, sample: Sample) {
        let (last, samples) = &mut *self.samples.0.lock();
        *last += 1;
        samples.insert(self.job.clone(), (*last, Instant::now(), sample));
    }
}

impl Drop for Publisher<'_> {
    fn drop(&mut self) {
        self.samples.0.lock().1.remove(self.job);
    }
}
