//! Recognizes the settings with which two generations of an application cannot share a node.

use std::collections::BTreeMap;

/// A range with fewer ports may be just enough for one generation.
const MIN_PORTS: u32 = 16;
/// The parts of JVM options that open a port.
const JVM_OPTIONS: [&str; 3] = ["jmxremote.port=", "jdwp", "jmx_prometheus_javaagent"];

/// Returns the key that makes the processes listen on a fixed port, or on one of a few. Flink does not try again if the
/// port of a reporter is in use, and the job then has no metrics.
pub fn fixed_port(settings: &BTreeMap<String, String>) -> Option<&str> {
    let is_narrow =
        |ports: &str| match ports.split_once('-').map(|(a, b)| (a.trim().parse::<u32>(), b.trim().parse())) {
            Some((Ok(first), Ok(last))) => first.saturating_add(MIN_PORTS - 1) > last,
            _ => ports.trim() != "0",
        };
    let is_fixed = |key: &str, value: &str| match key.strip_suffix(".factory.class") {
        Some(reporter) if key.starts_with("metrics.reporter.") => {
            let ports = settings.get(&format!("{reporter}.port"));
            (value.contains(".PrometheusReporterFactory") && ports.is_none_or(|ports| is_narrow(ports)))
                || (value.contains(".JMXReporterFactory") && ports.is_some_and(|ports| is_narrow(ports)))
        }
        _ => is_jvm_port(key, value),
    };
    settings.iter().find(|(key, value)| is_fixed(key, value)).map(|(key, _)| key.as_str())
}

/// Returns the key that opens a port without which a JVM does not start at all.
pub fn jvm_port(settings: &BTreeMap<String, String>) -> Option<&str> {
    settings.iter().find(|(key, value)| is_jvm_port(key, value)).map(|(key, _)| key.as_str())
}

fn is_jvm_port(key: &str, value: &str) -> bool {
    key.starts_with("env.java.") && JVM_OPTIONS.iter().any(|part| value.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reporter_that_listens_needs_a_wide_range() {
        for (factory, ports, is_fixed) in [
            ("Prometheus", None, true),
            ("Prometheus", Some("9249-9250"), true),
            ("Prometheus", Some("9249 - 9264"), false),
            ("Prometheus", Some("0"), false),
            ("JMX", None, false),
            ("JMX", Some("8789"), true),
            ("StatsD", Some("8125"), false),
        ] {
            let factory =
                ("metrics.reporter.a.factory.class".into(), format!("org.{factory}ReporterFactory"));
            let ports = ports.map(|ports| ("metrics.reporter.a.port".to_owned(), ports.to_owned()));
            let settings = ports.into_iter().chain([factory]).collect();
            assert_eq!(fixed_port(&settings).is_some(), is_fixed, "{settings:?}");
        }
    }
}
