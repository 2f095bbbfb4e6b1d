//! Formats log lines as JSON with etcd's field names, so that log collectors set up for etcd can read them.

use std::fmt;

use serde::ser::{SerializeMap as _, Serializer as _};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

type Map<'a> = serde_json::ser::Compound<'a, &'a mut Vec<u8>, serde_json::ser::CompactFormatter>;

/// Formats each event as one JSON object.
pub(super) struct Lines;

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut ts = String::new();
        SystemTime.format_time(&mut Writer::new(&mut ts))?;
        // The current span's fields were serialized as JSON when the span was created.
        let span = context.lookup_current().and_then(|span| {
            let extensions = span.extensions();
            serde_json::from_str(&extensions.get::<FormattedFields<N>>()?.fields).ok()
        });
        let line = line(&ts, event, span).map_err(|_| fmt::Error)?;
        writeln!(to, "{}", String::from_utf8_lossy(&line))
    }
}

fn line(ts: &str, event: &Event<'_>, span: Option<serde_json::Value>) -> serde_json::Result<Vec<u8>> {
    let mut message = Message(String::new());
    event.record(&mut message);
    let mut bytes = Vec::new();
    let mut json = serde_json::Serializer::new(&mut bytes);
    let mut map = json.serialize_map(None)?;
    map.serialize_entry("level", level(event.metadata().level()))?;
    map.serialize_entry("ts", ts)?;
    map.serialize_entry("caller", &caller(event.metadata()))?;
    map.serialize_entry("msg", &message.0)?;
    let mut rest = OtherFields { map, failed: None };
    event.record(&mut rest);
    let OtherFields { mut map, failed } = rest;
    failed.map_or(Ok(()), Err)?;
    if let Some(span) = span {
        map.serialize_entry("span", &span)?;
    }
    map.end()?;
    Ok(bytes)
}

fn level(level: &Level) -> &'static str {
    match *level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        // etcd has no level below debug.
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// Returns the event's source location as `CRATE/FILE:LINE`.
fn caller(metadata: &Metadata<'_>) -> String {
    let file = metadata.file().unwrap_or(metadata.target());
    let short = file.rsplit_once("/src/").map(|(before, file)| {
        let name = before.rsplit('/').next().unwrap_or(before);
        format!("{name}/{file}")
    });
    format!("{}:{}", short.as_deref().unwrap_or(file), metadata.line().unwrap_or(0))
}

/// Captures an event's message.
struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

/// Serializes an event's fields other than the message.
struct OtherFields<'a> {
    map: Map<'a>,
    failed: Option<serde_json::Error>,
}

impl OtherFields<'_> {
    fn put(&mut self, field: &Field, value: &(impl serde::Serialize + ?Sized)) {
        if field.name() != "message"
            && let Err(error) = self.map.serialize_entry(field.name(), value)
        {
            self.failed = Some(error);
        }
    }
}

impl Visit for OtherFields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, &value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, &value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, &value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, &value);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::fmt::MakeWriter;
    use tracing_subscriber::fmt::format::JsonFields;

    use super::*;

    #[derive(Clone, Default)]
    struct Kept(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Kept {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl<'a> MakeWriter<'a> for Kept {
        type Writer = Self;

        fn make_writer(&'a self) -> Self {
            self.clone()
        }
    }

    #[test]
    fn a_line_has_etcds_fields_first_and_then_its_own() {
        let kept = Kept::default();
        let lines = tracing_subscriber::fmt().fmt_fields(JsonFields::new()).event_format(Lines);
        tracing::subscriber::with_default(lines.with_writer(kept.clone()).finish(), || {
            let _job = tracing::info_span!("job", epoch = 7).entered();
            tracing::warn!(key = "a\"b", count = 3, on = true, why = ?Some(1), "two\nlines {}", 1);
        });
        let text = String::from_utf8(kept.0.lock().unwrap().clone()).unwrap();
        assert!(text.starts_with(r#"{"level":"warn","ts":"2"#) && text.ends_with("}\n"), "{text}");
        let line: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert!(line["caller"].as_str().unwrap().starts_with("server-runtime/telemetry/json.rs:"), "{text}");
        assert_eq!(line["msg"], "two\nlines 1");
        assert_eq!((&line["key"], &line["count"]), (&"a\"b".into(), &3.into()));
        assert_eq!((&line["on"], &line["why"]), (&true.into(), &"Some(1)".into()));
        assert_eq!(line["span"]["epoch"], 7);
    }
}
