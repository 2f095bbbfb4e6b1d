//! Examines what the start of a JVM does not show of an installation of Flink, and chooses the JVM options for its test.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use records::applications::jvm_port;

use crate::engine::flink::conf::{self, Setting};
use crate::engine::flink::installations::line_of;
use crate::engine::flink::submission::configuration;
use crate::engine::process::find_program;

/// The script that starts the JVM of a JobManager or a TaskManager. It treats JVM options differently from `bin/flink`.
pub(super) const CONSOLE: &str = "bin/flink-console.sh";
/// The starts of the names of Flink's own JARs. A JVM ignores any other damaged JAR until a job needs it.
const OWN_JARS: [&str; 4] = ["flink-dist", "flink-table-", "log4j-", "metastore-flink-ha-"];
/// The parts of JVM options that run other code, write files that a job may have open, or need a job's directories.
const WITH_EFFECTS: [&str; 5] = ["agent", "-Xlog", "Recording", "$", "`"];

/// Returns why no process of an application could start with this installation.
pub(super) fn inspect(home: &Path) -> Result<(), String> {
    line_of(home)?;
    for script in ["bin/standalone-job.sh", "bin/taskmanager.sh"] {
        find_program(&home.join(script).to_string_lossy())?;
    }
    let settings = conf::read(&configuration(&home.join("bin/taskmanager.sh")))?;
    let of_all = jvm_options(&settings).filter(|(key, _)| key.ends_with("opts") || key.ends_with(".all"));
    match of_all.flat_map(|(_, value)| agents(value)).find(|agent| !agent.exists()) {
        Some(agent) => Err(format!("the agent {} of its JVM options is missing", agent.display())),
        None => Ok(()),
    }
}

/// Returns why one of Flink's own JARs cannot be opened, as after an interrupted copy.
pub(super) fn inspect_jars(home: &Path) -> Result<(), String> {
    for entry in home.join("lib").read_dir().into_iter().flatten().flatten() {
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        let is_own = name.ends_with(".jar") && OWN_JARS.iter().any(|start| name.starts_with(start));
        if is_own && File::open(&path).is_ok_and(|file| !flink_api::jar::inspect(file).is_archive) {
            return Err(format!("{} is damaged", path.display()));
        }
    }
    Ok(())
}

pub(super) fn jvm_options(settings: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    settings.iter().filter(|(key, _)| key.starts_with("env.java.") && key.contains("opts"))
}

/// Returns the files of the agents whose paths are absolute and need no expansion.
fn agents(options: &str) -> impl Iterator<Item = &Path> {
    let agents = options.split_whitespace().filter_map(|option| {
        option.strip_prefix("-javaagent:").or_else(|| option.strip_prefix("-agentpath:"))?.split('=').next()
    });
    agents
        .filter(|path| path.starts_with('/') && !path.contains(['$', '`', '"', '\'', '\\', '*']))
        .map(Path::new)
}

/// Returns settings that turn off the JVM options that could fail only in the test, or disturb a running job.
pub(super) fn untested_options(settings: &BTreeMap<String, String>) -> Vec<Setting> {
    let has_effects = |(key, value): &(&String, &String)| {
        let opens_port = jvm_port(&BTreeMap::from([((*key).clone(), (*value).clone())])).is_some();
        opens_port || WITH_EFFECTS.iter().any(|part| value.contains(part))
    };
    // An empty value would let the scripts fall back to another key.
    jvm_options(settings)
        .filter(has_effects)
        .map(|(key, _)| (key.clone(), "-Dself-test".to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_could_fail_only_in_the_test_are_left_out() {
        let settings = [
            ("env.java.opts.all", "-Dcom.sun.management.jmxremote.port=9010"),
            ("env.java.opts", "-Xlog:gc:/var/log/gc.log"),
            ("env.java.default-opts.all", "-XX:+UseG1GC"),
            ("env.java.home", "/opt/agent-java"),
        ];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let keys = Vec::from_iter(untested_options(&settings).into_iter().map(|(key, _)| key));
        assert_eq!(keys, ["env.java.opts", "env.java.opts.all"]);
    }

    #[test]
    fn only_an_agent_with_a_plain_path_is_looked_for() {
        let options =
            "-javaagent:/a.jar=9404:/c.yaml -javaagent:own.jar -agentpath:/b.so -javaagent:/$X/c.jar";
        assert_eq!(Vec::from_iter(agents(options)), ["/a.jar", "/b.so"].map(Path::new));
    }

    #[test]
    fn only_a_damaged_jar_of_flink_itself_is_a_fault() {
        let home = tempfile::tempdir().unwrap();
        let add =
            |name: &str, content: &[u8]| std::fs::write(home.path().join("lib").join(name), content).unwrap();
        std::fs::create_dir(home.path().join("lib")).unwrap();
        add("flink-dist-2.3.0.jar", super::super::JAR);
        add("connector.jar", b"");
        assert_eq!(inspect_jars(home.path()), Ok(()));
        add("log4j-api-2.25.3.jar", &super::super::JAR[..100]);
        assert!(inspect_jars(home.path()).unwrap_err().ends_with("log4j-api-2.25.3.jar is damaged"));
    }
}
