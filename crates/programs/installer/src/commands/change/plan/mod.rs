//! Derives the remaining steps from an intent and an observation, and checks that they keep the quorum. It has no I/O.

mod step;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::{client::NodeState, show::one_line};
use records::version::too_old;

pub(crate) use self::step::{Action, Step};
use super::intent::Intent;
use super::observe::{Cluster, Member};
use crate::{
    installation::{
        same_host,
        survey::{Survey, version_in},
    },
    setup::{Kind, Process},
};

/// Everything that a plan depends on.
pub(crate) struct Planner<'a> {
    pub intent: &'a Intent,
    pub cluster: &'a Cluster,
    pub survey: &'a Survey,
    /// Whether this machine has the cluster directory of a secured cluster.
    pub has_directory: bool,
    pub drains: bool,
    pub allows_downtime: bool,
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether a client that knows only `known` could lose all its replicas while the store of `wanted` has a quorum.
pub(crate) fn needs_endpoints(known: &[String], wanted: &[String]) -> bool {
    let remaining = wanted.iter().filter(|endpoint| known.contains(endpoint)).count();
    remaining + quorum(wanted.len()) <= wanted.len()
}

fn on(process: &Process, actions: impl IntoIterator<Item = Action>) -> impl Iterator<Item = Step> {
    actions.into_iter().map(|action| Step::Process(action, process.clone()))
}

impl Planner<'_> {
    /// The remaining steps, including those whose effect cannot be observed. The latter are idempotent.
    pub(crate) fn steps(&self) -> Vec<Step> {
        let intent = self.intent;
        // An installation without a cluster directory or host lists has nothing to register.
        let registers = self.has_directory || self.survey.systemd.is_none();
        let listed = |step, is_needed: bool| (registers && is_needed).then_some(step);
        let unregister = listed(Step::Unregister, !intent.remove.is_empty());
        let mut steps = self.copy_release();
        if intent.is_in_place() {
            steps.extend(self.removals().into_iter().chain(unregister.clone()));
        } else {
            // A member that is down only raises the quorum.
            steps.extend(
                self.leaving_members(false).into_iter().flat_map(|it| on(it, [Action::RemoveMember])),
            );
        }
        let bare =
            intent.add.iter().filter(|it| self.survey.host(&it.host).is_some_and(|host| !host.is_installed));
        steps.extend(bare.map(|process| Step::Provision(same_host(&process.host))));
        steps.extend(listed(Step::Register, !intent.add.is_empty()));
        for kind in Kind::ALL {
            steps.extend(intent.add.iter().filter(|it| it.kind == kind).flat_map(|it| self.addition(it)));
        }
        steps.extend(self.restarts());
        steps.extend(self.removals().into_iter().chain(unregister));
        steps.extend(intent.changes_processes().then_some(Step::Distribute));
        let is_whole_upgrade = intent.release.is_some() && intent.restart.len() == intent.keep.len();
        steps.extend(is_whole_upgrade.then_some(Step::UpgradeThisMachine));
        let mut unique = Vec::new();
        for step in steps {
            if !unique.contains(&step) {
                unique.push(step);
            }
        }
        unique
    }

    fn has_release(&self, process: &Process) -> bool {
        let installed = self.survey.host(&process.host).and_then(|host| host.release.as_ref());
        self.intent.release.is_none() || installed == self.intent.release.as_ref()
    }

    /// Every host validates the release before the first process stops.
    fn copy_release(&self) -> Vec<Step> {
        let is_staged =
            |it: &Process| self.survey.host(&it.host).is_some_and(|host| host.staged == self.intent.release);
        let lacking = self.intent.restarted().filter(|it| !self.has_release(it) && !is_staged(it));
        lacking.map(|process| Step::Stage(same_host(&process.host))).collect()
    }

    fn serves(&self, process: &Process) -> bool {
        self.cluster.problem(self.intent, process).is_none()
    }

    fn is_leader(&self, process: &Process) -> bool {
        self.cluster.member(self.intent, process).is_some_and(|member| member.is_leader)
    }

    fn needs_drain(&self, process: &Process) -> bool {
        self.drains
            && self.cluster.nodes.get(&process.name).is_some_and(|node| node.runs_jobs && node.serves())
    }

    /// True if a restart leaves the process's jobs running.
    pub(crate) fn keeps_jobs(&self, process: &Process) -> bool {
        self.cluster.nodes.get(&process.name).is_some_and(|node| node.reattaches)
            && self.survey.host(&process.host).is_some_and(|host| !host.stops_jobs.contains(&process.kind))
    }

    fn addition(&self, process: &Process) -> Vec<Step> {
        let has_own_config = self.has_directory || self.survey.systemd.is_some();
        let lacks_member =
            process.kind == Kind::Replica && self.cluster.member(self.intent, process).is_none();
        let is_running = self.survey.running(process).is_some();
        let actions = [
            (Action::Configure, has_own_config && self.survey.record(process).is_none()),
            (Action::AddMember, lacks_member),
            (Action::Start, !is_running),
            (Action::Await, !is_running || !self.serves(process)),
        ];
        on(process, actions.into_iter().filter(|it| it.1).map(|it| it.0)).collect()
    }

    fn needs_restart(&self, process: &Process) -> bool {
        let Some(running) = self.survey.running(process) else { return true };
        if self.intent.release.is_some() {
            return !self.has_release(process) || !running.has_installed_binary;
        }
        if self.intent.changes_processes() {
            return needs_endpoints(&running.endpoints, &self.intent.endpoints());
        }
        self.intent.restart[&process.name] == Some(running.instance)
    }

    /// Replicas come first. Within a role, what an interrupted command has begun comes first, and the leader last.
    fn restarts(&self) -> Vec<Step> {
        let is_draining = |it: &Process| {
            self.cluster.nodes.get(&it.name).is_some_and(|node| node.is_draining)
                && !self.intent.drained.contains(&it.name)
        };
        let mut processes: Vec<_> = self.intent.restarted().collect();
        processes.sort_by_key(|it| {
            let is_untouched = self.needs_restart(it) && self.survey.running(it).is_some() && self.serves(it);
            (it.kind, is_untouched, !is_draining(it), self.is_leader(it))
        });
        let mut steps = Vec::new();
        for process in processes {
            let restarts = self.needs_restart(process);
            let drains = restarts
                && self.survey.running(process).is_some()
                && self.needs_drain(process)
                && !self.keeps_jobs(process);
            steps.extend(on(process, drains.then_some(Action::Drain)));
            steps.extend((!self.has_release(process)).then(|| Step::Install(same_host(&process.host))));
            let state = self.cluster.nodes.get(&process.name).map(|node| node.state);
            let actions = [
                (Action::Restart, restarts),
                (Action::Await, !self.cluster.holds_back(process) && (restarts || !self.serves(process))),
                (
                    Action::Undrain,
                    is_draining(process) || (drains && !self.intent.drained.contains(&process.name)),
                ),
                (
                    Action::Cordon,
                    self.intent.cordoned.contains(&process.name)
                        && (drains || state == Some(NodeState::Draining)),
                ),
            ];
            steps.extend(on(process, actions.into_iter().filter(|it| it.1).map(|it| it.0)));
        }
        steps
    }

    /// The leaving replicas that are still members, and serve or do not. The leader is last.
    fn leaving_members(&self, serving: bool) -> Vec<&Process> {
        let is_member = |it: &&Process| self.cluster.member(self.intent, it).is_some();
        let mut members: Vec<_> = self.intent.remove.iter().filter(is_member).collect();
        members.retain(|process| self.serves(process) == serving);
        members.sort_by_key(|process| self.is_leader(process));
        members
    }

    fn removals(&self) -> Vec<Step> {
        let of_kind = |kind| self.intent.remove.iter().filter(move |process| process.kind == kind);
        let nodes: Vec<_> = of_kind(Kind::Jobmaster).chain(of_kind(Kind::Dispatcher)).collect();
        let retire = |process: &Process| self.survey.record(process).map(|_| Action::Retire);
        let mut steps = Vec::new();
        // Every leaving node stays until all are drained, because a package is copied through a dispatcher.
        for &process in &nodes {
            steps.extend(on(process, self.needs_drain(process).then_some(Action::Drain)));
            let has_packages = self.cluster.nodes.get(&process.name).is_some_and(|node| node.runs_jobs);
            steps.extend(on(process, has_packages.then_some(Action::CopyPackages)));
        }
        for process in nodes {
            steps.extend(on(process, retire(process).into_iter().chain([Action::Forget])));
        }
        for process in [false, true].into_iter().flat_map(|serving| self.leaving_members(serving)) {
            steps.extend(on(process, [Action::RemoveMember]));
        }
        steps.extend(of_kind(Kind::Replica).flat_map(|process| on(process, retire(process))));
        steps
    }

    /// Returns why `steps` must not begin: the cluster is too old for an upgrade, a host that they need cannot be used, or
    /// one would cost the quorum.
    pub(crate) fn objection(&self, steps: &[Step]) -> Option<String> {
        if self.intent.release.is_some()
            && let Some(problem) = self.old_version()
        {
            return Some(problem);
        }
        // A leaving node could not hand over its packages.
        if self.intent.add.iter().chain(&self.intent.remove).any(|process| self.cluster.holds_back(process)) {
            return Some("the cluster is frozen, so no dispatcher or node can join or leave: run metactl cluster unfreeze first".to_owned());
        }
        let needed: BTreeSet<_> =
            self.intent.add.iter().chain(self.intent.restarted()).map(|it| &it.host).collect();
        let unusable = needed.into_iter().find_map(|host| {
            let error = one_line(self.survey.error(host)?);
            Some(match self.survey.rejecting.contains(&same_host(host)) {
                true => error,
                false => format!("a process would start on a host that is unavailable: {error}"),
            })
        });
        unusable.or_else(|| self.rejecting_host()).or_else(|| self.quorum_objection(steps))
    }

    /// Describes a host or a process that is too old. A process may be older than the binary that its host has now.
    fn old_version(&self) -> Option<String> {
        let hosts = self.intent.keep.iter().filter_map(|process| {
            Some(("host", &process.host, version_in(&self.survey.host(&process.host)?.binary)))
        });
        let replicas = self.cluster.members.iter().map(|it| ("replica", &it.name, it.version.as_str()));
        let nodes = self.cluster.nodes.iter().filter(|(_, node)| node.is_registered());
        let nodes = nodes.map(|(name, node)| ("process", name, node.version.as_str()));
        hosts.chain(replicas).chain(nodes).find_map(|(kind, name, version)| too_old(kind, name, version))
    }

    /// A leaving host that lets the user in is not dead, even if it cannot be read.
    fn rejecting_host(&self) -> Option<String> {
        let is_rejecting = |process: &&Process| self.survey.rejecting.contains(&same_host(&process.host));
        let Process { name, host, .. } =
            self.intent.remove.iter().filter(is_rejecting).find(|it| self.serves(it))?;
        let error = one_line(self.survey.error(host)?);
        Some(format!(
            "{name} serves, and could not be stopped: {error}; correct that, or stop the host's processes first"
        ))
    }

    /// Follows the voters through the steps.
    fn quorum_objection(&self, steps: &[Step]) -> Option<String> {
        let label = |member: &Member| {
            let is_own =
                |it: &&Process| self.cluster.member(self.intent, it).is_some_and(|own| own.id == member.id);
            self.intent
                .all()
                .find(is_own)
                .map_or_else(|| format!("member {:x}", member.id), |it| it.name.clone())
        };
        let voters = self.cluster.members.iter().filter(|member| member.is_voter);
        let mut voters: BTreeMap<_, _> =
            voters.map(|member| (label(member), member.problem.clone())).collect();
        for step in steps {
            let Step::Process(action, process @ Process { kind: Kind::Replica, name, .. }) = step else {
                continue;
            };
            let is_voter = voters.contains_key(name);
            match action {
                Action::Await if is_voter || self.intent.add.contains(process) => {
                    voters.insert(name.clone(), None);
                    continue;
                }
                Action::Restart if is_voter && self.survey.running(process).is_some() => {
                    voters.insert(name.clone(), Some("it would be stopped".to_owned()));
                }
                Action::RemoveMember if is_voter => drop(voters.remove(name)),
                _ => continue,
            }
            let down: Vec<_> =
                voters.iter().filter_map(|(name, it)| Some(format!("{name}: {}", it.as_ref()?))).collect();
            let (left, needed) = (voters.len() - down.len(), quorum(voters.len()));
            let is_unavoidable = *action == Action::Restart && voters.len() <= 2;
            if left < needed && !(is_unavoidable && self.allows_downtime) {
                let advice = match is_unavoidable {
                    true => "add replicas, or pass --allow-downtime",
                    false if voters.is_empty() => "add a replica on another host first",
                    false => "start or replace the replicas that are down",
                };
                return Some(format!(
                    "refusing to {step}: {left} of {} voters would serve, and a quorum needs {needed} ({}); {advice}",
                    voters.len(),
                    down.join("; ")
                ));
            }
        }
        None
    }
}
