//! Applies a run's JVM options and environment variables, and a UTF-8 locale, to the program that runs its main().

use std::collections::BTreeMap;
use std::path::Path;

use job_guard::spec::Spec;
use records::jobs::LaunchSettings;
use records::record::{Exit, ExitClass};

use super::argument_file::{self, is_java_8};
use super::defaults::Defaults;
use super::flink::conf;
use super::flink::submission::configuration;
use super::process::{LaunchError, Start};
use super::{failure, locale};
use crate::config::resources::host_memory;
use crate::sandbox::inherited_variables;

/// The argument file with the run's JVM options for Flink, in the attempt's directory.
pub(super) const OPTIONS_FILE: &str = "jvm-options";
/// The variable whose words `bin/flink` passes to its JVM.
const FLINK_JVM_ARGS: &str = "JVM_ARGS";
/// The variables whose words a JVM takes as options.
const JVM_OPTION_VARIABLES: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];
/// Flink 2.3 compares a TaskManager's certificate with the name that reverse DNS has for its address, which may be any.
/// Only the processes of one application have a certificate of its CA, so the name adds nothing.
pub(super) const ANY_PEER_NAME: &str =
    "-Dorg.apache.flink.shaded.netty4.io.netty.handler.ssl.defaultEndpointVerificationAlgorithm=NONE";
/// Ten times HotSpot's thresholds for its optimizing compiler, which would spend a third of a start's CPU time on code
/// that only the start runs. Only a JobManager gets them: they cost a TaskManager several percent of its throughput.
const LATE_OPTIMIZER: [&str; 4] = [
    "-XX:Tier4InvocationThreshold=50000",
    "-XX:Tier4MinInvocationThreshold=6000",
    "-XX:Tier4CompileThreshold=150000",
    "-XX:Tier4BackEdgeThreshold=400000",
];

impl Start<'_> {
    /// Returns the JVM options that engine `process` puts before the run's.
    pub(super) fn own_jvm_options(&self, java: &Path) -> Result<Vec<String>, LaunchError> {
        let settings = self.launch_settings()?;
        let inherited = inherited_variables(self.options)
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let mut variables: BTreeMap<String, String> = inherited.chain(settings.environment).collect();
        let values = JVM_OPTION_VARIABLES.iter().filter_map(|name| variables.remove(*name));
        // The value of a system property may contain anything.
        let options = settings.jvm_options.into_iter().filter(|option| !option.starts_with("-D"));
        let defaults = Defaults {
            java,
            memory_bytes: self.limits().memory_bytes.filter(|limit| *limit < host_memory()),
            processor_count: self.processor_count(),
            users: &Vec::from_iter(values.chain(options)),
        };
        Ok(defaults.options())
    }

    /// Adds the run's JVM options and variables to the environment of `bin/flink`.
    pub(super) fn configure_flink_client(&self, spec: &mut Spec) -> Result<(), LaunchError> {
        // Nothing is processed while the client starts.
        self.configure_flink_script(
            spec,
            self.job.membership.as_ref().map(|_| "-XX:TieredStopAtLevel=1".to_owned()),
        )
    }

    /// Does the same for the script that starts a JobManager or a TaskManager, which sizes the heap itself.
    pub(super) fn configure_flink_process(&self, spec: &mut Spec) -> Result<(), LaunchError> {
        // Below 1792 MiB or two CPUs, which includes Flink's default sizes, the JVM would choose the serial collector.
        let collector = "-XX:+AlwaysActAsServerClassMachine".to_owned();
        let uses_tls = self.job.kind.is_task_manager() && self.job.application_credential().is_some();
        let options = [self.processor_count(), Some(collector), uses_tls.then(|| ANY_PEER_NAME.to_owned())];
        let mut options: Vec<String> = options.into_iter().flatten().collect();
        if !self.job.kind.is_task_manager() {
            options.extend(LATE_OPTIMIZER.map(Into::into));
        }
        self.configure_flink_script(spec, options)
    }

    /// Without a control group, the JVM would size its thread pools by the host's CPUs.
    fn processor_count(&self) -> Option<String> {
        self.job.options.cpus.map(|cpus| format!("-XX:ActiveProcessorCount={}", cpus.millis().div_ceil(1000)))
    }

    /// The run's own options come after the `defaults`, and so win.
    fn configure_flink_script(
        &self,
        spec: &mut Spec,
        defaults: impl IntoIterator<Item = String>,
    ) -> Result<(), LaunchError> {
        let mut options = Vec::from_iter(defaults);
        options.extend(self.flink_run_options(Path::new(&spec.program))?);
        if !options.is_empty() {
            let inherited = inherited_variables(self.options).find(|(name, _)| name == FLINK_JVM_ARGS);
            let inherited = inherited.and_then(|(_, value)| value.into_string().ok());
            let all: Vec<String> = inherited.into_iter().chain(options).collect();
            spec.env.insert(FLINK_JVM_ARGS.to_owned(), all.join(" "));
        }
        self.add_environment(spec)
    }

    /// Adds the run's variables and a UTF-8 locale. Fails if non-ASCII text would reach the JVM garbled.
    pub(super) fn add_environment(&self, spec: &mut Spec) -> Result<(), LaunchError> {
        let settings = self.launch_settings()?;
        spec.env.extend(settings.environment);
        let Err(reason) = locale::ensure_utf8(&mut spec.env) else { return Ok(()) };
        let mut texts = spec.args.iter().chain(spec.env.values()).chain(&settings.jvm_options);
        if texts.all(|text| text.is_ascii()) {
            return Ok(());
        }
        let node = &self.options.name;
        let text =
            format!("node {node} cannot pass non-ASCII arguments, paths or variables to the JVM: {reason}");
        Err(failure(ExitClass::NoUtf8Locale, text).into())
    }

    /// Fails only for a run that a dispatcher of an earlier release admitted without validating it.
    pub(super) fn launch_settings(&self) -> Result<LaunchSettings, Exit> {
        LaunchSettings::of_job(self.job)
            .map_err(|rejection| failure(ExitClass::BadConfiguration, rejection.text))
    }

    /// Returns the words that give the run's options to the JVM of one of Flink's scripts.
    fn flink_run_options(&self, script: &Path) -> Result<Vec<String>, LaunchError> {
        let options = self.launch_settings()?.jvm_options;
        if options.is_empty() {
            return Ok(options);
        }
        if conf::java(&configuration(script)).is_some_and(|java| is_java_8(&java)) {
            // The script expands the variable without quotes.
            if options.iter().any(|option| option.contains([' ', '\t', '\n', '*', '?', '['])) {
                let text =
                    "bin/flink cannot pass a JVM option that contains white space, *, ? or [ to Java 8";
                return Err(failure(ExitClass::BadConfiguration, text).into());
            }
            return Ok(options);
        }
        let (path, content) = (self.dir.path().join(OPTIONS_FILE), argument_file::content(&options));
        let written = self.dir.create().and_then(|()| conf::write_private(&path, content.as_bytes()));
        written.map_err(|error| self.cannot_write_launch_files(&error))?;
        // Relative to the working directory, so that it is one word whatever the work directory is called.
        Ok(vec![format!("@../{OPTIONS_FILE}")])
    }
}
