//! Suppresses repeats of a warning or an error, so that a retry loop logs changes of state and not every attempt.
//!
//! Two events are repeats if they have the same call site, fields and span fields. The first [`BURST`] are logged.
//! After that, one per [`WINDOW`] is logged, with the number left out in the field `suppressed`. An event with the
//! field `audit` is always logged.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;

/// Equal events that are logged before suppression starts, so that a state that returns is still seen.
const BURST: u32 = 3;
const WINDOW: Duration = Duration::from_secs(60);
/// Distinct events that are tracked. Further ones are logged without suppression.
const MAX_TRACKED: usize = 1024;

/// An event format that suppresses repeats.
pub(super) struct WithoutRepeats<F> {
    inner: F,
    format: LogFormat,
    seen: Mutex<Repeats<(Identifier, String)>>,
}

impl<F> WithoutRepeats<F> {
    /// Wraps `inner`, which writes lines in `format`.
    pub(super) fn new(inner: F, format: LogFormat) -> Self {
        Self { inner, format, seen: Mutex::new(Repeats(HashMap::new())) }
    }
}

impl<S, N, F> FormatEvent<S, N> for WithoutRepeats<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.fields().field("audit").is_some() {
            return self.inner.format_event(context, to, event);
        }
        let mut content = String::new();
        // openraft puts counters and log positions into its retry messages, so only the call site identifies them.
        if !metadata.target().starts_with("openraft") {
            context.format_fields(Writer::new(&mut content), event)?;
            for span in context.event_scope().into_iter().flatten() {
                if let Some(fields) = span.extensions().get::<FormattedFields<N>>() {
                    content.write_str(&fields.fields)?;
                }
            }
        }
        let admitted = self.seen.lock().admit((metadata.callsite(), content), Instant::now());
        let Some(suppressed) = admitted else { return Ok(()) };
        if suppressed == 0 {
            return self.inner.format_event(context, to, event);
        }
        let mut line = String::new();
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        writeln!(to, "{}", with_count(&line, self.format, suppressed))
    }
}

fn with_count(line: &str, format: LogFormat, suppressed: u64) -> String {
    let line = line.trim_end();
    match format {
        LogFormat::Text => format!("{line} suppressed={suppressed}"),
        LogFormat::Json => {
            format!("{},\"suppressed\":{suppressed}}}", line.strip_suffix('}').unwrap_or(line))
        }
    }
}

/// The events seen within the last [`WINDOW`].
struct Repeats<K>(HashMap<K, Seen>);

struct Seen {
    logged: u32,
    suppressed: u64,
    last_logged: Instant,
}

impl<K: Eq + std::hash::Hash> Repeats<K> {
    /// Returns `None` if the event is suppressed, else the number of repeats suppressed before it.
    fn admit(&mut self, key: K, now: Instant) -> Option<u64> {
        let expired = |seen: &Seen| now.duration_since(seen.last_logged) >= WINDOW;
        if self.0.len() >= MAX_TRACKED && !self.0.contains_key(&key) {
            self.0.retain(|_, seen| !expired(seen));
            if self.0.len() >= MAX_TRACKED {
                return Some(0);
            }
        }
        let seen = self.0.entry(key).or_insert(Seen { logged: 0, suppressed: 0, last_logged: now });
        if expired(seen) {
            if seen.suppressed == 0 {
                seen.logged = 0;
            }
        } else if seen.logged >= BURST {
            seen.suppressed += 1;
            return None;
        }
        seen.logged = seen.logged.saturating_add(1);
        seen.last_logged = now;
        Some(std::mem::take(&mut seen.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::super::output::Outputs;
    use super::*;

    #[test]
    fn a_retry_loop_logs_a_burst_and_then_one_line_per_window() {
        let (mut repeats, start) = (Repeats(HashMap::new()), Instant::now());
        let mut logged = |seconds: std::ops::Range<u64>| -> Vec<(u64, u64)> {
            seconds
                .filter_map(|at| Some((at, repeats.admit("down", start + Duration::from_secs(at))?)))
                .collect()
        };
        assert_eq!(logged(0..123), [(0, 0), (1, 0), (2, 0), (62, 59), (122, 59)]);
        assert_eq!(logged(300..310), [(300, 0), (301, 0), (302, 0)], "a later outage starts with a burst");
    }

    #[test]
    fn memory_is_bounded() {
        let (mut repeats, start) = (Repeats(HashMap::new()), Instant::now());
        assert!((0..2 * MAX_TRACKED).all(|key| repeats.admit(key, start) == Some(0)));
        assert_eq!(repeats.0.len(), MAX_TRACKED);
        repeats.admit(usize::MAX, start + WINDOW);
        assert_eq!(repeats.0.len(), 1);
    }

    #[test]
    fn only_equal_warnings_are_suppressed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let format = WithoutRepeats::new(tracing_subscriber::fmt::format(), LogFormat::Text);
        let outputs = Outputs::open(&[file.path().display().to_string()], &Default::default()).unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(outputs).event_format(format).finish();
        tracing::subscriber::with_default(subscriber, || {
            for n in 0..10 {
                tracing::warn!(error = "refused", "same-warning");
                tracing::warn!(target: "openraft::replication", n, "raft-retry");
                tracing::warn!(n, "other-field");
                tracing::info_span!("job", n).in_scope(|| tracing::warn!("other-span"));
                tracing::warn!(audit = true, "audit-event");
                tracing::info!("info-event");
            }
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        let texts = ["same-warning", "raft-retry", "other-field", "other-span", "audit-event", "info-event"];
        assert_eq!(texts.map(|text| log.matches(text).count()), [3, 3, 10, 10, 10, 10]);
        assert_eq!(log.lines().count(), 46);
    }

    #[test]
    fn the_count_is_a_field_in_both_formats() {
        assert_eq!(with_count("WARN down\n", LogFormat::Text, 7), "WARN down suppressed=7");
        assert_eq!(with_count("{\"span\":{}}\n", LogFormat::Json, 7), r#"{"span":{},"suppressed":7}"#);
    }
}
