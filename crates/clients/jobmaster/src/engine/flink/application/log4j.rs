//! Makes a JobManager or a TaskManager log only to stdout, which the job guard masks and bounds.
//!
//! Flink's own configuration also writes the whole log to the file `log.file`, and keeps a gigabyte of it.

use std::path::Path;
use std::{fs, io};

pub(super) const FILE: &str = "log4j-console.properties";
const LOG_FILE: &str = "${sys:log.file}";
/// Flink's own log tab shows `log.file` to those who reach it without a dispatcher of this release. No logger uses this
/// appender, so the file has only its header.
const NOTICE: &str = "\
appender.metastoreNotice.name = MetastoreNotice
appender.metastoreNotice.type = File
appender.metastoreNotice.fileName = ${sys:log.file}
appender.metastoreNotice.layout.type = PatternLayout
appender.metastoreNotice.layout.header = This process logs to stdout. Read it with `metactl job logs`.%n
";

/// Rewrites the logging configuration in the directory `private`, if it has one.
pub(super) fn log_to_stdout(private: &Path) -> io::Result<()> {
    let path = private.join(FILE);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        read => fs::write(&path, without_log_file(&String::from_utf8_lossy(&read?))),
    }
}

/// Turns each appender of `log.file` into a console appender, so that no logger loses its output. The root logger stops
/// using it if it has another console appender.
fn without_log_file(text: &str) -> String {
    let mut properties = parse(text);
    let files = appenders(&properties, "fileName", LOG_FILE);
    if files.is_empty() {
        return text.to_owned();
    }
    let is_of_root =
        |key: &str| key == "rootLogger" || (key.starts_with("rootLogger.") && key.ends_with(".ref"));
    let names = |value: &str| Vec::from_iter(value.split(',').map(|name| name.trim().to_owned()));
    let of_root =
        Vec::from_iter(properties.iter().filter(|it| is_of_root(&it.0)).flat_map(|it| names(&it.1)));
    let has_console =
        appenders(&properties, "type", "console").iter().any(|(_, name)| of_root.contains(name));
    for (prefix, name) in files {
        let is_kept =
            |rest: &str| rest == "name" || rest.starts_with("layout.") || rest.starts_with("filter.");
        properties.retain(|(key, _)| key.strip_prefix(&prefix).is_none_or(is_kept));
        properties.push((format!("{prefix}type"), "Console".into()));
        let mut references = Vec::new();
        for (key, value) in properties.iter_mut().filter(|(key, _)| has_console && is_of_root(key)) {
            match key.strip_suffix("ref") {
                Some(reference) => references.extend((*value == name).then(|| reference.to_owned())),
                // The short form is a level followed by appenders.
                None => *value = Vec::from_iter(names(value).into_iter().filter(|it| *it != name)).join(", "),
            }
        }
        properties.retain(|(key, _)| !references.iter().any(|reference| key.starts_with(reference)));
    }
    properties.iter().map(|(key, value)| format!("{key} = {value}\n")).chain([NOTICE.to_owned()]).collect()
}

/// Returns the keys and values of a Java properties file. Escapes stay as they are.
pub(in crate::engine::flink) fn parse(text: &str) -> Vec<(String, String)> {
    let (mut properties, mut lines) = (Vec::new(), text.lines().map(str::trim_start));
    while let Some(first) = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '!'])) {
        let mut line = first.to_owned();
        while (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            line.pop();
            line += lines.next().unwrap_or_default();
        }
        let (key, rest) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
        let rest = rest.trim_start();
        properties
            .push((key.to_owned(), rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start().to_owned()));
    }
    properties
}

/// Returns the key prefix and the name of each appender whose `attribute` has this value.
fn appenders(properties: &[(String, String)], attribute: &str, wanted: &str) -> Vec<(String, String)> {
    let matching = properties.iter().filter(|(_, value)| value.trim().eq_ignore_ascii_case(wanted));
    let found = matching.filter_map(|(key, _)| {
        let (id, _) =
            key.strip_prefix("appender.")?.split_once('.').filter(|(_, rest)| *rest == attribute)?;
        let (_, name) = properties.iter().rfind(|(key, _)| *key == format!("appender.{id}.name"))?;
        Some((format!("appender.{id}."), name.trim().to_owned()))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONSOLE: &str = "appender.c.name = C\nappender.c.type = CONSOLE\n";
    const ROLLING: &str = "# A comment \\\nappender.r.name=R\r\nappender.r.type: RollingFile\n\
                           appender.r.fileName = ${sys:log.file} \nappender.r.policies.size.size = 100MB\n\
                           appender.r.layout.pattern = %d \\\n   %m%n\n";
    const CONVERTED: &str =
        "appender.r.name = R\nappender.r.layout.pattern = %d %m%n\nappender.r.type = Console\n";

    #[test]
    fn the_root_logger_writes_each_line_to_stdout_once() {
        for (root, expected) in [
            (
                "rootLogger.appenderRef.a.ref = C\nrootLogger.appenderRef.b.ref = R\nrootLogger.appenderRef.b.level = WARN\n",
                "rootLogger.appenderRef.a.ref = C\n",
            ),
            ("rootLogger = INFO,R, C\n", "rootLogger = INFO, C\n"),
            ("rootLogger.appenderRef.b.ref = R\n", "rootLogger.appenderRef.b.ref = R\n"),
            ("rootLogger = INFO, R\n", "rootLogger = INFO, R\n"),
        ] {
            let rewritten = without_log_file(&[root, CONSOLE, ROLLING].concat());
            assert_eq!(rewritten, [expected, CONSOLE, CONVERTED, NOTICE].concat());
        }
    }

    #[test]
    fn another_file_of_the_operator_stays() {
        let own = ROLLING.replace("log.file}", "log.file}.audit");
        assert_eq!(without_log_file(&own), own);
    }
}
