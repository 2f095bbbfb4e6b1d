//! Prepares the JobManager or a TaskManager of an application.
//!
//! Each process gets a private copy of its installation's configuration, with the [`settings`] in it. It is started
//! with the command that Flink's scripts would use ([`direct`]), or else by those scripts.

mod attached;
pub(crate) mod direct;
pub(crate) mod graph;
pub(in crate::engine) mod helper;
mod local_dirs;
pub(crate) mod local_state;
pub(crate) mod log;
pub(super) mod log4j;
pub(crate) mod main_report;
pub(crate) mod metrics;
mod own_home;
pub(crate) mod ports;
pub(crate) mod private_dirs;
pub(crate) mod remedy;
mod settings;
pub(crate) mod standby;
pub(crate) mod store_ca;

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use flink_api::cluster::Cluster;
use flink_api::startable::check_class_name;
use job_guard::extras::{Extras, Secrets};
use job_guard::sandbox::open_without_links;
use job_guard::spec::{AttemptDir, Spec};
use records::JobId;
use records::applications::{job_manager_process, task_manager_process};
use records::record::{ExitClass, Job};
use tls_kit::ApplicationCredential;

use self::direct::{DirectStart, Launcher};
use self::local_dirs::{Kept, LocalDirs, Process};
use self::local_state::LocalState;
use self::own_home::OwnHome;
use self::private_dirs::PrivateDirs;
use self::settings::stated_savepoint_dir;
use self::standby::Role;
use super::exec_hook::Private;
use super::installations::{Installations, old_plugin};
use super::restore::Restore;
use super::submission::{CONFIGURATION, PRIVATE_CONFIGURATION, configuration};
use super::{conf, script, start_log};
use crate::engine::argument_file::ArgumentFile;
use crate::engine::confine::Grants;
use crate::engine::failure;
use crate::engine::process::{LaunchError, Start, find_program};
use crate::sandbox::state::StateAccess;

const LOG_DIR: &str = "flink-log";
/// Entries of the temporary directory, whose prefix makes them end with the attempt.
const UNMASKED_LOG_DIR: &str = "metastore-log";
const FLINK_TMP_DIR: &str = "metastore-flink";
/// The first argument of Flink's scripts.
const FOREGROUND: &str = "start-foreground";

/// What a node adds to the processes of applications.
#[derive(Debug)]
pub(crate) struct ApplicationSupport {
    pub installations: Installations,
    /// The name or address under which other nodes reach this one.
    pub host: String,
    pub bind: IpAddr,
    pub ports: Option<ports::PortRange>,
    /// The store's addresses, and its CAs if it uses TLS.
    pub endpoints: Vec<String>,
    pub ca_file: Option<PathBuf>,
    pub work_dir: PathBuf,
    pub launcher: Launcher,
}

/// The two kinds of process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    JobManager,
    TaskManager,
}

impl Kind {
    /// A standby JobManager is launched from its application's job, so `job` never has the kind `Standby`.
    fn of(job: &Job) -> Self {
        if job.kind.is_task_manager() { Self::TaskManager } else { Self::JobManager }
    }

    fn script(self, home: &Path) -> PathBuf {
        home.join(match self {
            Self::JobManager => "bin/standalone-job.sh",
            Self::TaskManager => "bin/taskmanager.sh",
        })
    }

    /// Returns the job with the JVM options, the variables and the limits of this kind of process.
    fn process(self, job: &Job) -> Job {
        match self {
            Self::JobManager => job_manager_process(job),
            Self::TaskManager => task_manager_process(job),
        }
    }
}

/// What the jobs of both kinds of process say about their application.
struct Member {
    application: JobId,
    /// `None` for the JobManager.
    task_manager: Option<u32>,
    version: String,
    /// The application's directory below `engine.flink.state-dir`. The jobs of a deployment share one.
    directory: String,
}

impl Member {
    fn of(id: &JobId, job: &Job) -> Self {
        let (application, task_manager, version, deployment) = match job.task_manager() {
            Some(own) => {
                (own.application.clone(), Some(own.number), Some(own.version.clone()), own.deployment.clone())
            }
            None => (
                id.clone(),
                None,
                job.application().and_then(|it| it.version.clone()),
                job.state_deployment(),
            ),
        };
        let directory = job
            .state_name
            .clone()
            .or(deployment)
            .map_or_else(|| format!("runs/{application}"), |name| format!("deployments/{name}"));
        Self { application, task_manager, version: version.unwrap_or_default(), directory }
    }
}

/// Returns the variables through which Flink's scripts get an attempt's configuration and log directory.
fn script_variables(conf: &Path, logs: &Path, dir: &AttemptDir) -> [(String, String); 4] {
    let variables = [
        (CONFIGURATION, conf.display().to_string()),
        ("FLINK_LOG_DIR", logs.display().to_string()),
        ("FLINK_PID_DIR", dir.current_dir().display().to_string()),
        ("STD_REDIRECT_TO_FILE", "false".to_owned()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value))
}

/// Returns the credentials of the job's application, if it has any.
fn credential(job: &Job, secrets: &Secrets) -> Option<ApplicationCredential> {
    secrets.get(&job.application_credential()?).map(|bytes| ApplicationCredential::from_bytes(bytes))
}

/// Returns a client of an application's JobManager, with the credentials of one of its jobs.
pub(crate) fn client(application: &JobId, job: &Job, secrets: &Secrets) -> Result<Cluster, String> {
    let tls = credential(job, secrets).map(|credential| credential.issue("node", None)).transpose();
    Cluster::elected(application.as_str(), tls.map_err(|error| error.to_string())?)
}

impl Start<'_> {
    /// Returns what the job guard needs to start a JobManager or a TaskManager. Reads and writes the disk.
    pub(crate) fn application_process(
        &self,
        node: Option<&ApplicationSupport>,
        mut direct: Option<DirectStart>,
        role: Role,
    ) -> Result<(Spec, Extras), LaunchError> {
        let member = Member::of(self.id, self.job);
        let found = node.and_then(|node| Some((node, node.installations.homes.get(&member.version)?)));
        let (node, home) =
            found.ok_or_else(|| self.cannot_start(format_args!("it has no Flink {}", member.version)))?;
        if let Some(cause) = old_plugin(home) {
            return Err(self.cannot_start(format_args!("it {cause}")));
        }
        let kind = Kind::of(self.job);
        let args = if kind == Kind::JobManager { self.job_manager_arguments(home)? } else { Vec::new() };
        let program =
            find_program(&kind.script(home).to_string_lossy()).map_err(|reason| self.cannot_start(reason))?;
        let own_home = self.own_home()?;
        // The recorded command has the installation's class path.
        if own_home.libraries().next().is_some() {
            direct = None;
        }
        let (private, mut grants) =
            self.write_configuration(node, &member, &configuration(&program), &own_home, role)?;
        let (process, args) = (kind.process(self.job), [vec![FOREGROUND.to_owned()], args].concat());
        let start = Start { job: &process, ..*self };
        let mut spec = Spec { submits: true, limits: start.limits(), ..start.program(&program, args) };
        start.configure_flink_process(&mut spec)?;
        if role == Role::Standby {
            standby::extend_marker(&mut spec);
        }
        let run_arguments = if kind == Kind::JobManager { self.job.spec.args.len() } else { 0 };
        let argument_file = if direct.is_none() {
            let range = spec.args.len() - run_arguments..spec.args.len();
            self.hook_script(&mut spec, &[(Private::Arguments, range)])?;
            None
        } else {
            let file = (run_arguments > 0).then(|| ArgumentFile::create(self.dir, "arguments"));
            file.transpose().map_err(|error| self.cannot_write_launch_files(&error))?
        };
        let (logs, _) = self.log_dir();
        spec.env.extend(script_variables(&private, &logs, self.dir));
        let own_directories = own_home.link(home, &self.dir.launch_dir(), &spec.env).map_err(|error| {
            self.cannot_start(format_args!("failed to link the run's libraries and plugins: {error}"))
        })?;
        let state_dir = node.installations.local_state_dir();
        let is_dry_run = self.job.kind.is_check() && self.job.membership.is_none();
        if !is_dry_run {
            grants.writable.extend(state_dir.map(|root| root.join(&member.directory)));
            grants.state_root = state_dir.map(Path::to_owned);
        }
        grants.start_state = self.start_state(state_dir)?;
        grants.readable = direct.as_ref().and_then(|direct| direct.archive.clone());
        start.confine_with(&mut spec, &grants)?;
        // After the sandbox is prepared, which finds the installation through the script.
        if let Some(direct) = direct {
            // The JVM does not get the script's first argument.
            let main_words = direct.main_words() + spec.args.len() - 1;
            direct.replace_script(&mut spec, self.options);
            if let Some(file) = argument_file {
                let (main, private) = (spec.args.len() - main_words, spec.args.len() - run_arguments);
                let shown = spec.args[main..private].join(" ");
                file.take_from(&mut spec, main, &shown, self.options)
                    .map_err(|error| self.cannot_write_launch_files(&error))?;
            }
        }
        spec.env.extend(own_directories);
        // Flink's container image sets it, and programs such as Flink CDC need it.
        spec.env.entry("FLINK_HOME".into()).or_insert_with(|| home.display().to_string());
        self.create_log_dir()?;
        Ok((spec, self.extras(&process)?))
    }

    /// Returns the directories of the state that the application starts from. One that is gone is left out, because a
    /// job that has a checkpoint of its own no longer needs it.
    fn start_state(&self, state_dir: Option<&Path>) -> Result<Vec<PathBuf>, LaunchError> {
        let (names, mut directories) = (self.job.readable_state.clone(), Vec::new());
        let Some(level) = self.options.sandbox.level.as_ref().filter(|_| !names.is_empty()) else {
            return Ok(directories);
        };
        let access = StateAccess::new(&self.options.config, Some(level), state_dir)
            .map_err(|error| self.cannot_start(error))?;
        for path in names.iter().filter_map(|name| access.grantable_path(name)) {
            match open_without_links(&path) {
                Ok(_) => directories.push(path),
                Err(error) => {
                    let path = path.display();
                    tracing::info!(job = %self.id, %path, %error, "the sandbox omits state that the job was to start from");
                }
            }
        }
        Ok(directories)
    }

    /// Returns the directory for temporary files as the process sees it. A sandbox with its own root mounts it on `/tmp`.
    pub(super) fn tmp_dir(&self) -> PathBuf {
        let has_own_root = self.options.sandbox.level.as_ref().is_some_and(|level| level.has_own_root);
        if has_own_root { "/tmp".into() } else { self.dir.tmp_dir() }
    }

    /// Returns the directory of other logs than stdout, such as a GC log, as the process and as the node see it. Flink serves every file in
    /// it, so it has no other. No mask applies to these files, so they end with the attempt if they may have a secret.
    pub(super) fn log_dir(&self) -> (PathBuf, PathBuf) {
        if self.job.has_secrets_to_hide() {
            (self.tmp_dir().join(UNMASKED_LOG_DIR), self.dir.tmp_dir().join(UNMASKED_LOG_DIR))
        } else {
            (self.dir.current_dir().join(LOG_DIR), self.dir.current_dir().join(LOG_DIR))
        }
    }

    /// Call it after the sandbox is prepared, which empties the parent and gives it to the job's user.
    pub(super) fn create_log_dir(&self) -> Result<(), LaunchError> {
        let (_, on_host) = self.log_dir();
        let create = || {
            self.dir.create()?;
            let parent = self.dir.current_dir().metadata()?;
            fs::create_dir_all(&on_host)?;
            lchown(&on_host, Some(parent.uid()), None)
        };
        create().map_err(|error| self.cannot_start(format_args!("{}: {error}", on_host.display())))
    }

    fn job_manager_arguments(&self, home: &Path) -> Result<Vec<String>, LaunchError> {
        // Flink parses the path as a URI.
        let jar = self.merged_jar(Some(home))?.to_string_lossy().into_owned();
        let jar = percent_encoding::utf8_percent_encode(&jar, percent_encoding::NON_ALPHANUMERIC)
            .to_string()
            .replace("%2F", "/");
        let mut args =
            vec!["--job-id".into(), self.id.to_string(), "--jars".into(), format!("local://{jar}")];
        if let Some(class) = &self.job.spec.entry_class {
            check_class_name(class).map_err(|reason| failure(ExitClass::NoEntryClass, reason))?;
            let is_wrapped = main_report::wrapped_class(self.job).is_some();
            args.push(format!(
                "--job-classname={}",
                if is_wrapped { main_report::WRAPPER_CLASS } else { class }
            ));
        }
        args.extend(Restore { mode: None, ..Restore::of(&self.job.spec) }.flags());
        args.push("--".into());
        args.extend(self.job.spec.args.iter().cloned());
        Ok(args)
    }

    /// Writes the private configuration and the files that it names, and returns its directory and the local
    /// directories that a sandbox must make writable.
    fn write_configuration(
        &self,
        support: &ApplicationSupport,
        member: &Member,
        original: &Path,
        own_home: &OwnHome,
        role: Role,
    ) -> Result<(PathBuf, Grants), LaunchError> {
        let private = self.dir.path().join(PRIVATE_CONFIGURATION);
        let mut stated = [self.settings(), self.secret_settings()?].concat();
        if let Some(directory) = PrivateDirs::of(self.options, support).other_savepoint_dir(self.id, self.job)
        {
            stated.push((settings::SAVEPOINT_DIR.into(), directory));
        }
        let installation = conf::read(original).map_err(|reason| self.cannot_start(reason))?;
        let mut all = settings::merged(support, member, self.job, stated, &installation);
        if let Some(ports) = &support.ports {
            all.extend(ports.assign(support.bind).map_err(|reason| self.cannot_start(reason))?);
        }
        // Nothing deletes a killed process's files from the host's /tmp.
        let tmp = self.tmp_dir();
        all.entry("web.tmpdir".into()).or_insert_with(|| tmp.join(FLINK_TMP_DIR).display().to_string());
        let failed = |error| self.cannot_start(format_args!("failed to prepare the local state: {error}"));
        let state = member.task_manager.map(|_| LocalState::open(&support.work_dir, self.id, self.job));
        let state = state.transpose().map_err(failed)?;
        let name = format!("metastore-{}-{}-{:016x}", self.id, self.attempt, rand::random::<u64>());
        let process = Process {
            name: &name,
            current_dir: &self.dir.current_dir(),
            default_tmp: &tmp,
            kept: state.as_ref().zip(member.task_manager).map(|(state, number)| Kept {
                name: state.name(),
                default_base: state.path(),
                number,
            }),
        };
        let local = LocalDirs::of(&process, &installation, &all);
        let kept = state.map(|state| state.use_dirs(&local.kept)).transpose().map_err(failed)?.flatten();
        all.extend(local.settings);
        all.extend(settings::local_recovery(&installation, &all, local.suits_local_recovery));
        let reporter = metrics::settings(&installation, &all, &tmp)
            .map_err(|reason| failure(ExitClass::BadConfiguration, reason))?;
        let has_reporter = !reporter.is_empty();
        all.extend(reporter);
        all.extend(standby::settings(role, self.dir));
        all.extend(script::report_settings(self.job, self.dir));
        let main_class = member.task_manager.is_none().then(|| main_report::wrapped_class(self.job));
        all.extend(main_report::settings(main_class.flatten(), self.dir));
        all.extend(graph::settings(self.job, self.dir, &support.installations.state_dir));
        all.extend(self.private_dir_settings(support)?);
        let is_chosen = all.contains_key(attached::KEY) || installation.contains_key(attached::KEY);
        if !is_chosen && !self.job.kind.is_task_manager() && self.needs_job_result(own_home)? {
            all.insert(attached::KEY.into(), "true".into());
        }
        if self.job.kind.is_check() {
            // Nothing is recovered from it, and the attempt's end deletes it.
            all.insert("high-availability.storageDir".into(), format!("file://{}/ha", tmp.display()));
        }
        all.insert("high-availability.metastore.epoch".into(), self.epoch.to_string());
        let outage_ms = self.options.config.outage_timeout.as_millis();
        all.insert("high-availability.metastore.outage-timeout".into(), format!("{outage_ms} ms"));
        let (own, files) =
            settings::security(support, credential(self.job, self.secrets), &self.dir.launch_dir())
                .map_err(|it| self.cannot_start(it))?;
        all.extend(own);
        let all = Vec::from_iter(all);
        if let Some((key, _)) = all.iter().find(|setting| !conf::fits(setting, original)) {
            let text = format!(
                "{key}: flink-conf.yaml cannot hold # or a line break; use config.yaml in {}",
                original.display()
            );
            return Err(LaunchError::Job(failure(ExitClass::BadConfiguration, text)));
        }
        let write = || {
            self.dir.create().and_then(|()| fs::create_dir_all(self.dir.tmp_dir()))?;
            self.dir.note_external_dirs(&local.all)?;
            conf::copy_with(&all, original, &private)?;
            own_home.copy_conf(&private)?;
            log4j::log_to_stdout(&private)?;
            start_log::silence(&private)?;
            if has_reporter {
                metrics::mark(self.dir)?;
            }
            files.iter().try_for_each(|(path, content)| conf::write_private(path, content))
        };
        write().map_err(|error| {
            self.cannot_start(format_args!("failed to copy {}: {error}", original.display()))
        })?;
        Ok((private, Grants { writable: local.granted, kept, ..Grants::default() }))
    }

    /// Keeps the new job of a stateful deployment from writing its state to a private directory.
    fn private_dir_settings(&self, support: &ApplicationSupport) -> Result<Vec<conf::Setting>, LaunchError> {
        let policy = &self.job.state_policy;
        if !policy.is_stateful || self.job.is_created() {
            return Ok(Vec::new());
        }
        let dirs = PrivateDirs::of(self.options, support);
        // A job that continues after a failure must start in any case. Each of its savepoints is checked too.
        let may_reject = self.job.kind.holds_job_back() || self.job.spec.savepoint_path.is_none();
        if may_reject
            && let Some(directory) = policy.savepoint_dir.as_deref().or(stated_savepoint_dir(self.job))
        {
            dirs.check_savepoint_dir(directory)
                .map_err(|reason| failure(ExitClass::BadConfiguration, reason))?;
        }
        Ok(dirs.settings().into())
    }

    fn cannot_start(&self, reason: impl std::fmt::Display) -> LaunchError {
        LaunchError::Flink(failure(
            ExitClass::CannotStart,
            format!("node {} failed to start Flink: {reason}", self.options.name),
        ))
    }
}
