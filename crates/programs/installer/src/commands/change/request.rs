//! Resolves the arguments of a command into an intent, against the processes that the cluster has.

use ctl_client::{
    client::NodeState,
    exit::{CONFLICT, Failure},
};

use super::intent::{self, Intent};
use super::observe::Cluster;
use super::plan::needs_endpoints;
use crate::{
    installation::{Layout, assign_names, lists::is_name, same_host, survey::Survey},
    setup::{Hosts, Kind, Process, members, parse_host},
    site::{Release, Site},
};

/// What the user asks for.
pub(crate) enum Request {
    Replace { old: String, new: String },
    Grow(Hosts),
    Shrink(Vec<String>),
    Restart { targets: Vec<String>, release: Option<Release>, allow_downtime: bool },
}

impl Request {
    pub(crate) fn release(&self) -> Option<&Release> {
        if let Self::Restart { release, .. } = self { release.as_ref() } else { None }
    }

    /// The command and the arguments that identify it.
    pub(crate) fn command(&self, site: &Site) -> String {
        let mut words = match self {
            Self::Replace { old, new } => vec![format!("replace {old} {new}")],
            Self::Grow(hosts) => vec![format!("grow {hosts}")],
            Self::Shrink(targets) => vec![format!("shrink {}", targets.join(" "))],
            Self::Restart { targets, release, .. } => {
                let verb = release
                    .as_ref()
                    .map_or("restart".to_owned(), |it| format!("upgrade {}", it.path.display()));
                [&[verb], &targets[..]].concat()
            }
        };
        words.extend(site.systemd.as_ref().map(|_| "--systemd".to_owned()));
        words.join(" ")
    }

    /// Surveys the hosts, and decides which processes are kept, added, removed and restarted.
    pub(crate) fn resolve(
        &self,
        site: &Site,
        cluster: &Cluster,
        survey: &mut Survey,
    ) -> Result<Intent, Failure> {
        let drained = cluster.nodes.iter().filter(|(_, node)| node.is_draining);
        let cordoned = cluster.nodes.iter().filter(|(_, node)| node.state == NodeState::Cordoned);
        let mut intent = Intent {
            v: intent::VERSION,
            cluster_id: cluster.id,
            command: self.command(site),
            release: self.release().map(|release| release.digest.clone()),
            drained: drained.map(|(name, _)| name.clone()).collect(),
            cordoned: cordoned.map(|(name, _)| name.clone()).collect(),
            ..Intent::default()
        };
        let changes_processes = !matches!(self, Self::Restart { .. });
        match site.systemd {
            Some(_) => find_units(site, cluster, survey, &mut intent)?,
            None => find_listed(site, cluster, survey, &mut intent, changes_processes)?,
        }
        check_managed(site, cluster, survey, &intent)?;
        let (mut wanted, mut restarted) = (Hosts::default(), Vec::new());
        match self {
            Self::Replace { old, new } => {
                intent.remove = select(&intent.keep, std::slice::from_ref(old))?;
                wanted = successors(&intent, new)?;
            }
            Self::Grow(hosts) if hosts.is_empty() => {
                return Err(Failure::usage(
                    "name the hosts with --hosts, --replicas, --dispatchers or --jobmasters",
                ));
            }
            Self::Grow(hosts) => wanted = hosts.missing_from(&intent.keep)?,
            Self::Shrink(targets) => intent.remove = select(&intent.keep, targets)?,
            Self::Restart { targets, .. } if targets.is_empty() => restarted.clone_from(&intent.keep),
            Self::Restart { targets, .. } => restarted = select(&intent.keep, targets)?,
        }
        intent.keep.retain(|process| !intent.remove.contains(process));
        for old in &intent.remove {
            let member = cluster.members.iter().find(|member| member.is_at(old));
            intent.removed_members.extend(member.map(|member| (old.name.clone(), member.id)));
        }
        intent.add = wanted.allocate(&intent.keep, &used_names(site, cluster, survey, &intent)?)?;
        survey.add(&site.home, intent.add.iter().map(|process| process.host.as_str()));
        check_result(site, survey, &intent)?;
        if intent.changes_processes() {
            restarted = cut_off_clients(&intent, survey);
        }
        let instance = |it: &Process| (it.name.clone(), survey.running(it).map(|running| running.instance));
        intent.restart = restarted.iter().map(instance).collect();
        Ok(intent)
    }
}

/// Under systemd no list is complete, so the store adds what the cluster directory lacks.
fn find_units(
    site: &Site,
    cluster: &Cluster,
    survey: &mut Survey,
    intent: &mut Intent,
) -> Result<(), Failure> {
    intent.keep = site.directory.as_deref().map(members::listed).transpose()?.unwrap_or_default();
    let replicas = cluster.members.iter().filter_map(|member| member.process());
    let mut nodes: Vec<_> = cluster.nodes.values().filter_map(|node| node.process.clone()).collect();
    // A frozen store has the nodes of its backup, which the cluster may have replaced since.
    if cluster.is_frozen && site.directory.is_some() {
        nodes.clear();
    }
    for process in replicas.chain(nodes) {
        if intent.keep.iter().all(|listed| listed.name != process.name) {
            // A node writes its own address, which becomes an argument of ssh.
            parse_host(&process.host)?;
            intent.keep.push(process);
        }
    }
    intent.separate_jobmasters =
        intent.keep.iter().all(|it| it.kind != Kind::Dispatcher || it.second_port.is_none());
    survey.add(&site.home, intent.keep.iter().map(|process| process.host.as_str()));
    Ok(())
}

fn find_listed(
    site: &Site,
    cluster: &Cluster,
    survey: &mut Survey,
    intent: &mut Intent,
    changes_processes: bool,
) -> Result<(), Failure> {
    let mut listed = Layout::read(&site.home)?;
    if listed.is_secured && site.directory.is_none() && changes_processes {
        return Err(Failure::usage(
            "this command issues or revokes certificates: name the cluster directory with --dir",
        ));
    }
    intent.separate_jobmasters = listed.has_separate_jobmasters(&site.home)?;
    let uses_jobmasters = listed.is_secured || intent.separate_jobmasters;
    listed.entries.retain(|entry| uses_jobmasters || entry.process.kind != Kind::Jobmaster);
    survey.add(&site.home, listed.hosts());
    let replicas = cluster.members.iter().filter_map(|member| member.process());
    let known: Vec<_> =
        replicas.chain(cluster.nodes.values().filter_map(|node| node.process.clone())).collect();
    for entry in assign_names(&site.home, &listed, survey).entries {
        let mut process = entry.process;
        if let Some(problem) = entry.problem.filter(|_| survey.host(&process.host).is_some()) {
            return Err(Failure::new(CONFLICT, problem));
        }
        // Without its disk, a line's name is a guess.
        let address = (process.kind, same_host(&process.host), process.port);
        let same = known.iter().find(|it| (it.kind, it.host.clone(), it.port) == address);
        if let Some(same) = same.filter(|_| entry.record.is_none() && !listed.is_secured) {
            process.name.clone_from(&same.name);
        }
        intent.keep.push(process);
    }
    Ok(())
}

/// Fails unless the store is that of this installation, and its processes run in the way that the flags say.
fn check_managed(site: &Site, cluster: &Cluster, survey: &Survey, intent: &Intent) -> Result<(), Failure> {
    let listed = match &site.directory {
        Some(directory) => members::listed(directory)?,
        None => intent.keep.clone(),
    };
    if !listed.iter().any(|process| cluster.members.iter().any(|member| member.is_at(process))) {
        return Err(Failure::usage(format!(
            "no member of the store is listed in {}: check --context or --endpoints, or pass {}",
            site.directory.as_ref().unwrap_or(&site.home.path).display(),
            if site.systemd.is_some() { "--dir" } else { "--systemd" }
        )));
    }
    let is_foreign = |process: &&Process| {
        // A node stays registered for a while after it was killed, so only a missing record counts for it.
        let is_found =
            survey.record(process).is_some_and(|it| it.running.is_some() || it.kind != Kind::Replica);
        cluster.problem(intent, process).is_none() && survey.host(&process.host).is_some() && !is_found
    };
    let Some(Process { name, host, .. }) = intent.keep.iter().find(is_foreign) else { return Ok(()) };
    Err(Failure::usage(match &site.systemd {
        Some(directory) => format!(
            "{name} serves, but no unit on {host} runs it with a config in {directory}: check --systemd and --config-dir"
        ),
        None => format!(
            "{name} serves, but does not run from {} on {host}: check --home, or pass --systemd",
            site.home.path.display()
        ),
    }))
}

/// The processes that `targets` name, by name, by host, or by host and port.
fn select(processes: &[Process], targets: &[String]) -> Result<Vec<Process>, Failure> {
    let mut names = Vec::new();
    for target in targets {
        let address = parse_host(target).ok();
        let is_there = |it: &Process| {
            let is_at = |(_, host, port): &(_, String, Option<u16>)| {
                *host == same_host(&it.host) && port.is_none_or(|port| port == it.port)
            };
            address.as_ref().is_some_and(is_at)
        };
        // A process may be named like its host, and then the name means the host.
        let mut found = processes.iter().filter(|it| it.name == *target || is_there(it)).peekable();
        if found.peek().is_none() {
            let all: Vec<_> = processes.iter().map(|it| format!("{} on {}", it.name, it.host)).collect();
            return Err(Failure::not_found(format!(
                "the cluster has no host or process {target:?}; it has {}",
                all.join(", ")
            )));
        }
        names.extend(found.map(|process| &process.name));
    }
    Ok(processes.iter().filter(|process| names.contains(&&process.name)).cloned().collect())
}

/// One process on `new` for each that leaves, on the same port if that is free there.
fn successors(intent: &Intent, new: &str) -> Result<Hosts, Failure> {
    let (name, host, port) = parse_host(new)?;
    if intent.remove.len() > 1 && (name.is_some() || port.is_some()) {
        return Err(Failure::usage(format!(
            "{new:?} must be only a host, because it replaces several processes"
        )));
    }
    let staying = intent.keep.iter().filter(|it| same_host(&it.host) == host && !intent.remove.contains(it));
    let taken: Vec<_> = staying.flat_map(|it| [Some(it.port), it.second_port]).collect();
    let mut hosts = Hosts::default();
    for old in &intent.remove {
        let port = port.or(Some(old.port).filter(|port| !taken.contains(&Some(*port))));
        let (name, port) = (name.map(|name| format!("{name}=")), port.map(|port| format!(":{port}")));
        hosts.push(old.kind, format!("{}{host}{}", name.unwrap_or_default(), port.unwrap_or_default()));
    }
    Ok(hosts)
}

/// Every name that a process has or had, as far as that is known.
fn used_names(
    site: &Site,
    cluster: &Cluster,
    survey: &Survey,
    intent: &Intent,
) -> Result<Vec<String>, Failure> {
    let mut names = site.directory.as_deref().map(members::certified).transpose()?.unwrap_or_default();
    names.extend(
        cluster.members.iter().map(|member| member.name.clone()).chain(cluster.nodes.keys().cloned()),
    );
    names.extend(survey.all_records().map(|(_, record)| record.name.clone()));
    names.extend(site.home.remembered().into_iter().map(|record| record.name));
    names.extend(intent.all().map(|process| process.name.clone()));
    // A gap in the numbers is a removed process, whose host may return.
    for role in Kind::ALL.map(Kind::name) {
        let numbers =
            names.iter().filter_map(|name| name.strip_prefix(role)?.strip_prefix('-')?.parse::<u8>().ok());
        let highest = numbers.max().unwrap_or(0);
        names.extend((1..highest).map(|number| format!("{role}-{number}")));
    }
    Ok(names)
}

/// Fails unless the cluster keeps each of its roles, and the new processes can run on their hosts.
fn check_result(site: &Site, survey: &Survey, intent: &Intent) -> Result<(), Failure> {
    if let Some(last) = intent.remove.iter().find(|old| intent.wanted().all(|it| it.kind != old.kind)) {
        let role = last.kind.name();
        return Err(Failure::new(
            CONFLICT,
            format!("the cluster would have no {role}: add another one first"),
        ));
    }
    let has_source = intent.sources(survey).next().is_some();
    for new @ Process { name, host, kind, .. } in &intent.add {
        let role = kind.name();
        let is_rival = |other: &String| other != name && intent.remove.iter().all(|old| old.name != *other);
        let on_host = intent.add.iter().filter(|it| it.kind == *kind && it.host == *host).map(|it| &it.name);
        let mut units =
            survey.records(host).iter().filter(|it| it.kind == *kind).map(|it| &it.name).chain(on_host);
        let reason = match &site.systemd {
            Some(_) if survey.host(host).is_some_and(|host| !host.is_installed) && !has_source => {
                format!(
                    "{host} does not have Metastore, and no host has the package's file: install the package there"
                )
            }
            Some(directory) if units.any(is_rival) => {
                format!(
                    "{host} can run one {role} under systemd, and {directory}/{role}.toml is that of another"
                )
            }
            None if Kind::of_process(name) != Some(*kind) || !is_name(name) => {
                format!("the start scripts need the name {role}-... for a {role}, not {name}")
            }
            None if *kind == Kind::Jobmaster && !intent.separate_jobmasters && site.directory.is_none() => {
                "conf/JOB_MASTERS is not used, because the dispatchers run the jobs: add a dispatcher"
                    .to_owned()
            }
            _ if survey.record(new).is_some() && site.systemd.is_none() => {
                format!(
                    "{host} already has a data directory {name}: move it away, or choose another name as NAME={host}"
                )
            }
            _ => continue,
        };
        return Err(Failure::usage(reason));
    }
    Ok(())
}

/// The running dispatchers and nodes that would know too few of the replicas. They read `store.endpoints` only at startup.
fn cut_off_clients(intent: &Intent, survey: &Survey) -> Vec<Process> {
    let replicas = intent.keep.iter().chain(&intent.remove).filter(|process| process.kind == Kind::Replica);
    let before: Vec<_> = replicas.map(|it| format!("{}:{}", same_host(&it.host), it.port)).collect();
    let is_cut_off = |known: &[String]| {
        // One that knows no replica's address reaches the store through a proxy or an alias.
        known.iter().any(|it| before.contains(it)) && needs_endpoints(known, &intent.endpoints())
    };
    let changes_replicas =
        intent.add.iter().chain(&intent.remove).any(|process| process.kind == Kind::Replica);
    let clients = intent.keep.iter().filter(|process| changes_replicas && process.kind != Kind::Replica);
    clients
        .filter(|it| survey.running(it).is_some_and(|running| is_cut_off(&running.endpoints)))
        .cloned()
        .collect()
}
