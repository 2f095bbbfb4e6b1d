//! Notices when a drain or a rescale takes a TaskManager from an application. Flink reports that restart as a failure.

use std::time::Duration;

use records::record::Application;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Departures {
    /// The numbers of the TaskManagers at the last observation. One that fails keeps its number.
    known: Vec<u32>,
    last_at: Option<Instant>,
}

impl Departures {
    pub(crate) fn observe(&mut self, application: Option<&Application>) {
        let Some(application) = application else { return };
        if application.has_leaving_task_manager()
            || self.known.iter().any(|number| !application.task_managers.contains(number))
        {
            self.last_at = Some(Instant::now());
        }
        self.known.clone_from(&application.task_managers);
    }

    pub(crate) fn any_within(&self, time: Duration) -> bool {
        self.last_at.is_some_and(|at| at.elapsed() < time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_between_two_observations_is_a_departure_and_growth_is_none() {
        let mut departures = Departures::default();
        let seen = [vec![1], vec![1, 2], vec![2, 3]].map(|numbers| {
            let mut application = Application::default();
            application.task_managers = numbers;
            departures.observe(Some(&application));
            departures.any_within(Duration::MAX)
        });
        assert_eq!(seen, [false, false, true]);
    }
}
