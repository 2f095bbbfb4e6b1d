//! Runs a command: begins or continues its intent, and executes one planned step after another.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure, OK, UNAVAILABLE},
    show::{self, Progress},
};
use serde_json::json;

use super::hosts::Hosts;
use super::intent::{Intent, IntentFile};
use super::observe::Cluster;
use super::plan::{Action, Planner, Step};
use super::request::Request;
use super::{Options, old_jobs, store};
use crate::{
    installation::{survey::Survey, variable},
    setup::{Kind, Placement, Process, Validity},
    site::{Site, warn},
};

/// The interval between the attempts of a step that waits.
const POLL: Duration = Duration::from_millis(300);
/// How long the store may be unavailable, or a step may endanger the quorum, before the command gives up. An election
/// causes both for a moment.
const GRACE: Duration = Duration::from_secs(20);
/// The interval between checks that an awaited process is still running.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(
    globals: &Globals,
    options: &Options,
    request: Request,
    validity: Validity,
) -> CommandResult {
    let site = Site::open(&options.site, options.systemd.systemd)?;
    let directory = options.state_dir.clone().unwrap_or_else(|| state_directory(&site));
    let file = IntentFile::open(&directory, !options.dry_run)?;
    site.check_no_restore()?;
    let survey = site.survey();
    let (intent, cluster, done, progress) =
        (Intent::default(), Cluster::default(), Vec::new(), Progress::new());
    let globals = globals.clone();
    let mut run = Run { globals, options, request, validity, site, survey, intent, cluster, done, progress };
    match file.read() {
        Ok(Some(intent)) if !options.abandon => run.resume(intent, &file).await?,
        Err(failure) if !options.abandon => return Err(failure),
        unfinished => run.begin(unfinished.ok().flatten(), &file).await?,
    }
    if options.dry_run {
        let code = run.print_plan()?;
        run.check_old_jobs().await?;
        return Ok(code);
    }
    // The steps that change a config afterwards change its saved copy too.
    run.site.save_edited_configs(&run.survey)?;
    let completed = run.complete().await;
    run.progress.clear();
    completed.map_err(|failure| failure.with_note("run the same command again to continue"))?;
    file.remove()?;
    run.print_result()
}

/// Under systemd the archive belongs to root, if there is one.
fn state_directory(site: &Site) -> PathBuf {
    let in_archive = site.home.path.join("run");
    if site.systemd.is_none() {
        return in_archive;
    }
    let state = variable("XDG_STATE_HOME").or_else(|| Some(format!("{}/.local/state", variable("HOME")?)));
    site.directory.clone().or_else(|| Some(PathBuf::from(state?).join("metastore"))).unwrap_or(in_archive)
}

struct Run<'a> {
    globals: Globals,
    options: &'a Options,
    request: Request,
    validity: Validity,
    site: Site,
    survey: Survey,
    intent: Intent,
    cluster: Cluster,
    /// The steps that this process has executed.
    done: Vec<Step>,
    progress: Progress,
}

impl Run<'_> {
    async fn begin(&mut self, abandoned: Option<Intent>, file: &IntentFile) -> Result<(), Failure> {
        self.cluster = Cluster::observe(&mut self.globals).await?;
        let abandoned = abandoned.filter(|it| it.cluster_id == self.cluster.id).unwrap_or_default();
        let mut drains: Vec<_> = abandoned.restarted().chain(&abandoned.remove).map(|it| &it.name).collect();
        drains.retain(|name| !abandoned.drained.contains(*name));
        // Before the intent is resolved, which would take these drains for the operator's.
        drains.retain(|name| {
            self.cluster.nodes.get_mut(*name).is_some_and(|it| std::mem::take(&mut it.is_draining))
        });
        self.intent = self.request.resolve(&self.site, &self.cluster, &mut self.survey)?;
        if let Some(objection) = self.planner().objection(&self.remaining()) {
            if !self.options.dry_run {
                return Err(Failure::new(CONFLICT, objection).with_note("nothing was changed"));
            }
            return Ok(());
        }
        self.check_certificates(&self.remaining())
            .map_err(|failure| failure.with_note("nothing was changed"))?;
        self.warn_of_bystanders();
        self.warn_of_hosts();
        self.warn_of_layout();
        if self.options.dry_run {
            return Ok(());
        }
        self.check_old_jobs().await?;
        for name in drains {
            store::undrain(&self.globals, name).await?;
        }
        self.site.remember()?;
        file.write(&self.intent)
    }

    /// Warns if the change puts a dispatcher beside a replica in a cluster that had none there.
    fn warn_of_layout(&self) {
        let before = Placement::of(self.intent.keep.iter().chain(&self.intent.remove)).survival();
        let after = Placement::of(self.intent.wanted()).survival();
        if before.is_some_and(|it| it.survives_replica_hosts)
            && after.is_some_and(|it| !it.survives_replica_hosts)
        {
            warn(
                "a dispatcher will share a host with a replica, so jobs will no longer survive the failure of the \
                 replicas' hosts: place the processes with --replicas, --dispatchers and --jobmasters",
            );
        }
    }

    /// Names the leaving hosts that cannot be cleaned up, and the new ones that have other binaries than the cluster.
    fn warn_of_hosts(&self) {
        let hosts = |processes: &[Process]| BTreeSet::from_iter(processes.iter().map(|it| it.host.clone()));
        for host in hosts(&self.intent.remove) {
            if let Some(error) = self.survey.error(&host) {
                let error = show::one_line(error);
                warn(format!(
                    "{host} counts as dead, so its processes are not stopped, and its keys stay: {error}"
                ));
            }
        }
        let binary = |host: &String| Some(&self.survey.host(host).filter(|it| it.is_installed)?.binary);
        let present: BTreeSet<_> = hosts(&self.intent.keep).iter().filter_map(binary).collect();
        for host in hosts(&self.intent.add) {
            if let Some((own, other)) =
                binary(&host).filter(|own| !present.contains(own)).zip(present.first())
            {
                warn(format!(
                    "{host} has {own}, but the cluster has {other}: run metactl cluster upgrade afterwards"
                ));
            }
        }
    }

    /// Names the processes that the command leaves alone, although the user may expect otherwise.
    fn warn_of_bystanders(&self) {
        for (name, node) in &self.cluster.nodes {
            if node.serves() && self.intent.all().all(|process| process.name != *name) {
                warn(format!("{name} is registered but not listed, so this command leaves it alone"));
            }
        }
        for process in self.intent.keep.iter().filter(|it| !self.intent.restart.contains_key(&it.name)) {
            if !self.cluster.holds_back(process)
                && let Some(problem) = self.cluster.problem(&self.intent, process)
            {
                warn(format!("{} does not serve, and this command leaves it alone: {problem}", process.name));
            }
        }
    }

    async fn resume(&mut self, intent: Intent, file: &IntentFile) -> Result<(), Failure> {
        let unfinished = |reason: &str| {
            let (command, path) = (&intent.command, file.path.display());
            let text = format!(
                "'metactl cluster {command}' is unfinished{reason} (see {path}): complete it, or pass --abandon"
            );
            Failure::new(CONFLICT, text)
        };
        if intent.command != self.request.command(&self.site) {
            return Err(unfinished(""));
        }
        if intent.release.as_ref() != self.request.release().map(|release| &release.digest) {
            return Err(unfinished(", and its release had other files"));
        }
        self.progress.line(format!("continuing 'metactl cluster {}'", intent.command));
        self.intent = intent.clone();
        self.survey.add(&self.site.home, intent.all().map(|process| process.host.as_str()));
        // The given endpoints may all have been removed.
        let added =
            intent.add.iter().filter(|it| it.kind == Kind::Replica && self.survey.running(it).is_some());
        let added: Vec<_> = added.map(|process| self.globals.member_endpoint(&process.address())).collect();
        self.globals.endpoints.extend(added);
        if self.planner().allows_downtime && !self.options.dry_run {
            // The store cannot be observed while such a replica is stopped.
            let stopped =
                intent.restarted().filter(|it| it.kind == Kind::Replica && self.survey.running(it).is_none());
            for process in stopped.collect::<Vec<_>>() {
                self.hosts().start(process)?;
                self.survey.refresh(&self.site.home, &process.host);
            }
        }
        self.observe(GRACE).await?;
        if self.cluster.id != intent.cluster_id {
            return Err(unfinished(" on another cluster"));
        }
        // The previous release's metactl may have begun the command.
        if !self.options.dry_run {
            self.check_old_jobs().await?;
        }
        Ok(())
    }

    /// Fails an upgrade while a job runs that an upgraded node would kill.
    async fn check_old_jobs(&self) -> Result<(), Failure> {
        if self.intent.release.is_none() {
            return Ok(());
        }
        old_jobs::check(&self.globals, &self.site, &self.intent, &self.survey).await
    }

    fn planner(&self) -> Planner<'_> {
        Planner {
            intent: &self.intent,
            cluster: &self.cluster,
            survey: &self.survey,
            has_directory: self.site.directory.is_some(),
            drains: !self.options.no_drain,
            allows_downtime: matches!(self.request, Request::Restart { allow_downtime: true, .. }),
        }
    }

    fn hosts(&self) -> Hosts<'_> {
        Hosts {
            site: &self.site,
            intent: &self.intent,
            survey: &self.survey,
            is_frozen: self.cluster.is_frozen,
        }
    }

    fn remaining(&self) -> Vec<Step> {
        self.planner().steps().into_iter().filter(|step| !self.done.contains(step)).collect()
    }

    fn print_plan(&self) -> CommandResult {
        let steps = self.remaining();
        let texts: Vec<_> = steps.iter().map(Step::to_string).collect();
        if self.globals.json() {
            show::json_line(&json!({ "steps": texts }))?;
        } else if texts.is_empty() {
            show::line("nothing to do")?;
        } else {
            (1..).zip(texts).try_for_each(|(number, text)| show::line(format!("{number}. {text}")))?;
        }
        self.planner().objection(&steps).map_or(Ok(OK), |objection| Err(Failure::new(CONFLICT, objection)))
    }

    fn print_result(&self) -> CommandResult {
        let names = |action| {
            let of = |step: &Step| match step {
                Step::Process(done, process) if *done == action => Some(process.name.clone()),
                _ => None,
            };
            self.done.iter().filter_map(of).collect::<Vec<_>>()
        };
        let [added, removed] = [&self.intent.add, &self.intent.remove]
            .map(|it| it.iter().map(|it| it.name.clone()).collect::<Vec<_>>());
        let (restarted, endpoints) = (names(Action::Restart), self.intent.endpoints());
        let lists = [("added", &added), ("removed", &removed), ("restarted", &restarted)];
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let mut parts: Vec<_> = lists.map(|(verb, names)| format!("{verb} {}", names.join(", "))).collect();
        if self.intent.add.iter().chain(&self.intent.remove).any(|process| process.kind == Kind::Replica) {
            parts.push(format!("the store's endpoints are now {}", endpoints.join(",")));
        }
        if self.cluster.is_frozen {
            parts.push("dispatchers and nodes register once the cluster is no longer frozen".to_owned());
        }
        let text = if parts.is_empty() { "no process needed a change".to_owned() } else { parts.join("; ") };
        let result =
            json!({ "added": added, "removed": removed, "restarted": restarted, "endpoints": endpoints });
        show::result(&self.globals, &result, text)
    }

    /// Observes the store, and retries for `timeout` while it is unavailable.
    async fn observe(&mut self, timeout: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            match Cluster::observe(&mut self.globals).await {
                Err(failure) if failure.code == UNAVAILABLE && began.elapsed() < timeout => {
                    self.progress.status(format!("  {failure}"));
                    tokio::time::sleep(POLL).await;
                }
                observed => return observed.map(|cluster| self.cluster = cluster),
            }
        }
    }

    /// The remaining steps, once nothing objects to them.
    async fn safe_steps(&mut self) -> Result<Vec<Step>, Failure> {
        let began = Instant::now();
        loop {
            let steps = self.remaining();
            let Some(objection) = self.planner().objection(&steps) else { return Ok(steps) };
            if began.elapsed() >= GRACE {
                return Err(Failure::new(CONFLICT, objection));
            }
            tokio::time::sleep(POLL).await;
            self.observe(GRACE).await?;
        }
    }

    fn announce(&mut self, step: &Step, remaining: usize) {
        self.progress.clear();
        self.progress.line(format!("[{}/{}] {step}", self.done.len() + 1, self.done.len() + remaining));
    }

    async fn complete(&mut self) -> Result<(), Failure> {
        // The step that is being retried, since when, and when its process was last seen running.
        let mut current: Option<(Step, Instant, Instant)> = None;
        loop {
            let steps = self.safe_steps().await?;
            let Some(step) = steps.first() else { return self.check_outcome() };
            let (_, began, mut checked) = current.take().filter(|it| it.0 == *step).unwrap_or_else(|| {
                self.announce(step, steps.len());
                (step.clone(), Instant::now(), Instant::now())
            });
            self.check_certificates(&steps)?;
            let left = self.options.timeout.saturating_sub(began.elapsed());
            match self.execute(step, left).await {
                Ok(()) => self.done.push(step.clone()),
                Err(failure) if failure.code == UNAVAILABLE && began.elapsed() < self.options.timeout => {
                    self.progress.status(format!("  {failure}"));
                    if let (Step::Process(Action::Await, process), true) =
                        (step, checked.elapsed() >= LIVENESS_INTERVAL)
                    {
                        self.check_running(process)?;
                        checked = Instant::now();
                    }
                    current = Some((step.clone(), began, checked));
                    tokio::time::sleep(POLL).await;
                }
                Err(failure) => return Err(failure.with_context(&format!("failed to {step}"))),
            }
            // A cluster of one or two is unavailable until its restarted replica has recovered.
            self.observe(if self.planner().allows_downtime { self.options.timeout } else { GRACE }).await?;
            // A wait is over, or an attempt with an unknown outcome has succeeded, if the step is no longer planned.
            if let Some((step, ..)) = current.take_if(|it| !self.planner().steps().contains(&it.0)) {
                self.done.push(step);
            }
            // So is the wait after a start that returned only when the process served.
            if let Some(next @ Step::Process(Action::Await, _)) = steps.get(1)
                && !self.planner().steps().contains(next)
            {
                self.announce(next, steps.len() - 1);
                self.done.push(next.clone());
            }
        }
    }

    /// Fails if one of `steps` would install a certificate that a host rejects. A new process gets its certificate in a step,
    /// so this is repeated before each.
    fn check_certificates(&self, steps: &[Step]) -> Result<(), Failure> {
        let installs = |step: &Step| match step {
            Step::Distribute | Step::Process(Action::Configure, _) => true,
            // The start scripts send a process its files at each start.
            Step::Process(Action::Start | Action::Restart, _) => self.site.systemd.is_none(),
            _ => false,
        };
        if !steps.iter().any(installs) {
            return Ok(());
        }
        self.site.check_validity(&self.survey, &Vec::from_iter(self.intent.wanted()))
    }

    /// Fails if a process that was started has ended or changed since.
    fn check_outcome(&self) -> Result<(), Failure> {
        let is_undone =
            |step: &Step| matches!(step, Step::Process(Action::Start | Action::Restart | Action::Await, _));
        match self.planner().steps().into_iter().find(is_undone) {
            Some(step) => Err(Failure::failed(format!("it is again necessary to {step}"))),
            None => Ok(()),
        }
    }

    fn check_running(&mut self, process: &Process) -> Result<(), Failure> {
        let Process { name, host, kind, .. } = process;
        self.survey.refresh(&self.site.home, host);
        let log = match self.site.systemd {
            Some(_) => format!("journalctl -u metastore-{}", kind.name()),
            None => self.site.home.file(&format!("log/{name}.log")),
        };
        match (self.survey.running(process), self.survey.error(host)) {
            (Some(_), _) => Ok(()),
            (None, Some(error)) => Err(Failure::failed(show::one_line(error))),
            (None, None) => Err(Failure::failed(format!("{name} has exited: see {log} on {host}"))),
        }
    }

    async fn execute(&mut self, step: &Step, timeout: Duration) -> Result<(), Failure> {
        let (hosts, release) = (self.hosts(), self.request.release());
        let changed_host = match step {
            Step::Stage(host) => {
                release.map_or(Ok(()), |release| hosts.stage(host, release)).map(|()| host)?
            }
            Step::Install(host) => {
                self.site.install(host)?;
                // Several hosts may share the archive, as the loopback addresses of one machine do.
                self.survey.hosts.clear();
                self.survey.add(&self.site.home, self.intent.all().map(|process| process.host.as_str()));
                return Ok(());
            }
            Step::Provision(host) => hosts.provision(host).map(|()| host)?,
            Step::Process(Action::Configure, it) => hosts.configure(it).map(|()| &it.host)?,
            Step::Process(Action::Start, it) => hosts.start(it).map(|()| &it.host)?,
            Step::Process(Action::Restart, it) => {
                hosts.restart(it, self.planner().keeps_jobs(it)).map(|()| &it.host)?
            }
            Step::Process(Action::Retire, it) => hosts.retire(it).map(|()| &it.host)?,
            Step::UpgradeThisMachine => {
                release.inspect(|release| hosts.upgrade_this_machine(release, self.globals.version));
                return Ok(());
            }
            Step::Register => return hosts.register(self.validity),
            Step::Unregister => return hosts.unregister(),
            Step::Distribute => return Box::pin(hosts.distribute(&self.globals)).await,
            Step::Process(Action::Await, it) => {
                return self
                    .cluster
                    .problem(&self.intent, it)
                    .map_or(Ok(()), |reason| Err(Failure::unavailable(reason)));
            }
            Step::Process(Action::AddMember, it) => return store::add_member(&self.globals, it).await,
            Step::Process(Action::RemoveMember, it) => {
                return store::remove_member(&self.globals, self.intent.removed_members[&it.name]).await;
            }
            Step::Process(Action::Drain, it) => {
                return store::drain(&self.globals, &it.name, timeout, &mut self.progress).await;
            }
            Step::Process(Action::Undrain, it) => return store::undrain(&self.globals, &it.name).await,
            Step::Process(Action::Cordon, it) => return self.globals.client().only_cordon(&it.name).await,
            Step::Process(Action::Forget, it) => {
                return store::forget(&self.globals, &self.cluster, &it.name).await;
            }
            Step::Process(Action::CopyPackages, it) => {
                let state = (&self.intent, &self.cluster);
                return store::copy_packages(&self.globals, state, &it.name, timeout, &mut self.progress)
                    .await;
            }
        };
        self.survey.refresh(&self.site.home, changed_host);
        Ok(())
    }
}
