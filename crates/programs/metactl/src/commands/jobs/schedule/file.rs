//! Reads the settings in a schedule's file.

use ctl_client::{exit::Failure, show};
use records::Rejection;
use records::record::{Overlap, SchedulePolicy};
use records::schedules::Timetable;

use crate::commands::jobs::job_file::{Entry, Settings};

impl Settings for SchedulePolicy {
    const KIND: &str = "schedule";
    const KEYS: &[&str] = &[
        "name",
        "team",
        "cron",
        "time-zone",
        "overlap",
        "catch-up-window",
        "catch-up-runs",
        "catch-up-after-restore",
        "run",
    ];
    const REQUIRED: &[&str] = &["cron"];

    fn check_name(name: &str) -> Result<(), Rejection> {
        records::schedules::check_name(name)
    }

    fn unsupported(key: &str) -> Option<&'static str> {
        ["after", "before", "depends-on", "depends_on", "needs", "steps"]
            .contains(&key)
            .then_some("a schedule has no dependent steps: use Airflow to run one job after another")
    }

    fn set(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        let check = |cron: &str, zone: &str| {
            let upcoming = Timetable::parse(cron, zone).and_then(|table| table.upcoming(show::now_ms(), 1));
            upcoming.map(drop).map_err(|error| entry.at_line(error))
        };
        match entry.key() {
            "cron" => {
                self.cron = entry.text()?.split_whitespace().collect::<Vec<_>>().join(" ");
                check(&self.cron, "UTC")?;
            }
            "time-zone" => {
                self.time_zone = entry.text()?;
                check("@daily", &self.time_zone)?;
            }
            "overlap" => {
                let rules = [Overlap::Skip, Overlap::Allow, Overlap::Queue, Overlap::Replace];
                self.overlap = rules[entry.one_of(&["skip", "allow", "queue", "replace"])?];
            }
            "catch-up-window" => self.catch_up_window = entry.parsed()?,
            "catch-up-runs" => self.catch_up_runs = entry.count()?,
            "catch-up-after-restore" => self.catch_up_after_restore = entry.one_of(&["false", "true"])? == 1,
            _ => {}
        }
        self.check_catch_up().map_err(|error| entry.at_line(error))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::commands::jobs::job_file::JobFile;

    fn parse(lines: &str) -> Result<SchedulePolicy, String> {
        let text = format!("name: a\nrun: {{jar: 00000000-0000-4000-8000-000000000000_a.jar}}\n{lines}\n");
        JobFile::parse(Path::new("s.yaml"), &text)
            .map(|file| file.settings)
            .map_err(|failure| failure.to_string())
    }

    #[test]
    fn an_error_names_its_line() {
        let policy = parse("cron: 30  2 * * *\noverlap: Queue").unwrap();
        assert_eq!((policy.cron.as_str(), policy.overlap), ("30 2 * * *", Overlap::Queue));
        for (lines, error) in [
            ("", "s.yaml: the key cron is missing"),
            ("cron: 30 2 * *", "s.yaml:3: cron: expected five fields"),
            ("cron: 0 0 31 4 *", "s.yaml:3: cron: it is never due"),
            ("time-zone: Berlin", "s.yaml:3: time-zone: expected an IANA name"),
            ("timezone: UTC", "s.yaml:3: unknown key \"timezone\"; did you mean time-zone?"),
            (
                "after: daily",
                "s.yaml:3: unknown key \"after\"; a schedule has no dependent steps: use Airflow",
            ),
            ("catch-up-window: 1s", "s.yaml:3: catch-up-window: expected 10s to 365d"),
        ] {
            let found = parse(lines).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
        for unquoted in ["cron: */5 * * * *", "cron: * * * * *", "cron: @daily"] {
            let found = parse(unquoted).unwrap_err();
            assert!(found.starts_with("s.yaml:3: ") && found.ends_with("put the value in quotes"), "{found}");
        }
        let found = parse("cron: 0 0 * * *\nx: [--date, ${date}]").unwrap_err();
        assert!(found.ends_with("put the value in quotes"), "{found}");
    }
}
