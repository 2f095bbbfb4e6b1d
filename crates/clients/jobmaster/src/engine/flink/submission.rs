//! Prepares the submission of a job to Flink under the job's own id, and explains why a submission failed.
//!
//! With a Flink installation, `flink run -d` runs main() and can be killed at any time. Without one, a JobManager runs
//! main(), which cannot be stopped; only the job that it creates can be cancelled.

use std::path::{Path, PathBuf};
use std::time::Duration;

use flink_api::cluster::{Cluster, ClusterError, is_failed_submission, summarize_trace};
use flink_api::startable::check_class_name;
use job_guard::logs;
use job_guard::spec::{AttemptDir, ExitRecord, Spec};
use records::jobs::LaunchSettings;
use records::record::{Exit, ExitClass, secret_reference};
use serde_json::{Map, Value, json};

use super::super::failure;
use super::super::process::{LaunchError, Start, find_program};
use super::conf::CommandLine;
use super::exec_hook::{self, Private};
use super::restore::{MODE_KEYS, Restore};
use super::{Flink, client_tls, conf, script, start_log};
use crate::config::limits::CAUSE_BYTES;

/// Flink's key for a fixed job id.
const JOB_ID: &str = "$internal.pipeline.job-id";
/// Flink's key for how long its client waits for a response.
const IDLE_TIMEOUT_KEY: &str = "rest.idleness-timeout";
/// A JobManager that forwards a job to a leader that has just died never responds. Flink's default is five minutes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The line with which `flink` starts the report of a failure.
const EXCEPTION: &str = "The program finished with the following exception:";
/// How many of the last lines of output are searched for that line.
const SEARCHED_LINES: usize = 2000;
/// The environment variable that names Flink's configuration directory.
pub(super) const CONFIGURATION: &str = "FLINK_CONF_DIR";
/// The attempt's copy of that configuration. It holds secrets, so it is among the files that are deleted at the end.
pub(in crate::engine) const PRIVATE_CONFIGURATION: &str = "launch/conf";
/// Known failures, by a substring of their cause, and the remedy for each.
const ADVICE: [(&str, &str); 8] = [
    JAVA_TOO_NEW,
    (
        "when in Web Submission",
        "a main() that runs in a JobManager cannot wait for its job: set engine.flink.home, or remove the await()",
    ),
    (
        "Cannot find checkpoint or savepoint",
        "savepointPath must name a savepoint that the JobManagers can read",
    ),
    (
        "Could not find a file system implementation",
        "the installation and the JobManagers need that scheme's plugin",
    ),
    ("NoClassDefFoundError: org/apache/flink", NO_CLASS),
    ("ClassNotFoundException: org.apache.flink", NO_CLASS),
    (
        "InvalidClassException: org.apache.flink",
        "the JAR and engine.flink.home must match the cluster's Flink version",
    ),
    ("UnsupportedClassVersionError", "build the JAR for the Java version that Flink runs on"),
];
/// Flink's scripts pass an option that Java 24 and later reject.
pub(in crate::engine) const JAVA_TOO_NEW: (&str, &str) = (
    "enable the Security Manager",
    "Flink needs Java 11 to 21: install one, and set env.java.home in Flink's configuration or JAVA_HOME for the node",
);
const NO_CLASS: &str = "the cluster has no such class: bundle connectors in the JAR, and build it for \
                        the cluster's Flink version";
/// Keys of a run's configuration that belong to Metastore and are not passed to Flink. A trailing dot marks a prefix.
const METASTORE_KEYS: [&str; 3] = ["engine", "engine.", "on-lost-store"];

impl Start<'_> {
    /// Returns the job guard's spec for `flink run`. Reads and writes the disk.
    pub(crate) fn submission(&self, flink: &Flink) -> Result<Spec, LaunchError> {
        let program = flink.program.as_deref().unwrap_or(Path::new("bin/flink")).to_string_lossy();
        let program = find_program(&program)
            .map_err(|reason| LaunchError::Flink(failure(ExitClass::NoFlink, self.no_flink(&reason))))?;
        let jar = self.merged_jar(program.ancestors().nth(2))?;
        let mut args = vec!["run".to_owned(), "-d".into(), "-m".into(), cli_address(&flink.cluster)?];
        args.push(format!("-D{JOB_ID}={}", self.id));
        if flink.cluster.cluster_id().is_some() {
            // With the cluster's own settings, the client would ignore -m, and need the cluster's store credential.
            args.push("-Dhigh-availability.type=NONE".into());
        }
        args.push(format!("-D{IDLE_TIMEOUT_KEY}={}", RESPONSE_TIMEOUT.as_millis()));
        let conf = configuration(&program);
        let command_line = if exec_hook::fits(&program) { CommandLine::Private } else { CommandLine::Public };
        let (mut in_file, open) = conf::split(self.settings(), &conf, command_line);
        for setting in self.secret_settings()? {
            if !conf::fits(&setting, &conf) {
                let text =
                    format!("{}: flink-conf.yaml cannot hold a secret with # or a line break", setting.0);
                return Err(failure(ExitClass::BadSecret, text).into());
            }
            in_file.push(setting);
        }
        let settings = args.len()..args.len() + open.len();
        args.extend(open.iter().map(|(key, value)| format!("-D{key}={value}")));
        // After the run's settings, because the last value of a key wins.
        let tls = client_tls::options(&flink.cluster, &self.dir.launch_dir());
        args.extend(tls.map_err(|error| {
            let reason = format!("node {} failed to write Flink's key stores: {error}", self.options.name);
            LaunchError::Flink(failure(ExitClass::CannotStart, reason))
        })?);
        if let Some(class) = &self.job.spec.entry_class {
            check_class_name(class).map_err(|reason| failure(ExitClass::NoEntryClass, reason))?;
            args.extend(["-c".into(), class.clone()]);
        }
        args.extend(self.job.parallelism().into_iter().flat_map(|it| ["-p".into(), it.to_string()]));
        args.extend(Restore::of(&self.job.spec).flags());
        args.push(jar.to_string_lossy().into_owned());
        let arguments = args.len()..args.len() + self.job.spec.args.len();
        args.extend(self.job.spec.args.iter().cloned());
        // No resource limits: they apply only to jobs that run on this node.
        let mut spec = Spec { submits: true, ..self.program(&program, args) };
        self.configure_flink_client(&mut spec)?;
        self.hook_script(&mut spec, &[(Private::Settings, settings), (Private::Arguments, arguments)])?;
        // No mask applies to the client's log file, so it ends with the attempt.
        let has_unmasked_log = self.job.has_secrets_to_hide();
        if has_unmasked_log {
            spec.env
                .entry("FLINK_LOG_DIR".to_owned())
                .or_insert_with(|| self.log_dir().0.display().to_string());
        }
        if !in_file.is_empty() || start_log::is_configured(&conf) {
            let private = self.dir.path().join(PRIVATE_CONFIGURATION);
            let copied = self.dir.create().and_then(|()| conf::copy_with(&in_file, &conf, &private));
            let copied = copied.and_then(|()| start_log::silence(&private));
            copied.map_err(|error| {
                let reason = self.no_flink(&format!("{}: {error}", conf.display()));
                LaunchError::Flink(failure(ExitClass::NoFlink, reason))
            })?;
            spec.env.insert(CONFIGURATION.to_owned(), private.to_string_lossy().into_owned());
        }
        self.confine(&mut spec)?;
        if has_unmasked_log {
            self.create_log_dir()?;
        }
        Ok(spec)
    }

    /// Returns the JAR to upload to a JobManager, and the body of the request that runs it. Reads and writes the disk.
    pub(crate) fn request(&self) -> Result<(PathBuf, Value), LaunchError> {
        let jar = self.merged_jar(None)?;
        let job = &self.job.spec;
        let settings: Map<String, Value> = [self.settings(), self.secret_settings()?]
            .concat()
            .into_iter()
            .map(|(key, value)| (key, Value::String(value)))
            .collect();
        let restore = Restore::of(job);
        let request = json!({
            "jobId": self.id.as_str(),
            "entryClass": job.entry_class,
            "programArgsList": job.args,
            "parallelism": self.job.parallelism(),
            "savepointPath": restore.path,
            "allowNonRestoredState": restore.allows_non_restored_state,
            // Every supported version accepts this name; Flink 1.18 rejects `claimMode`, even if it is null.
            "restoreMode": restore.mode,
            "flinkConfiguration": settings,
        });
        Ok((jar, request))
    }

    pub(super) fn no_flink(&self, reason: &str) -> String {
        let node = &self.options.name;
        format!(
            "node {node} cannot submit to Flink: {reason}; set engine.flink.home to an installation with bin/flink"
        )
    }

    /// Returns the settings for Flink that do not refer to a secret.
    pub(in crate::engine) fn settings(&self) -> Vec<(String, String)> {
        let mut settings = self.stated_settings();
        settings.retain(|(_, value)| secret_reference(value).is_none());
        settings
    }

    /// Returns the others, with the values of their secrets.
    pub(super) fn secret_settings(&self) -> Result<Vec<(String, String)>, Exit> {
        let resolve = |(key, value): (String, String)| {
            Some(self.secret_text(secret_reference(&value)?).map(|it| (key, it)))
        };
        self.stated_settings().into_iter().filter_map(resolve).collect()
    }

    /// Returns the settings of the run that are passed to Flink.
    fn stated_settings(&self) -> Vec<(String, String)> {
        let is_ours = |key: &str| {
            METASTORE_KEYS.iter().any(|ours| key == *ours || (ours.ends_with('.') && key.starts_with(ours)))
        };
        let configured = self
            .job
            .spec
            .configuration
            .iter()
            .filter(|(key, _)| !is_ours(key) && !LaunchSettings::is_key(key));
        let mut settings: Vec<_> = configured.map(|(key, value)| (key.clone(), value.clone())).collect();
        // A job under another id could be neither monitored nor cancelled.
        settings.retain(|(key, _)| key != JOB_ID && !MODE_KEYS.contains(&key.as_str()));
        if let Some(mode) = Restore::of(&self.job.spec).mode {
            settings.extend(MODE_KEYS.map(|key| (key.to_owned(), mode.clone())));
        }
        settings.extend(script::deployment_setting(self.job));
        self.add_python_modules(&mut settings);
        settings
    }
}

/// Returns the configuration directory of the installation that `program` belongs to.
pub(in crate::engine) fn configuration(program: &Path) -> PathBuf {
    let configured = std::env::var_os(CONFIGURATION).filter(|configured| !configured.is_empty());
    // Resolve symbolic links, as Flink's script does.
    let whole = program.canonicalize().unwrap_or_else(|_| program.to_owned());
    configured.map_or_else(|| whole.with_file_name("../conf"), Into::into)
}

/// The value of `-m`. The CLI takes a path prefix only as part of a URL.
fn cli_address(cluster: &Cluster) -> Result<String, LaunchError> {
    let no_leader =
        |error: ClusterError| LaunchError::Flink(failure(ExitClass::CannotStart, error.to_string()));
    let (address, prefix) = (cluster.current_address().map_err(no_leader)?, cluster.path_prefix());
    let scheme = if cluster.is_https() { "https" } else { "http" };
    Ok(if prefix.is_empty() { address } else { format!("{scheme}://{address}{prefix}") })
}

/// Extracts the cause of a failed submission from the output of `flink run`.
pub(crate) fn judge(dir: &AttemptDir, exit: &ExitRecord) -> Exit {
    let outputs = ["stderr", "stdout"].map(|stream| logs::last_lines(dir.path(), stream, SEARCHED_LINES));
    let mut text = cause(&outputs[0]).or_else(|| cause(&outputs[1])).unwrap_or_else(|| last_line(&outputs));
    finish(&mut text);
    Exit {
        code: exit.code,
        signal: exit.signal,
        class: Some(ExitClass::MainFailed.to_string()),
        text,
        extra: Default::default(),
    }
}

/// Converts a JobManager's rejection of a submission to a failure.
pub(crate) fn rejection_exit(mut text: String) -> Exit {
    finish(&mut text);
    failure(ExitClass::MainFailed, text)
}

/// Truncates a long cause, and appends the remedy if one is known.
fn finish(text: &mut String) {
    let advice = ADVICE.iter().find(|(sign, _)| text.contains(sign));
    if let Some((at, _)) = text.char_indices().find(|(at, _)| *at > CAUSE_BYTES) {
        text.truncate(at);
    }
    if let Some((_, advice)) = advice {
        *text += "\n";
        *text += advice;
    }
}

fn cause(output: &str) -> Option<String> {
    let (_, trace) = output.rsplit_once(EXCEPTION)?;
    Some(summarize_trace(trace)).filter(|cause| !cause.is_empty())
}

/// Returns the last line that is neither empty nor a stack frame, of the first output that has one.
fn last_line(outputs: &[String]) -> String {
    let is_message =
        |line: &&str| !line.trim().is_empty() && !line.starts_with("\tat ") && !line.starts_with("\t... ");
    let mut last = outputs.iter().filter_map(|output| output.lines().rfind(is_message));
    last.next().unwrap_or("bin/flink printed no output").to_owned()
}

/// True if Flink's script found no Java to run the program with.
pub(crate) fn has_no_java(reason: &Exit) -> bool {
    reason.text.contains("specify JAVA_HOME")
}

/// Returns true if the submission failed through no fault of the job: the cluster was unreachable, or the request went
/// to a JobManager other than the one that has the JAR.
pub(crate) fn could_not_reach(reason: &Exit) -> bool {
    let flinks_own = [
        "_job.jar does not exist",
        "flink.runtime.rest.ConnectionIdleException",
        "flink.runtime.rest.ConnectionClosedException",
        "FutureUtils$RetryException",
        "due to an ongoing leader election",
        "RecipientUnreachableException",
    ];
    // main() throws these too, for example when its database is down.
    let network = ["ConnectException", "SocketTimeout"];
    let has = |sign: &&str| reason.text.contains(sign);
    flinks_own.iter().any(has) || (network.iter().any(has) && is_failed_submission(&reason.text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_flink_says_at_length_is_told_in_two_lines() {
        let outputs = "WARNING: x\n------\n The program finished with the following exception:\n\n\
                    org.apache.flink.client.program.ProgramInvocationException: The main method caused an error: boom\n\
                    \tat A.b(A.java:1)\nCaused by: java.lang.IllegalStateException: boom at midnight\n\t... 8 more";
        let cause = cause(outputs).unwrap();
        assert_eq!(cause.lines().count(), 2, "{cause}");
        assert!(cause.ends_with("Caused by: java.lang.IllegalStateException: boom at midnight"), "{cause}");
        assert_eq!(last_line(&["\n".into(), "a\nb\n\n".into()]), "b");
        assert_eq!(last_line(&["a.B\nCaused by: c.D\n\tat e\n\t... 5 more\n".into()]), "Caused by: c.D");
    }

    #[test]
    fn a_network_error_of_main_is_not_an_outage_of_flink() {
        let is_outage = |causes: &[&str]| {
            let trace =
                format!("a.B: The main method caused an error\nCaused by: {}", causes.join("\nCaused by: "));
            could_not_reach(&rejection_exit(summarize_trace(&trace)))
        };
        let submission = "org.apache.flink.runtime.client.JobSubmissionException: Failed to submit JobGraph.";
        for network in ["java.net.ConnectException: Connection refused", "java.net.SocketTimeoutException"] {
            assert!(!is_outage(&["java.sql.SQLException", network]), "{network}");
            assert!(is_outage(&["a.C", submission, "a.D", network]), "{network}");
        }
        for own in [
            "org.apache.http.ConnectionClosedException",
            "feign.RetryException",
            "a.C: leader election failed",
        ] {
            assert!(!is_outage(&[own]), "{own}");
        }
        assert!(!is_outage(&[submission, "java.lang.IllegalStateException"]));
    }

    #[test]
    fn a_known_failure_says_what_to_do() {
        let outputs = "a.B: no job\nCaused by: java.io.FileNotFoundException: Cannot find checkpoint or savepoint \
                    file/directory '/nope' on file system 'file'.";
        let text = rejection_exit(outputs.into()).text;
        assert!(text.starts_with(outputs) && text.ends_with("that the JobManagers can read"), "{text}");
        assert_eq!(rejection_exit("a.B: boom".into()).text, "a.B: boom");
    }
}
