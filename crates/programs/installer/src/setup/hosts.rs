//! Turns the host flags, or the host lists of `conf/`, into named processes with ports.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use clap::Args;
use ctl_client::exit::Failure;
use syntax::{address, text};

use super::state::{Kind, Process, State, User, UserRole};

/// The first node port of dispatchers that run jobs.
pub(crate) const HOSTING_PORT: u16 = 8093;
/// The distance between the default ports of a host's processes of one kind.
pub(crate) const PORT_STEP: usize = 10;
/// The config key that is true if jobs run in nodes.
pub(crate) const SEPARATE_JOBMASTERS: &str = "jobmanager.jobmaster.single.enable";

/// The processes to add. Each list is separated by commas.
#[derive(Debug, Default, Args)]
pub(crate) struct Hosts {
    /// Comma-separated hosts that each run a replica, a dispatcher and a node. Of more than three, `init`
    /// puts the replicas on the first hosts, and the dispatchers on the last ones.
    #[arg(long = "hosts", value_name = "HOST", value_delimiter = ',')]
    complete: Vec<String>,
    /// Comma-separated replicas. The default client port is 2379; the peer port is the client port + 1.
    #[arg(long, value_name = "[NAME=]HOST[:PORT]", value_delimiter = ',')]
    replicas: Vec<String>,
    /// Comma-separated dispatchers. The default port is 8081. They run the jobs if there is no node.
    #[arg(long, value_name = "[NAME=]HOST[:PORT]", value_delimiter = ',')]
    dispatchers: Vec<String>,
    /// Comma-separated nodes. The default port is 8092.
    #[arg(long, value_name = "[NAME=]HOST[:PORT]", value_delimiter = ',')]
    jobmasters: Vec<String>,
}

impl fmt::Display for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lists = [&self.complete, &self.replicas, &self.dispatchers, &self.jobmasters];
        let flags = ["hosts", "replicas", "dispatchers", "jobmasters"].into_iter().zip(lists);
        let given = flags.filter(|(_, list)| !list.is_empty());
        f.write_str(
            &given.map(|(flag, list)| format!("--{flag} {}", list.join(","))).collect::<Vec<_>>().join(" "),
        )
    }
}

impl Hosts {
    pub(crate) fn push(&mut self, kind: Kind, entry: String) {
        match kind {
            Kind::Replica => self.replicas.push(entry),
            Kind::Dispatcher => self.dispatchers.push(entry),
            Kind::Jobmaster => self.jobmasters.push(entry),
        }
    }

    fn by_kind(&self) -> [(Kind, &Vec<String>); 3] {
        [
            (Kind::Replica, &self.replicas),
            (Kind::Dispatcher, &self.dispatchers),
            (Kind::Jobmaster, &self.jobmasters),
        ]
    }

    fn check_complete(&self) -> Result<(), Failure> {
        match self.complete.iter().find(|host| !matches!(parse(host), Ok((None, _, None)))) {
            None => Ok(()),
            Some(host) => Err(Failure::usage(format!(
                "--hosts {host:?} must be only a host: set names and ports with --replicas, --dispatchers or --jobmasters"
            ))),
        }
    }

    /// Chooses the roles of a new cluster's `--hosts`. Leaves them unchanged if another flag places a replica or a
    /// dispatcher, or if a host is repeated.
    ///
    /// Every host runs jobs. First, the cluster must keep working without any one host, which takes three replicas and
    /// two dispatchers. Then, as few dispatchers as possible share a replica's host, because the failure of that host can
    /// cost both the quorum and the promises that replace it.
    pub(crate) fn spread(self) -> Result<Self, Failure> {
        self.check_complete()?;
        let is_given = |entry: &&String| !text::trim(entry).is_empty();
        let hosts: Vec<_> = self.complete.iter().filter(is_given).cloned().collect();
        let distinct: BTreeSet<_> = hosts.iter().filter_map(|host| Some(parse(host).ok()?.1)).collect();
        if distinct.len() < hosts.len()
            || self.replicas.iter().chain(&self.dispatchers).any(|it| is_given(&it))
        {
            return Ok(self);
        }
        let (replicas, dispatchers) = match hosts.len() {
            0..=3 => return Ok(self),
            4..=6 => (3, 2),
            7 => (5, 2),
            // With a third dispatcher, jobs move after any two failures, which five replicas survive.
            _ => (5, 3),
        };
        Ok(Self {
            complete: Vec::new(),
            replicas: hosts[..replicas].to_vec(),
            dispatchers: hosts[hosts.len() - dispatchers..].to_vec(),
            jobmasters: [hosts, self.jobmasters].concat(),
        })
    }

    /// The entries that `existing` lacks. `--hosts` stands for the roles that it has.
    pub(crate) fn missing_from(&self, existing: &[Process]) -> Result<Self, Failure> {
        self.check_complete()?;
        let mut missing = Self::default();
        for (kind, list) in self.by_kind() {
            let of_kind = || existing.iter().filter(|process| process.kind == kind);
            let complete = self.complete.iter().filter(|_| of_kind().next().is_some());
            for entry in complete.chain(list).filter(|entry| !text::trim(entry).is_empty()) {
                let (_, host, port) = parse(entry)?;
                let is_there = |it: &Process| parse(&it.host).is_ok_and(|(_, own, _)| own == host);
                if !of_kind().any(|it| is_there(it) && port.is_none_or(|port| port == it.port)) {
                    missing.push(kind, entry.clone());
                }
            }
        }
        Ok(missing)
    }

    /// Returns the processes with ports that `existing` leaves free, and with none of the `used` names.
    pub(crate) fn allocate(&self, existing: &[Process], used: &[String]) -> Result<Vec<Process>, Failure> {
        let mut state = State::default();
        for process in existing {
            state.processes.push(Process { host: parse(&process.host)?.1, ..process.clone() });
        }
        state.users = used.iter().map(|name| User { name: name.clone(), role: UserRole::Viewer }).collect();
        self.add_to(&mut state)
    }

    pub(crate) fn is_empty(&self) -> bool {
        [&self.complete, &self.replicas, &self.dispatchers, &self.jobmasters]
            .iter()
            .all(|list| list.is_empty())
    }

    /// Reads the lists that `start-cluster.sh` would use.
    pub(crate) fn from_lists(conf: &Path) -> Result<Self, Failure> {
        let lines = |name: &str| {
            let path = conf.join(name);
            let content = text::read(&path).map_err(|error| {
                Failure::usage(format!(
                    "cannot read {}: {error}; name the hosts with --hosts",
                    path.display()
                ))
            })?;
            let lines =
                content.split(['\r', '\n']).map(|line| text::trim(line.split('#').next().unwrap_or(line)));
            Ok::<_, Failure>(lines.filter(|line| !line.is_empty()).map(str::to_owned).collect::<Vec<_>>())
        };
        let mut hosts =
            Self { replicas: lines("REPLICAS")?, dispatchers: lines("DISPATCHERS")?, ..Self::default() };
        let enables = |line: &String| {
            line.split_once('=').is_some_and(|(key, value)| {
                text::unquote(key).ends_with("single.enable")
                    && ["true", "yes", "on", "1"].contains(&text::unquote(value).to_lowercase().as_str())
            })
        };
        // Without the dispatchers' config, the lists alone say where jobs run.
        let has_jobmasters = match conf.join("dispatcher.toml").exists() {
            true => lines("dispatcher.toml")?.iter().any(enables),
            false => conf.join("JOB_MASTERS").exists(),
        };
        if has_jobmasters {
            hosts.jobmasters = lines("JOB_MASTERS")?;
        }
        Ok(hosts)
    }

    /// Adds the processes to `state` and returns them.
    pub(crate) fn add_to(&self, state: &mut State) -> Result<Vec<Process>, Failure> {
        self.check_complete()?;
        let first = state.processes.len();
        let hosting =
            state.of_kind(Kind::Dispatcher).next().map(|dispatcher| dispatcher.second_port.is_some());
        for (kind, list) in self.by_kind() {
            for entry in self.complete.iter().chain(list).filter(|entry| !text::trim(entry).is_empty()) {
                let process = new_process(state, kind, entry)?;
                state.processes.push(process);
            }
        }
        if hosting.unwrap_or_else(|| state.of_kind(Kind::Jobmaster).next().is_none()) {
            for index in first..state.processes.len() {
                if state.processes[index].kind == Kind::Dispatcher {
                    let port = free_port(state, &state.processes[index].host, HOSTING_PORT, 0, 1)?;
                    state.processes[index].second_port = Some(port);
                }
            }
        }
        Ok(state.processes[first..].to_vec())
    }
}

/// Splits `[NAME=]HOST[:PORT]`.
pub(crate) fn parse(entry: &str) -> Result<(Option<&str>, String, Option<u16>), Failure> {
    let (name, rest) =
        entry.split_once('=').map_or((None, entry), |(name, rest)| (Some(text::trim(name)), rest));
    let invalid = |reason: &dyn std::fmt::Display| {
        Failure::usage(format!("{entry:?} is not HOST or HOST:PORT: {reason}"))
    };
    let rest = text::trim(rest).trim_start_matches("https://");
    let has_port = address::host_port(rest, None).is_ok();
    let address = address::host_port(rest, Some(1)).map_err(|error| invalid(&error))?.to_lowercase();
    let (host, port) = address.rsplit_once(':').unwrap_or((&address, ""));
    let port = port.parse().ok().filter(|port| (1..u16::MAX).contains(port));
    let port = port.ok_or_else(|| invalid(&"the port must be from 1 to 65534"))?;
    let host = match host {
        "0.0.0.0" | "[::]" => return Err(invalid(&"use an address that other hosts can connect to")),
        "localhost" => "127.0.0.1",
        other => other,
    };
    Ok((name, host.to_owned(), has_port.then_some(port)))
}

fn new_process(state: &State, kind: Kind, entry: &str) -> Result<Process, Failure> {
    let (name, host, port) = parse(entry)?;
    let is_used =
        |name: &String| state.latest(name).is_some() || state.holders().any(|holder| holder == name);
    let name = name.map(str::to_owned).unwrap_or_else(|| {
        let mut names = (1..u32::MAX).map(|number| format!("{}-{number}", kind.name()));
        names.find(|name| !is_used(name)).unwrap_or_default()
    });
    state.check_new_name(&name)?;
    let (first, count) = (kind.default_port(), if kind == Kind::Replica { 2 } else { 1 });
    let port = match port {
        Some(port) => port,
        None => {
            free_port(state, &host, first, state.of_kind(kind).filter(|it| it.host == host).count(), count)?
        }
    };
    if let Some(other) = user_of_ports(state, &host, port, count) {
        return Err(Failure::usage(format!("{entry}: {other} already uses that port; choose another")));
    }
    Ok(Process { name, kind, host, port, second_port: (kind == Kind::Replica).then_some(port + 1) })
}

/// The first default port, after `skipped` of them, from which `count` ports are unused.
fn free_port(state: &State, host: &str, first: u16, skipped: usize, count: u16) -> Result<u16, Failure> {
    let mut ports = (first..u16::MAX).step_by(PORT_STEP).skip(skipped);
    let free = ports.find(|port| user_of_ports(state, host, *port, count).is_none());
    free.ok_or_else(|| Failure::usage(format!("{host} has no default port left")))
}

fn user_of_ports<'a>(state: &'a State, host: &str, first: u16, count: u16) -> Option<&'a str> {
    let is_wanted = |port: u16| (first..=first + (count - 1)).contains(&port);
    let mut on_host = state.processes.iter().filter(|process| process.host == host);
    let user = on_host.find(|process| is_wanted(process.port) || process.second_port.is_some_and(is_wanted));
    user.map(|process| process.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::super::Placement;
    use super::*;

    #[test]
    fn more_hosts_get_a_layout_that_survives_more_unless_flags_place_the_processes() {
        for (complete, replicas, expected, said) in [
            ("abc", "", ["abc", "abc", "abc"], "if 2 hosts such as a and b fail, all jobs stop"),
            ("abcd", "", ["abc", "cd", "abcd"], "if 2 hosts such as a and c fail, all jobs stop"),
            ("abcdef", "", ["abc", "ef", "abcdef"], "if any 2 of the 6 hosts fail, the jobs on the other"),
            (
                "abcdefg",
                "",
                ["abcde", "fg", "abcdefg"],
                "if any 3 of the 7 hosts fail, the jobs on the other",
            ),
            (
                "abcdefgh",
                "",
                ["abcde", "fgh", "abcdefgh"],
                "if any 2 of the 8 hosts fail, the jobs there move",
            ),
            ("abcd", "e", ["abcde", "abcd", "abcd"], "if 3 hosts such as a, b and c fail, all jobs stop"),
            ("aaaa", "", ["aaaa", "aaaa", "aaaa"], "all processes run on one host"),
        ] {
            let list = |hosts: &str| hosts.chars().map(String::from).collect();
            let hosts = Hosts { complete: list(complete), replicas: list(replicas), ..Hosts::default() };
            let mut state = State::default();
            hosts.spread().unwrap().add_to(&mut state).unwrap();
            let placed =
                Kind::ALL.map(|kind| state.of_kind(kind).map(|it| it.host.as_str()).collect::<String>());
            assert_eq!(placed, expected);
            let lines = Placement::of(&state.processes).survival().unwrap().lines().join("\n");
            assert!(lines.contains(said), "{complete}: {lines}");
        }
    }
}
