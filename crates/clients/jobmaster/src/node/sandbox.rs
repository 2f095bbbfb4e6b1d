//! Finds the strongest sandbox that the host allows, by setting up each one in a job guard.
//!
//! Every attempt then requires that sandbox, so what the node reports at start holds for as long as it runs. If none hides
//! the node's keys, the node takes no jobs. It still starts, to keep its running jobs and to serve its packages.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use job_guard::remove::remove_tree;
use job_guard::sandbox::Plan;
use job_guard::spec::{ATTEMPT_VERSION, AttemptDir, Cause, Isolation, Limits, Spec};
use package_files::Layout;
use records::record::Fault;
use rustix::process::geteuid;
use server_runtime::ConfigError;

use super::disk;
use crate::config::NodeOptions;
use crate::config::limits::SANDBOX_PROBE;
use crate::config::sandbox::{Level, Mode, SandboxState};
use crate::engine::confine::all_tools;
use crate::node_error::NodeError;
use crate::sandbox::{self, Sandbox, account};
use crate::supervisor::attempt::Attempt;
use crate::supervisor::pipes::{GuardPipes, RightToRun};

/// The probes' directory among those of jobs. It is not a job id.
const PROBE: &str = "sandbox-probe";

/// Rejects sandbox settings that no job could start with.
pub(super) fn check(options: &NodeOptions) -> Result<(), ConfigError> {
    if !options.config.wants_sandbox()? {
        return Ok(());
    }
    if geteuid().is_root() {
        account::configured(&options.config.sandbox.user)?;
        if options.required_isolation()? == Some(Isolation::UserNamespace) {
            let reason =
                "user-namespace would run sandboxed jobs as root; use auto, or run the node as another user";
            return Err(ConfigError::invalid("engine.process.isolation", reason));
        }
    }
    sandbox::check(&options.config, &all_tools(&options.config))
}

/// Selects the sandbox and logs it.
pub(super) async fn select(options: &NodeOptions, jobs: &Path) -> Result<SandboxState, NodeError> {
    let state = if options.config.wants_sandbox()? {
        if disk::is_full(jobs) {
            strongest_in_memory(options).await?
        } else {
            strongest(options, &jobs.join(PROBE)).await?
        }
    } else {
        let off = "job.sandbox.mode is off, so jobs can read the node's keys and environment";
        SandboxState {
            warning: options.config.security.enable.then(|| off.to_owned()),
            ..SandboxState::default()
        }
    };
    match (&state.warning, &state.level) {
        (Some(warning), _) => tracing::warn!("jobs are not fully isolated: {warning}"),
        (None, Some(level)) => tracing::info!(user = level.account.name, "jobs run in a sandbox"),
        (None, None) => {}
    }
    if let Some(text) = &state.fault {
        tracing::error!(fault = %Fault::SANDBOX, "this node {text}");
    }
    Ok(state)
}

/// Closes the work directory, which has the users' packages, to the host's other accounts. A job that runs as another
/// user on the host's file system is such an account, so the directory stays open for it.
pub(super) fn close_to_others(options: &NodeOptions, work_dir: &Path) {
    let is_closed = match &options.sandbox.level {
        Some(level) => level.has_own_root || !level.changes_user,
        None => options.config.security.enable,
    };
    if is_closed && let Err(error) = fs::set_permissions(work_dir, Permissions::from_mode(0o700)) {
        tracing::warn!(%error, "failed to close work-dir to other accounts, which may read the packages");
    }
}

/// Closes the packages of a node whose work directory stays open, or opens them again for jobs that run as another user. Closing
/// the work directory instead would make a later probe of that sandbox fail.
pub(super) fn set_mode_of_packages(options: &NodeOptions, layout: &Layout) {
    let changes_user = options.sandbox.level.as_ref().is_some_and(|level| level.changes_user);
    if options.insecure && !changes_user {
        return;
    }
    let mode = if changes_user { 0o755 } else { 0o700 };
    for directory in [layout.packages(), layout.store()] {
        if let Err(error) = fs::set_permissions(&directory, Permissions::from_mode(mode)) {
            tracing::warn!(?directory, %error, "failed to set the mode of a directory of packages");
        }
    }
}

/// A node on a full disk must start in order to keep its jobs, so it probes in memory then.
async fn strongest_in_memory(options: &NodeOptions) -> Result<SandboxState, NodeError> {
    // Each probe creates its directory again, so it needs a parent that other users cannot write to.
    let parent = Path::new("/dev/shm").join(format!("metastore-{:032x}", rand::random::<u128>()));
    fs::DirBuilder::new()
        .mode(0o711)
        .create(&parent)
        .map_err(|source| NodeError::Io { path: parent.clone(), source })?;
    let state = strongest(options, &parent.join(PROBE)).await;
    let _ = remove_tree(&parent);
    state
}

async fn strongest(options: &NodeOptions, top: &Path) -> Result<SandboxState, NodeError> {
    let mut failures: Vec<String> = Vec::new();
    for level in levels(options)? {
        match probe(options, &level, top).await? {
            Ok(()) => return Ok(state_at(level, &failures)),
            Err(reason) if failures.contains(&reason) => {}
            Err(reason) => failures.push(reason),
        }
    }
    let remedy = match options.config.sandbox.mode()? {
        Mode::Confined => "Enable Landlock, allow mount namespaces, run the node as root",
        Mode::Auto | Mode::Required | Mode::Off => "Allow mount namespaces",
    };
    let text = format!(
        "this host cannot run jobs in a sandbox: {}. {remedy}, or choose another mode",
        failures.join("; ")
    );
    Err(ConfigError::invalid("job.sandbox.mode", text).into())
}

/// `failures` are the reasons why the host allows no stronger level.
fn state_at(level: Level, failures: &[String]) -> SandboxState {
    let causes = failures.join("; ");
    let warning = (!failures.is_empty()).then(|| format!("{} ({causes})", exposure(&level)));
    let fault = (!level.confines()).then(|| {
        format!(
            "has no sandbox that hides the cluster's keys, and takes no jobs: {causes}. Allow user namespaces or enable \
             Landlock there, and restart the node; or set job.sandbox.mode = \"off\" to let jobs read the keys"
        )
    });
    SandboxState { level: Some(level), warning, fault }
}

/// Returns the levels that `job.sandbox.mode` accepts, strongest first.
fn levels(options: &NodeOptions) -> Result<Vec<Level>, ConfigError> {
    let none =
        Level { has_own_root: false, changes_user: false, uses_landlock: false, account: account::own() };
    let mut levels = Vec::new();
    if none.account.uid == 0 {
        let account = account::configured(&options.config.sandbox.user)?;
        let other_user = Level { changes_user: true, account, ..none.clone() };
        levels.extend([Level { has_own_root: true, ..other_user.clone() }, other_user]);
    }
    levels.push(Level { has_own_root: true, ..none.clone() });
    levels.extend([Level { uses_landlock: true, ..none.clone() }, none]);
    match options.config.sandbox.mode()? {
        Mode::Required => levels.truncate(1),
        Mode::Confined => levels.retain(Level::confines),
        Mode::Auto | Mode::Off => {}
    }
    Ok(levels)
}

/// Says what an incomplete sandbox leaves open, and the remedy.
fn exposure(level: &Level) -> String {
    let user = &level.account.name;
    match (level.has_own_root, level.changes_user) {
        (true, _) => "jobs run as root, without capabilities; allow the node to change the user".to_owned(),
        (false, true) => format!(
            "jobs run as user {user} without a mount namespace, so they share /tmp, can signal each other, and can read \
             every file that is open to that user; allow the node to create mount namespaces"
        ),
        (false, false) if level.uses_landlock => format!(
            "jobs run as the node's user {user} under Landlock, so they cannot open its keys, but share /tmp, see its \
             processes, can use its Unix sockets, and can change the modes of its files; allow user namespaces"
        ),
        (false, false) => format!(
            "jobs would run as the node's user {user} and could read its keys, so it starts none; allow user namespaces, \
             enable Landlock, or run the node as root with a job.sandbox.user"
        ),
    }
}

/// Runs a guard that only sets up the sandbox. The inner error is the step that the host denied.
async fn probe(options: &NodeOptions, level: &Level, top: &Path) -> Result<Result<(), String>, NodeError> {
    let failed = |source| NodeError::Io { path: top.into(), source };
    remove_tree(top).map_err(failed)?;
    let dir = AttemptDir::at(top.join("1"));
    let sandbox = Sandbox::new(&options.config, level, &dir, &all_tools(&options.config))?;
    let mut spec = probe_spec(options, &dir);
    let outcome = match sandbox.prepare(&mut spec, &[], &[]) {
        // Root without CAP_CHOWN, or in a user namespace that does not map the ids.
        Err(error)
            if level.changes_user && matches!(error.raw_os_error(), Some(libc::EPERM | libc::EINVAL)) =>
        {
            Err(format!("failed to give a directory to user {}: {error}", level.account.name))
        }
        plan => {
            let plan = Plan { is_probe: true, ..plan.map_err(failed)? };
            let sandbox = SandboxState { level: Some(level.clone()), ..SandboxState::default() };
            run(&NodeOptions { sandbox, ..options.clone() }, &dir, &spec, &plan).await.map_err(failed)?
        }
    };
    if outcome.is_ok() {
        sandbox.warn_of_unwritable_paths();
    }
    remove_tree(top).map_err(failed)?;
    Ok(outcome)
}

async fn run(
    options: &NodeOptions,
    dir: &AttemptDir,
    spec: &Spec,
    plan: &Plan,
) -> io::Result<Result<(), String>> {
    dir.write_sandbox(plan)?;
    let mut attempt = Attempt::start(options, &GuardPipes::default(), dir.clone(), spec, RightToRun::Kept)?;
    let exit = tokio::time::timeout(SANDBOX_PROBE, attempt.exited()).await.ok().flatten();
    let exit = exit.ok_or_else(|| io::Error::other("the job guard that tests the sandbox did not report"))?;
    Ok(match exit.cause {
        _ if exit.is_success() => Ok(()),
        Cause::NotStarted => Err(exit.error.unwrap_or_default()),
        _ => Err("the process that sets up the sandbox was killed".to_owned()),
    })
}

fn probe_spec(options: &NodeOptions, dir: &AttemptDir) -> Spec {
    Spec {
        v: ATTEMPT_VERSION,
        // It names a control group, and nodes can share a host.
        job: format!("{PROBE}-{:016x}", rand::random::<u64>()),
        attempt: 1,
        epoch: 0,
        // No such program exists, so a guard that ignores the sandbox fails the probe.
        program: dir.path().join(PROBE).display().to_string(),
        args: Vec::new(),
        env: Default::default(),
        current_dir: dir.current_dir(),
        stream_limit_bytes: 0,
        limits: Limits::default(),
        isolation: options.isolation,
        created_file: None,
        submits: false,
    }
}
