//! Decides that the TaskManagers of an application can never start.

use super::TaskManagerRow;
use crate::record::{Application, Exit, ExitClass};

/// How often each TaskManager must have failed in a row. The delays between these attempts add up to 2 s.
const FAILED_STARTS: u32 = 5;

/// Returns the failure of an application whose TaskManagers all keep exiting, if none has ever registered. One that has
/// registered proves the run's settings, so any later fault may be a node's, and may pass.
pub fn start_failure(application: &Application, rows: &[TaskManagerRow]) -> Option<Exit> {
    let keeps_exiting = |row: &TaskManagerRow| {
        row.failures >= FAILED_STARTS
            && row.exit.as_ref().is_some_and(|exit| exit.known_class() != Some(ExitClass::Killed))
    };
    if application.has_had_task_manager
        || rows.len() < application.task_managers.len()
        || !rows.iter().all(keeps_exiting)
    {
        return None;
    }
    let first = rows.first()?;
    // A status shows only the first line, so that has the cause. The indented lines have the remedy.
    let cause = first.failure.as_deref().unwrap_or_default();
    let headline = format!("{} failed to start {FAILED_STARTS} times in a row: {cause}", first.name);
    let details = first.exit.as_ref()?.text.lines().filter(|line| line.starts_with(' '));
    let text = details.fold(headline, |text, line| format!("{text}\n{line}"));
    Some(Exit { class: Some(ExitClass::NoTaskManager.to_string()), text, ..Exit::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::JobId;
    use crate::record::JobState;

    fn row(failures: u32, class: &str) -> TaskManagerRow {
        TaskManagerRow {
            name: "taskmanager-1".into(),
            job: JobId::from_random(1),
            state: JobState::Restarting,
            node: None,
            attempt: failures,
            failures,
            failure: Some("small".into()),
            exit: Some(Exit { class: Some(class.into()), text: "small\n  raise".into(), ..Exit::default() }),
            started_at_ms: 0,
            waiting: None,
            local_state_bytes: 0,
        }
    }

    fn of_two() -> Application {
        Application { task_managers: vec![1, 2], ..Application::default() }
    }

    #[test]
    fn an_application_fails_with_the_cause_once_all_task_managers_keep_exiting() {
        let exit = start_failure(&of_two(), &[row(5, "MAIN_FAILED"), row(6, "MAIN_FAILED")]).unwrap();
        assert_eq!(exit.text, "taskmanager-1 failed to start 5 times in a row: small\n  raise");
    }

    #[test]
    fn an_application_continues_while_one_task_manager_may_still_start() {
        for other in [Some(row(4, "MAIN_FAILED")), Some(row(9, "KILLED")), None] {
            let rows = Vec::from_iter([row(9, "MAIN_FAILED")].into_iter().chain(other));
            assert_eq!(start_failure(&of_two(), &rows), None, "{rows:?}");
        }
        assert_eq!(start_failure(&Application::default(), &[]), None);
    }

    #[test]
    fn an_application_that_has_had_a_task_manager_never_fails_for_them() {
        let application = Application { has_had_task_manager: true, ..of_two() };
        assert_eq!(start_failure(&application, &[row(99, "MAIN_FAILED"), row(99, "MAIN_FAILED")]), None);
    }
}
