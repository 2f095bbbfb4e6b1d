//! Implements `metactl cluster install`: installs, configures, enables and starts the processes of a cluster directory.
//!
//! Every step is skipped where its effect exists, so the same command continues after an interruption. It never replaces
//! the software of a host that has a config, nor a setting of that config.

mod configs;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    client::members::Members,
    exit::{CONFLICT, CommandResult, Failure},
    show::{self, Progress},
};
use serde_json::json;
use server_runtime::config::expand_path;

use crate::{
    installation::{in_parallel, quote, survey::Survey},
    setup::{self, Kind, Process, members},
    site::{Flink, History, Release, Script, Site, SiteFlags, push::Outcome},
};

const EXAMPLES: &str = "Examples:
  metactl cluster install metastore_0.8.0_amd64.deb
  metactl cluster install metastore-0.8.0-1.x86_64.rpm --flink flink-2.3.0-bin.tgz --flink-state-dir /mnt/shared/flink

It needs ssh to every host, as root or as a user who may use sudo without a password. If it fails, run it again.";

/// The flags of `cluster install`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Install {
    /// The .deb, the .rpm or the archive on this machine [default: the hosts have it already]
    #[arg(value_name = "RELEASE", value_parser = expand_path)]
    release: Option<PathBuf>,
    #[command(flatten)]
    flink: FlinkFlags,
    /// Maximum time for the started processes to form the cluster.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    site: SiteFlags,
}

/// The flags that give the nodes a Flink.
#[derive(Debug, Args)]
pub(super) struct FlinkFlags {
    /// Flink's binary archive on this machine, or its directory. The nodes get it in /opt/flink-VERSION, with the plugin.
    #[arg(long, value_name = "PATH", value_parser = expand_path, requires = "flink_state_dir")]
    flink: Option<PathBuf>,
    /// Where Flink applications keep their state: a directory that all nodes share, or a URL such as s3://bucket/flink.
    #[arg(long, value_name = "DIR|URL", value_parser = state_dir, requires = "flink")]
    pub flink_state_dir: Option<String>,
}

impl FlinkFlags {
    /// Returns the Flink and its state directory.
    pub(crate) fn open(&self) -> Result<Option<(Flink, &str)>, Failure> {
        Ok(self.flink.as_deref().map(Flink::open).transpose()?.zip(self.flink_state_dir.as_deref()))
    }
}

fn state_dir(text: &str) -> Result<String, &'static str> {
    let text =
        text.strip_prefix("file://").or(text.strip_prefix("file:")).unwrap_or(text).trim_end_matches('/');
    let is_valid = text.starts_with('/') || syntax::address::has_scheme(text);
    is_valid.then(|| text.to_owned()).ok_or("expected an absolute path, or a URL such as s3://bucket/flink")
}

impl Install {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let site = Site::open(&self.site, true)?;
        let directory = site.cluster_directory()?;
        let (processes, administrator) = (members::listed(directory)?, site.as_administrator(globals)?);
        let release = self.release.as_deref().map(Release::open).transpose()?;
        let flink = self.flink.open()?;
        site.check_no_restore()?;
        let mut run = Installer::new(&site, &processes, Survey::default());
        run.read_hosts();
        run.check(release.as_ref()).map_err(|failure| failure.with_note("nothing was changed"))?;
        site.remember()?;
        let all: Vec<_> = processes.iter().collect();
        let installed = run.prepare(release.as_ref(), flink.as_ref()).and_then(|()| run.start(&all));
        let note = "correct this, and run the same command again";
        installed.map_err(|failure| failure.with_note(note))?;
        run.await_service(&administrator, self.timeout).await.map_err(|failure| failure.with_note(note))?;

        let context = members::administrator_context(directory)?;
        let text = format!("the cluster runs on {}{}", run.hosts().join(", "), select(directory, &context));
        let result = json!({ "processes": processes, "dir": directory, "context": context });
        show::result(globals, &result, text)
    }
}

/// Makes the cluster the user's default one. If the user has another, returns the lines that say how to select this one.
pub(super) fn select(directory: &Path, context: &Path) -> String {
    let mut text = String::new();
    if !setup::is_default(directory) {
        text +=
            &format!("\nto manage it: export METASTORE_SECURE_DIR={}", quote(&directory.to_string_lossy()));
    }
    if !ctl_client::context::adopt_as_default(context) {
        text += &format!("\nto use it: export METACTL_CONTEXT={}", quote(&context.to_string_lossy()));
    }
    text
}

/// The steps of an installation, which a restore also uses.
pub(super) struct Installer<'a> {
    pub site: &'a Site,
    pub processes: &'a [Process],
    pub survey: Survey,
    pub progress: Progress,
    /// True if new nodes get only the Flink of the flags, whatever their saved configs name.
    pub discards_saved_flink: bool,
}

impl<'a> Installer<'a> {
    pub(crate) fn new(site: &'a Site, processes: &'a [Process], survey: Survey) -> Self {
        Self { site, processes, survey, progress: Progress::new(), discards_saved_flink: false }
    }

    pub(crate) fn read_hosts(&mut self) {
        self.survey = self.site.survey().lenient();
        self.survey.add(&self.site.home, self.processes.iter().map(|process| process.host.as_str()));
    }

    pub(crate) fn hosts(&self) -> Vec<&'a str> {
        BTreeSet::from_iter(self.processes.iter().map(|process| process.host.as_str())).into_iter().collect()
    }

    /// One process of each host that runs jobs.
    pub(crate) fn nodes(&self) -> Vec<&Process> {
        let mut hosts = BTreeSet::new();
        self.processes.iter().filter(|it| it.runs_jobs() && hosts.insert(&it.host)).collect()
    }

    fn lacks(&self, host: &str, release: &Release) -> bool {
        self.survey.host(host).is_some_and(|found| found.release.as_ref() != Some(&release.digest))
    }

    /// Like [`Self::check_occupants`], and fails unless every host has the software or can take `release`.
    pub(crate) fn check(&self, release: Option<&Release>) -> Result<(), Failure> {
        self.check_occupants()?;
        for host in self.hosts() {
            let Some(found) = self.survey.host(host) else { continue };
            let conflict = match release {
                Some(release) if self.lacks(host, release) && !found.records.is_empty() => {
                    format!(
                        "{host} has configs and another release: omit the release, or use metactl cluster upgrade"
                    )
                }
                None if !found.is_installed => {
                    format!("{host} does not have Metastore: name the .deb, the .rpm or the archive")
                }
                Some(_) | None => continue,
            };
            return Err(Failure::new(CONFLICT, conflict));
        }
        Ok(())
    }

    /// Fails unless every host can be reached, and is free for its processes.
    pub(crate) fn check_occupants(&self) -> Result<(), Failure> {
        for Process { name, host, kind, .. } in self.processes {
            let found = self.survey.host(host);
            let found = found.ok_or_else(|| {
                Failure::failed(show::one_line(self.survey.error(host).unwrap_or_default()))
            })?;
            let listed =
                self.processes.iter().filter(|it| it.kind == *kind && it.host == *host).map(|it| &it.name);
            let present = found.records.iter().filter(|it| it.kind == *kind).map(|it| &it.name);
            let conflict = if let Some(other) = listed.chain(present).find(|other| *other != name) {
                format!("{host} can run one {} under systemd, not {name} and {other}", kind.name())
            } else if let Some(reason) = found.unreadable.get(kind).filter(|_| found.is_installed) {
                format!("correct the config of {name} on {host}: {reason}")
            } else {
                continue;
            };
            return Err(Failure::new(CONFLICT, conflict));
        }
        self.site.check_push(&self.survey, &self.processes.iter().collect::<Vec<_>>())
    }

    /// Applies `work` to all items at once, and names the item in each failure.
    pub(crate) fn each<T: Sync>(
        &self,
        action: &str,
        items: &[T],
        label: impl Fn(&T) -> String,
        work: impl Fn(&T) -> Result<(), Failure> + Sync,
    ) -> Result<(), Failure> {
        if !items.is_empty() {
            self.progress
                .line(format!("{action} {}", items.iter().map(&label).collect::<Vec<_>>().join(", ")));
        }
        let results = items.iter().zip(in_parallel(items, work));
        let failures: Vec<_> =
            results.filter_map(|(item, it)| Some(it.err()?.with_context(&label(item)))).collect();
        if failures.is_empty() {
            Ok(())
        } else {
            Err(Failure::of_all(&format!("failed to {action} "), &failures))
        }
    }

    fn install_release(&mut self, release: &Release) -> Result<(), Failure> {
        let hosts: Vec<_> = self.hosts().into_iter().filter(|host| self.lacks(host, release)).collect();
        let install =
            |host: &&str| self.site.stage(host, release, &[]).and_then(|()| self.site.install(host));
        self.each("install Metastore on", &hosts, |host| (*host).to_owned(), install)?;
        // A host whose package was removed has configs, which can be read only now.
        if self.survey.hosts.values().flatten().any(|host| !host.unreadable.is_empty()) {
            self.read_hosts();
            self.check(Some(release))?;
        }
        Ok(())
    }

    /// Gives the hosts the software and the configs that they lack. Starts and stops nothing.
    pub(crate) fn prepare(
        &mut self,
        release: Option<&Release>,
        flink: Option<&(Flink, &str)>,
    ) -> Result<(), Failure> {
        release.map_or(Ok(()), |release| self.install_release(release))?;
        let flink = flink.map(|(flink, state_dir)| (flink, *state_dir));
        let site = self.site;
        let (host, name) = (|it: &&Process| it.host.clone(), |it: &&Process| it.name.clone());
        let nodes = self.nodes();
        if let Some((flink, state_dir)) = flink {
            if state_dir.starts_with('/') {
                self.check_shared(&nodes, state_dir)?;
            }
            self.each("install Flink on", &nodes, host, |node| {
                site.install_flink(node, &flink.home_on_hosts, &|to| flink.pack(to))
            })?;
        }
        let all: Vec<_> = self.processes.iter().collect();
        let settings = flink.map(|(flink, state_dir)| [flink.home_on_hosts.as_str(), state_dir]);
        let directory = site.cluster_directory()?;
        for kind in Kind::ALL {
            let of_kind: Vec<_> = all.iter().copied().filter(|process| process.kind == kind).collect();
            self.each("configure", &of_kind, name, |process| {
                self.configure(process, if process.runs_jobs() { settings } else { None })
            })?;
        }
        match flink {
            Some((_, state_dir)) => {
                History::update(directory, |it| it.flink_state_dir = Some(state_dir.to_owned()))
            }
            None => Ok(()),
        }
    }

    /// Enables and starts the units of `processes`.
    pub(crate) fn start(&self, processes: &[&Process]) -> Result<(), Failure> {
        let start = |process: &&Process| self.site.systemctl(process, &["enable", "--quiet", "--now"]);
        self.each("start", processes, |process| process.name.clone(), start)
    }

    /// A state directory on each node's own disk would lose the state at the first failover.
    pub(crate) fn check_shared(&self, nodes: &[&Process], path: &str) -> Result<(), Failure> {
        let Some((first, others)) = nodes.split_first() else { return Ok(()) };
        let (site, probe) = (self.site, format!(".metastore-probe-{:016x}", rand::random::<u64>()));
        let on = |node: &Process, operation| {
            site.run(&node.host, Script::Units, &[operation, node.kind.name(), path, &probe])
        };
        on(first, "offer_shared").map_err(|failure| failure.with_context(&first.host))?;
        let used = self.each(
            "check the state directory on",
            others,
            |node| node.host.clone(),
            |node| on(node, "use_shared"),
        );
        used.and(on(first, "forget_shared"))
    }

    /// Waits until every process serves with its current TLS files.
    async fn await_service(&mut self, globals: &Globals, timeout: Duration) -> Result<(), Failure> {
        self.progress.line("wait until every process serves");
        let (site, began) = (self.site, Instant::now());
        let all: Vec<_> = self.processes.iter().collect();
        self.read_hosts();
        site.save_configs(&self.survey)?;
        site.push(&self.survey, &all, false).into_iter().collect::<Result<(), _>>()?;
        let outcomes = site.await_loaded(globals, &self.survey, &all, timeout).await?;
        let problem = |(process, outcome): (&&Process, Outcome)| {
            let reason = match outcome {
                Outcome::Loaded | Outcome::Frozen => return None,
                Outcome::Stopped => "it has exited".to_owned(),
                Outcome::Revoked => "its certificate is revoked".to_owned(),
                Outcome::Pending(reason) => reason,
            };
            let Process { name, host, kind, .. } = process;
            Some(format!("{name}: {reason} (see journalctl -u metastore-{} on {host})", kind.name()))
        };
        let problems: Vec<_> = all.iter().zip(outcomes).filter_map(problem).collect();
        if !problems.is_empty() {
            return Err(Failure::unavailable(problems.join("; ")));
        }
        // Replicas report their files without a quorum.
        loop {
            match Members::load(globals).await {
                Err(_) if began.elapsed() < timeout => tokio::time::sleep(Duration::from_millis(300)).await,
                loaded => {
                    let cluster_id = loaded?.cluster_id();
                    return History::update(site.cluster_directory()?, |it| it.add_cluster(cluster_id));
                }
            }
        }
    }
}
