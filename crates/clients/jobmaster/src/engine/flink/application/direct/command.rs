//! Records the command with which Flink's scripts would start a JVM, and adapts it to an attempt.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use job_guard::spec::Spec;
use serde::{Deserialize, Serialize};

use super::inputs;
use crate::config::NodeOptions;
use crate::engine::flink::application::helper::{FlinkHelper, Task};
use crate::engine::flink::application::{ApplicationSupport, FOREGROUND, Kind};
use crate::engine::flink::submission::CONFIGURATION;
use crate::engine::process::find_program;
use crate::sandbox::inherited_variables;

/// Runs a script with a function in place of `exec`, which writes the JVM's command and environment to files.
const RECORDER: &str = r#"
exec() {
  [ "$1" = "$JAVA_RUN" ] || { builtin exec "$@"; return; }
  printf '%s\0' "$(type -P "$1")" "${@:2}" > arguments && env -0 > environment
  exit
}
export -f exec
"$0" "$@"
"#;
const TIMEOUT: Duration = Duration::from_secs(60);

const JVM_ARGS: &str = "JVM_ARGS";
const LOG_DIR: &str = "FLINK_LOG_DIR";
/// Stands for the words of [`JVM_ARGS`].
const JVM_ARGS_MARK: &str = "-Dmetastore.jvm-args";
/// Variables that describe the recording, and not the process.
const UNRECORDED: [&str; 3] = ["BASH_FUNC_exec%%", "FLINK_INHERITED_LOGS", "FLINK_PID_DIR"];

/// A JVM's command, as it was recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Command {
    pub program: String,
    /// The arguments of the script itself follow these.
    pub args: Vec<String>,
    /// The variables that the scripts read or export.
    variables: BTreeMap<String, String>,
}

impl Command {
    /// Runs the script of a process that has the installation's settings and these.
    pub(crate) async fn record(
        options: &NodeOptions,
        support: &ApplicationSupport,
        home: &Path,
        kind: Kind,
        size: &BTreeMap<String, String>,
    ) -> Result<Self, String> {
        let helper = FlinkHelper::new(
            &support.work_dir,
            ["flink-jobmanager", "flink-taskmanager"][kind as usize],
            home,
        );
        let task = Task {
            program: find_program("bash")?,
            args: ["-c", RECORDER, &kind.script(home).to_string_lossy(), FOREGROUND].map(Into::into).to_vec(),
            variables: BTreeMap::from([(JVM_ARGS.into(), JVM_ARGS_MARK.into())]),
            settings: Vec::from_iter(size.clone()),
            files: Vec::new(),
            timeout: TIMEOUT,
        };
        helper.run(options, task).await?;
        let [arguments, environment] = ["arguments", "environment"]
            .map(|name| fs::read_to_string(helper.dir().current_dir().join(name)).unwrap_or_default());
        Self::parse(&arguments, &environment).ok_or_else(|| "the scripts have started no JVM".to_owned())
    }

    fn parse(arguments: &str, environment: &str) -> Option<Self> {
        let mut words = arguments.split_terminator('\0').map(String::from);
        let program = words.next().filter(|program| program.starts_with('/'))?;
        let all = environment.split_terminator('\0').filter_map(|variable| variable.split_once('='));
        let variables = all.filter(|(name, _)| inputs::is_read(name) && !UNRECORDED.contains(name));
        let variables: BTreeMap<_, _> =
            variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let is_complete = [CONFIGURATION, LOG_DIR].iter().all(|name| variables.contains_key(*name));
        is_complete.then(|| Self { program, args: words.collect(), variables })
    }

    /// Changes the spec of a script to that of the JVM which it would start.
    pub(crate) fn replace_script(&self, spec: &mut Spec, options: &NodeOptions) {
        let inherited =
            || inherited_variables(options).find(|(name, _)| name == JVM_ARGS)?.1.into_string().ok();
        let jvm_args = spec.env.get(JVM_ARGS).cloned().or_else(inherited).unwrap_or_default();
        let paths =
            [CONFIGURATION, LOG_DIR].map(|name| self.variables.get(name).zip(spec.env.get(name).cloned()));
        let adapt = |text: &String| {
            paths.iter().flatten().fold(text.clone(), |text, (recorded, own)| text.replace(*recorded, own))
        };
        let mut args = Vec::new();
        for recorded in &self.args {
            match recorded == JVM_ARGS_MARK {
                true => args.extend(jvm_args.split_whitespace().map(String::from)),
                false => args.push(adapt(recorded)),
            }
        }
        args.extend(spec.args.drain(..).skip(1));
        (spec.program, spec.args) = (self.program.clone(), args);
        spec.env.extend(self.variables.iter().map(|(name, value)| (name.clone(), adapt(value))));
    }
}
