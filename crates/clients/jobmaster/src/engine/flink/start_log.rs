//! Keeps Flink from logging a run's arguments, variables, JVM options and settings when it starts. Viewers read logs.

use std::path::Path;
use std::{fs, io};

use super::application::log4j::parse;

const LOG4J_FILES: [&str; 2] = ["log4j-cli.properties", "log4j-console.properties"];
const LOGBACK_FILES: [&str; 2] = ["logback.xml", "logback-console.xml"];

/// The loggers of those messages, from Flink 1.18 to 2.3.
const LOGGERS: [&str; 6] = [
    "org.apache.flink.client.cli.CliFrontend",
    "org.apache.flink.client.deployment.application.executors.EmbeddedExecutor",
    "org.apache.flink.client.python.PythonEnvUtils",
    "org.apache.flink.configuration.GlobalConfiguration",
    "org.apache.flink.runtime.entrypoint.ClusterEntrypoint",
    "org.apache.flink.runtime.taskexecutor.TaskManagerRunner",
];
/// The starts of the messages. Each option and each argument is a message of its own, indented by four spaces.
const MESSAGES: [&str; 7] = [
    " JVM Options:",
    " Program Arguments:",
    "    ",
    // The output of the JVMs that Flink's scripts have run. A properties file takes two backslashes for one.
    r"\\s*(Preconfiguration:|RESOURCE_PARAMS extraction logs)",
    "Loading (dynamic )?configuration property",
    "Starting Python process with environment variables",
    "Effective (executor |Flink )?[Cc]onfiguration",
];

/// True if the directory `conf` has a file that [`silence`] changes.
pub(super) fn is_configured(conf: &Path) -> bool {
    LOG4J_FILES.iter().chain(&LOGBACK_FILES).any(|name| conf.join(name).is_file())
}

/// Rewrites the logging configurations in an attempt's copy of Flink's configuration.
pub(super) fn silence(private: &Path) -> io::Result<()> {
    let rewrite = |name: &str, change: fn(&str) -> String| match fs::read(private.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        read => fs::write(private.join(name), change(&String::from_utf8_lossy(&read?))),
    };
    LOG4J_FILES.iter().try_for_each(|name| rewrite(name, with_filters))?;
    LOGBACK_FILES.iter().try_for_each(|name| rewrite(name, with_levels))
}

/// Adds a filter to each logger, so that its other messages, its level and its appenders stay.
fn with_filters(text: &str) -> String {
    let properties = parse(text);
    let list = |key: &str| properties.iter().rfind(|(found, _)| found == key).map(|(_, value)| value.clone());
    // If this key is present, Log4j reads only the loggers that it names.
    let mut listed = list("loggers");
    // The empty line ends a last line that is continued with a backslash.
    let mut text = format!("{text}\n\n");
    for (number, logger) in LOGGERS.into_iter().enumerate() {
        // Of two loggers with one name, Log4j would keep either.
        let mut named = properties.iter().filter(|(_, value)| value.trim() == logger);
        let existing = named.find_map(|(key, _)| key.strip_prefix("logger.")?.strip_suffix(".name"));
        let id = existing.map_or_else(|| format!("metastoreStart{number}"), str::to_owned);
        let regex = format!("(?s)({}).*", MESSAGES.join("|"));
        text += &format!("logger.{id}.name = {logger}\n");
        let filter = [
            ("type", "RegexFilter"),
            ("regex", &regex),
            ("useRawMsg", "false"),
            ("onMatch", "DENY"),
            ("onMismatch", "NEUTRAL"),
        ];
        text.extend(
            filter.map(|(key, value)| format!("logger.{id}.filter.metastoreStart.{key} = {value}\n")),
        );
        if let Some(listed) =
            listed.as_mut().filter(|listed| !listed.split(',').any(|known| known.trim() == id))
        {
            *listed += &format!(", {id}");
        }
    }
    text.extend(listed.map(|listed| format!("loggers = {listed}\n")));
    text
}

/// Logback filters by content only with a further library, so these loggers lose all their informational messages.
fn with_levels(text: &str) -> String {
    let Some((start, end)) = text.rsplit_once("</configuration") else { return text.to_owned() };
    let loggers = LOGGERS.map(|logger| format!("<logger name=\"{logger}\" level=\"WARN\"/>\n")).concat();
    format!("{start}{loggers}</configuration{end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logger_that_the_file_has_gets_the_filter_itself() {
        let own = format!("loggers = own\nlogger.own.name = {}\nlogger.own.level = DEBUG \\", LOGGERS[0]);
        let properties = std::collections::BTreeMap::from_iter(parse(&with_filters(&own)));
        assert_eq!(properties["logger.own.level"].trim(), "DEBUG");
        assert_eq!(properties["logger.own.filter.metastoreStart.onMatch"], "DENY");
        assert_eq!(properties.values().filter(|value| *value == LOGGERS[0]).count(), 1);
        assert_eq!(
            properties["loggers"],
            "own, metastoreStart1, metastoreStart2, metastoreStart3, metastoreStart4, metastoreStart5"
        );
    }

    #[test]
    fn the_levels_of_logback_come_last_and_so_win() {
        let text = with_levels("<configuration><root level=\"INFO\"/></configuration>\n");
        assert!(text.ends_with("TaskManagerRunner\" level=\"WARN\"/>\n</configuration>\n"), "{text}");
    }
}
