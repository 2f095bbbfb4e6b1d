//! Says what to change in a run whose application fails for a reason that is usual after a move from another cluster.

use records::record::Exit;

const HADOOP: &str = "Flink itself must find Hadoop's JARs: put them into flink-home/lib/ among the run's files, not into \
                      classpath, or set HADOOP_CLASSPATH";
const PLUGIN: &str = "put the file system's JAR into flink-home/plugins/NAME/ among the run's files";
const ATTACHED: &str =
    "main() needs the result of its job: set execution.attached to true in the run's config";
const LOST_ROWS: &str =
    "the rows of collect() and print() do not survive the loss of a JobManager: submit the run again";

/// The first sign that a failure has selects the remedy.
const REMEDIES: [(&str, &str); 6] = [
    ("ClassNotFoundException: org.apache.hadoop", HADOOP),
    ("NoClassDefFoundError: org/apache/hadoop", HADOOP),
    ("file system implementation for scheme 'hdfs'", HADOOP),
    ("file system implementation for scheme", PLUGIN),
    ("Job was submitted in detached mode", ATTACHED),
    ("no job execution result can be fetched", LOST_ROWS),
];

/// The remedy is indented, because the last line that is not is the summary of the failure.
pub(crate) fn add(exit: &mut Exit) {
    if let Some((_, remedy)) = REMEDIES.iter().find(|(sign, _)| exit.text.contains(sign)) {
        exit.text += &format!("\n  {remedy}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_stays_the_summary() {
        let cause = "java.lang.ClassNotFoundException: org.apache.hadoop.conf.Configuration";
        let mut exit = crate::engine::failure(records::record::ExitClass::MainFailed, cause);
        add(&mut exit);
        assert!(exit.text.contains("flink-home/lib/"));
        assert_eq!(records::record::root_cause(&exit.text), cause);
    }
}
