//! Tests the planner of cluster changes (grow, shrink, replace, restart and upgrade). The tests apply its steps to a
//! model of a cluster, in which each step has the effect that it has on a real one.

use ctl_client::client::NodeState;

use super::*;
use crate::{
    commands::change::observe::Node,
    installation::{
        lists::at_place,
        survey::{Host, Record, Running},
    },
};

/// Parses `NAME@HOST`, such as `replica-1@a`.
fn process(text: &str) -> Process {
    let (name, host) = text.split_once('@').unwrap();
    let kind = Kind::of_process(name).unwrap();
    at_place(name.to_owned(), kind, host, kind.default_port(), 0)
}

/// The planner's inputs: the requested change, the members and nodes in the store, and the state of each host.
#[derive(Clone, Default)]
struct Model {
    intent: Intent,
    cluster: Cluster,
    survey: Survey,
    /// Counts the applied steps, and so provides unique member and process ids.
    clock: u64,
}

const THREE_HOSTS: &str = "replica-1@a replica-2@b replica-3@c jobmaster-1@a jobmaster-2@b";

impl Model {
    /// Returns a healthy cluster of these processes, whose first replica is the leader.
    fn new(processes: &str) -> Self {
        let mut model = Self::default();
        model.intent.keep = processes.split(' ').map(process).collect();
        let empty = |host: &str| (host.to_owned(), Ok(Host { is_installed: true, ..Host::default() }));
        model.survey.hosts = ["a", "b", "c", "d", "e"].map(empty).into();
        for process in model.intent.keep.clone() {
            let joins = (process.kind == Kind::Replica).then_some(Action::AddMember);
            on(&process, joins.into_iter().chain([Action::Start, Action::Await]))
                .for_each(|step| model.apply(&step));
        }
        model.cluster.members[0].is_leader = true;
        model
    }

    /// Makes a host unreachable, and its processes stop serving.
    fn kill_host(mut self, host: &str) -> Self {
        self.survey.hosts.insert(host.to_owned(), Err(format!("no route to {host}")));
        self.intent
            .keep
            .clone()
            .iter()
            .filter(|process| process.host == host)
            .for_each(|process| self.set_serving(process, false));
        self
    }

    /// Requests the removal of the named processes, and the addition of those given as `NAME@HOST`.
    fn change(mut self, remove: &str, add: &str) -> Self {
        self.intent.remove =
            self.intent.keep.extract_if(.., |process| remove.contains(&process.name)).collect();
        for old in &self.intent.remove {
            let member = self.cluster.members.iter().find(|member| member.is_at(old));
            self.intent.removed_members.extend(member.map(|member| (old.name.clone(), member.id)));
        }
        self.intent.add = add.split_whitespace().map(process).collect();
        self
    }

    /// Requests a restart of every running process. With a `release`, the restart is an upgrade.
    fn restart(mut self, release: Option<&str>) -> Self {
        let reachable = self
            .intent
            .keep
            .iter()
            .filter_map(|process| Some((process.name.clone(), self.survey.running(process)?)));
        self.intent.restart = reachable.map(|(name, running)| (name, Some(running.instance))).collect();
        self.intent.release = release.map(str::to_owned);
        self
    }

    fn planner(&self) -> Planner<'_> {
        let Self { intent, cluster, survey, .. } = self;
        Planner { intent, cluster, survey, has_directory: true, drains: true, allows_downtime: false }
    }

    /// Returns why the planner rejects the request, or an empty string if it accepts it.
    fn objection(&self) -> String {
        self.planner().objection(&self.planner().steps()).unwrap_or_default()
    }

    fn host(&mut self, host: &str) -> &mut Host {
        self.survey.hosts.get_mut(host).unwrap().as_mut().unwrap()
    }

    fn set_serving(&mut self, process: &Process, serves: bool) {
        if let Some(id) = self.cluster.member(&self.intent, process).map(|member| member.id) {
            let member = self.cluster.members.iter_mut().find(|member| member.id == id).unwrap();
            (member.name, member.problem) = (process.name.clone(), (!serves).then(|| "down".to_owned()));
            member.is_voter |= serves;
        } else if process.kind != Kind::Replica {
            let is_draining = self.cluster.nodes.get(&process.name).is_some_and(|node| node.is_draining);
            let state = if serves { NodeState::Alive } else { NodeState::Lost };
            self.cluster.nodes.insert(
                process.name.clone(),
                Node {
                    process: None,
                    state,
                    version: String::new(),
                    runs_jobs: true,
                    is_draining,
                    reattaches: false,
                },
            );
        }
    }

    /// Applies the effect of one step to the model.
    fn apply(&mut self, step: &Step) {
        self.clock += 1;
        let (action, process) = match step {
            Step::Stage(host) => return self.host(host).staged = self.intent.release.clone(),
            Step::Install(host) => {
                let host = self.host(host);
                host.release = host.staged.take();
                let running = host.records.iter_mut().filter_map(|record| record.running.as_mut());
                return running.for_each(|running| running.has_installed_binary = false);
            }
            Step::Process(action, process) => (action, process),
            _ => return,
        };
        match action {
            Action::AddMember => {
                let (peer, problem) = (process.second_address().unwrap(), Some("unstarted".to_owned()));
                self.cluster.members.push(Member { id: self.clock, peer, problem, ..Member::default() });
            }
            Action::Start | Action::Restart | Action::Retire => {
                let endpoints = self.intent.endpoints();
                let running =
                    Some(Running { instance: (self.clock, 0), has_installed_binary: true, endpoints });
                let records = &mut self.host(&process.host).records;
                records.retain(|record| record.name != process.name);
                let record = Record { running, ..Record::new(&process.name, process.kind) };
                records.extend((*action != Action::Retire).then_some(record));
                self.set_serving(process, false);
            }
            Action::Await => self.set_serving(process, true),
            Action::Cordon => self.cluster.nodes.get_mut(&process.name).unwrap().state = NodeState::Cordoned,
            Action::Drain | Action::Undrain => {
                self.cluster.nodes.get_mut(&process.name).unwrap().is_draining = *action == Action::Drain;
            }
            Action::RemoveMember => {
                let id = self.intent.removed_members[&process.name];
                self.cluster.members.retain(|member| member.id != id);
            }
            Action::Forget => drop(self.cluster.nodes.remove(&process.name)),
            Action::Configure | Action::CopyPackages => {}
        }
    }

    /// Plans and applies at most `limit` steps, and returns them. Asserts that the store keeps its quorum after each
    /// step.
    fn run(&mut self, limit: usize) -> Vec<Step> {
        let mut done = Vec::new();
        while done.len() < limit {
            let steps: Vec<_> =
                self.planner().steps().into_iter().filter(|step| !done.contains(step)).collect();
            assert_eq!(self.planner().objection(&steps), None, "after {done:?}");
            let Some(step) = steps.into_iter().next() else { break };
            self.apply(&step);
            let voters = || self.cluster.members.iter().filter(|member| member.is_voter);
            assert!(
                voters().filter(|voter| voter.problem.is_none()).count() >= quorum(voters().count()),
                "{step}"
            );
            done.push(step);
        }
        done
    }
}

/// Summarises the disruptive steps, which must never be repeated: membership changes, restarts and retirements.
fn disruptions(steps: &[Step]) -> String {
    let summary = |step: &Step| match step {
        Step::Process(
            action @ (Action::AddMember | Action::RemoveMember | Action::Restart | Action::Retire),
            process,
        ) => Some(format!("{action:?} {}", process.name)),
        _ => None,
    };
    steps.iter().filter_map(summary).collect::<Vec<_>>().join(", ")
}

/// Interrupts the command after each possible number of steps, and runs it again. The disruptive steps of both runs
/// together must equal `expected`, and the cluster must end up healthy.
#[track_caller]
fn assert_resumes(model: &Model, expected: &str) {
    for killed_after in 0..=model.clone().run(usize::MAX).len() {
        let mut model = model.clone();
        let steps = [model.run(killed_after), model.run(usize::MAX)].concat();
        assert_eq!(disruptions(&steps), expected, "killed after {killed_after} steps");
        assert!(
            model.intent.wanted().all(|process| model.planner().serves(process)),
            "killed after {killed_after} steps"
        );
        let draining = model.cluster.nodes.iter().filter(|(_, node)| node.is_draining).map(|(name, _)| name);
        assert!(draining.eq(&model.intent.drained), "killed after {killed_after} steps");
    }
}

#[test]
fn a_dead_member_is_removed_before_its_replacement_joins_and_a_live_one_after() {
    let replace = |model: Model| model.change("replica-2 jobmaster-2", "replica-4@d jobmaster-3@d");
    assert_resumes(
        &replace(Model::new(THREE_HOSTS).kill_host("b")),
        "RemoveMember replica-2, AddMember replica-4",
    );
    assert_resumes(
        &replace(Model::new(THREE_HOSTS)),
        "AddMember replica-4, Retire jobmaster-2, RemoveMember replica-2, Retire replica-2",
    );
}

#[test]
fn a_replacement_at_the_same_address_is_not_mistaken_for_the_old_member() {
    let model = Model::new(THREE_HOSTS).change("replica-2", "replica-4@b");
    assert_resumes(&model, "RemoveMember replica-2, Retire replica-2, AddMember replica-4");
}

#[test]
fn replicas_join_one_at_a_time_and_the_leader_leaves_last() {
    assert_resumes(
        &Model::new(THREE_HOSTS).change("", "replica-4@d replica-5@e"),
        "AddMember replica-4, AddMember replica-5",
    );
    assert_resumes(
        &Model::new(&format!("{THREE_HOSTS} replica-4@d replica-5@e")).change("replica-1 replica-4", ""),
        "RemoveMember replica-4, RemoveMember replica-1, Retire replica-1, Retire replica-4",
    );
}

#[test]
fn each_process_restarts_once_with_the_leader_last_and_an_operators_drain_stays() {
    for release in [None, Some("new")] {
        let mut model = Model::new(THREE_HOSTS).restart(release);
        model.apply(&Step::Process(Action::Drain, process("jobmaster-2@b")));
        model.intent.drained.insert("jobmaster-2".to_owned());
        let order = "Restart replica-2, Restart replica-3, Restart replica-1, Restart jobmaster-1, Restart jobmaster-2";
        assert_resumes(&model, order);
    }
}

#[test]
fn a_node_that_was_cordoned_is_cordoned_again_after_its_drain() {
    let mut model = Model::new(THREE_HOSTS).restart(None);
    model.intent.drained.insert("jobmaster-2".to_owned());
    model.intent.cordoned.insert("jobmaster-2".to_owned());
    let cordon = Step::Process(Action::Cordon, process("jobmaster-2@b"));
    assert!(model.planner().steps().contains(&cordon));
    model.run(usize::MAX);
    for (state, is_planned) in [(NodeState::Draining, true), (NodeState::Cordoned, false)] {
        model.cluster.nodes.get_mut("jobmaster-2").unwrap().state = state;
        assert_eq!(model.planner().steps().contains(&cordon), is_planned);
    }
}

#[test]
fn a_restart_drains_only_the_nodes_whose_jobs_it_would_stop() {
    let mut model = Model::new(THREE_HOSTS).restart(None);
    let drained = |model: &Model| -> Vec<String> {
        let name = |step| match step {
            Step::Process(Action::Drain, process) => Some(process.name),
            _ => None,
        };
        model.planner().steps().into_iter().filter_map(name).collect()
    };
    assert_eq!(drained(&model), ["jobmaster-1", "jobmaster-2"]);
    model.cluster.nodes.values_mut().for_each(|node| node.reattaches = true);
    assert_eq!(drained(&model), [""; 0]);
    model.host("b").stops_jobs.insert(process("jobmaster-2@b").kind);
    assert_eq!(drained(&model), ["jobmaster-2"]);
}

#[test]
fn a_replica_that_an_interrupted_restart_left_stopped_starts_first() {
    let mut model = Model::new(THREE_HOSTS).restart(None);
    model.apply(&Step::Process(Action::Retire, process("replica-3@c")));
    assert!(disruptions(&model.run(usize::MAX)).starts_with("Restart replica-3, Restart replica-2"));
}

#[test]
fn a_plan_that_would_lose_the_quorum_is_rejected_before_its_first_step() {
    let degraded = Model::new(THREE_HOSTS).kill_host("c");
    let error = degraded.clone().restart(None).objection();
    assert!(error.starts_with("refusing to restart replica-2 on b: 1 of 3 voters would serve"), "{error}");
    let error = degraded.clone().change("replica-2", "").objection();
    assert!(
        error.starts_with("refusing to remove replica-2") && error.contains("replica-3: down"),
        "{error}"
    );
    assert_eq!(degraded.clone().change("replica-3", "").objection(), "");
    assert!(degraded.change("", "replica-4@c").objection().ends_with("unavailable: no route to c"));

    let single = Model::new("replica-1@a").restart(None);
    assert!(single.objection().ends_with("--allow-downtime"));
    assert_eq!(
        Planner { allows_downtime: true, ..single.planner() }.objection(&single.planner().steps()),
        None
    );
}

#[test]
fn a_reachable_host_with_an_error_is_not_reported_as_unavailable() {
    let (mut model, error) =
        (Model::new(THREE_HOSTS).restart(None), "the config of the jobmaster on b is invalid");
    model.survey.hosts.insert("b".to_owned(), Err(error.to_owned()));
    model.survey.rejecting.insert("b".to_owned());
    assert_eq!(model.objection(), error);
}

#[test]
fn a_client_restarts_only_if_a_tolerated_failure_could_cut_it_off() {
    // Each letter is a replica's endpoint. `known` are those in the client's config, and `wanted` those after the
    // change.
    let needs = |known: &str, wanted: &str| {
        let list = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        needs_endpoints(&list(known), &list(wanted))
    };
    assert!(!needs("abc", "abd") && !needs("abc", "abcde") && !needs("abcde", "abc") && !needs("a", "a"));
    assert!(needs("abc", "ade") && needs("a", "abc") && needs("a", "b") && needs("abc", "abdef"));

    let mut model = Model::new("replica-1@a jobmaster-1@a").change("replica-1", "replica-2@b");
    model.intent.restart.insert("jobmaster-1".to_owned(), None);
    assert_resumes(
        &model,
        "AddMember replica-2, Restart jobmaster-1, RemoveMember replica-1, Retire replica-1",
    );
}

#[test]
fn an_upgrade_is_rejected_while_a_host_or_a_process_is_too_old() {
    let upgrade = || Model::new(THREE_HOSTS).restart(Some("new"));
    let mut model = upgrade();
    model.host("b").binary = "metastored 0.7.0+16538ec6, 1000 bytes".to_owned();
    assert_eq!(model.objection(), "");
    model.host("b").binary = "metastored 0.1.0, 1000 bytes".to_owned();
    let objection = model.objection();
    assert!(objection.starts_with("host b has version 0.1.0,"), "{objection}");
    assert!(objection.ends_with("docs/operate/upgrades.md#older-clusters"), "{objection}");
    // An upgrade of other hosts would mix the versions too.
    model.intent.restart.retain(|name, _| name == "replica-1");
    assert_eq!(model.objection(), objection);
    // The old host can still be removed.
    model.intent.release = None;
    model.intent.restart.clear();
    assert_eq!(model.change("jobmaster-2", "").objection(), "");

    // The package manager has replaced the binaries, but the old processes still run.
    let mut model = upgrade();
    model.cluster.members[2].version = "0.5.0+02ca7f2b".to_owned();
    assert!(model.objection().starts_with("replica replica-3 has version 0.5.0+02ca7f2b,"));
    let mut model = upgrade();
    model.cluster.nodes.get_mut("jobmaster-1").unwrap().version = "0.5.0".to_owned();
    assert!(model.objection().starts_with("process jobmaster-1 has version 0.5.0,"));
    model.cluster.nodes.get_mut("jobmaster-1").unwrap().state = NodeState::Stopped;
    assert_eq!(model.objection(), "");
}
