//! Parses the five fields of a cron expression, and names the field in an error.
//!
//! If both day fields restrict the days, either one matches. Debian's cron and Kubernetes agree that `*/1` is no
//! restriction. They differ on `*/2`, which is one here, as in Kubernetes.

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};

/// The name and the values of each field.
const FIELDS: [(&str, &str); 5] = [
    ("minute", "0 to 59"),
    ("hour", "0 to 23"),
    ("day of the month", "1 to 31"),
    ("month", "1 to 12 or jan to dec"),
    ("day of the week", "0 to 7 or sun to sat"),
];
/// The indexes of the day of the month and the day of the week.
const DAYS: [usize; 2] = [2, 4];

pub(super) fn parse(mut fields: [&str; 5]) -> Result<Cron, String> {
    // The library takes only a plain `*` for every day.
    for index in DAYS {
        if is_every_day(fields[index]) && parse_alone(index, fields[index]).is_ok() {
            fields[index] = "*";
        }
    }
    parse_text(&fields.join(" ")).map_err(|error| {
        let mut fields = fields.into_iter().enumerate();
        let cause =
            fields.find_map(|(index, field)| Some(explain(index, field, &parse_alone(index, field).err()?)));
        cause.unwrap_or_else(|| error.to_string())
    })
}

/// Parses a name such as `@daily`.
pub(super) fn parse_name(name: &str) -> Result<Cron, String> {
    parse_text(name).map_err(|error| error.to_string())
}

/// Returns a warning if Debian's cron would require both day fields to match, where either one matches here.
pub(super) fn warning(cron: &str) -> Option<String> {
    let [_, _, day, _, weekday] = cron.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let is_either = !is_every_day(day) && !is_every_day(weekday) && !weekday.starts_with('+');
    (is_either && (day.starts_with('*') || weekday.starts_with('*'))).then(|| {
        format!(
            "cron: a day is due if it matches either {day} or {weekday}; to require both, as Debian's cron does, \
             write the day of the week as +{weekday}"
        )
    })
}

fn parse_text(expression: &str) -> Result<Cron, CronError> {
    // As in Vixie cron, `30 2,14 * * *` names fixed times. `0/15` is accepted for `*/15`.
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true).build();
    parser.parse(expression)
}

fn parse_alone(index: usize, field: &str) -> Result<Cron, CronError> {
    let mut fields = ["*"; 5];
    fields[index] = field;
    parse_text(&fields.join(" "))
}

/// True for a field that starts with a wildcard, and has one without a step or with a step of 1.
fn is_every_day(field: &str) -> bool {
    let is_whole = |item: &str| {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        matches!(range, "*" | "?" | "") && step.parse() == Ok(1)
    };
    field.starts_with(['*', '?', '/']) && field.split(',').any(is_whole)
}

fn explain(index: usize, field: &str, error: &CronError) -> String {
    let ((name, values), is_valid) = (FIELDS[index], |text: &str| parse_alone(index, text).is_ok());
    let is_value = |text: &str| {
        (text.parse::<u8>().is_ok() || text.len() == 3 && text.chars().all(char::is_alphabetic))
            && is_valid(text)
    };
    let is_reversed = |range: &&str| {
        !is_valid(range)
            && range.split_once('-').is_some_and(|(first, last)| is_value(first) && is_value(last))
    };
    match field.split([',', '/']).find(is_reversed) {
        Some(range) => format!(
            "the range {range} of the {name} is reversed: put the lower value first, or write two ranges with a comma"
        ),
        None => {
            let cause = error.to_string();
            let cause = cause.trim_start_matches("Component error: ").trim_end_matches('.');
            format!("the {name} takes {values}, with lists, ranges and steps ({cause})")
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_an_expression_that_debian_reads_differently_has_a_warning() {
        for (days, warns) in [
            ("*/2 * 1-5", true),
            ("1,15 * */2", true),
            ("*/2 * +1-5", false),
            ("1-31/2 * 1-5", false),
            ("*/1 * 1-5", false),
            ("*/2 * *", false),
        ] {
            assert_eq!(super::warning(&format!("0 0 {days}")).is_some(), warns, "{days}");
        }
    }
}
