//! Tests the planner on a model of a cluster, in which each step has the effect that it has on a real one.

use super::*;
use crate::client::NodeState;
use crate::commands::cluster::change::observe::Node;
use crate::commands::cluster::installation::lists::at_place;
use crate::commands::cluster::installation::survey::{Host, Record, Running};

/// Parses `replica-1@a`.
fn process(text: &str) -> Process {
    let (name, host) = text.split_once('@').unwrap();
    let kind = Kind::of_process(name).unwrap();
    at_place(name.to_owned(), kind, host, kind.default_port(), 0)
}

#[derive(Clone, Default)]
struct Model {
    intent: Intent,
    cluster: Cluster,
    survey: Survey,
    clock: u64,
}

const THREE: &str = "replica-1@a replica-2@b replica-3@c jobmaster-1@a jobmaster-2@b";

impl Model {
    /// A healthy cluster, whose first replica leads.
    fn new(processes: &str) -> Self {
        let mut model = Self::default();
        model.intent.keep = processes.split(' ').map(process).collect();
        let empty = |host: &str| (host.to_owned(), Ok(Host { is_installed: true, ..Host::default() }));
        model.survey.hosts = ["a", "b", "c", "d", "e"].map(empty).into();
        for process in model.intent.keep.clone() {
            let joins = (process.kind == Kind::Replica).then_some(Action::AddMember);
            on(&process, joins.into_iter().chain([Action::Start, Action::Await]))
                .for_each(|it| model.apply(&it));
        }
        model.cluster.members[0].is_leader = true;
        model
    }

    fn kill_host(mut self, host: &str) -> Self {
        self.survey.hosts.insert(host.to_owned(), Err(format!("no route to {host}")));
        self.intent
            .keep
            .clone()
            .iter()
            .filter(|it| it.host == host)
            .for_each(|it| self.set_serving(it, false));
        self
    }

    fn change(mut self, remove: &str, add: &str) -> Self {
        self.intent.remove = self.intent.keep.extract_if(.., |it| remove.contains(&it.name)).collect();
        for old in &self.intent.remove {
            let member = self.cluster.members.iter().find(|member| member.is_at(old));
            self.intent.removed_members.extend(member.map(|member| (old.name.clone(), member.id)));
        }
        self.intent.add = add.split_whitespace().map(process).collect();
        self
    }

    fn restart(mut self, release: Option<&str>) -> Self {
        let reachable =
            self.intent.keep.iter().filter_map(|it| Some((it.name.clone(), self.survey.running(it)?)));
        self.intent.restart = reachable.map(|(name, running)| (name, Some(running.instance))).collect();
        self.intent.release = release.map(str::to_owned);
        self
    }

    fn planner(&self) -> Planner<'_> {
        let Self { intent, cluster, survey, .. } = self;
        Planner { intent, cluster, survey, has_directory: true, drains: true, allows_downtime: false }
    }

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
                Node { process: None, state, runs_jobs: true, is_draining, reattaches: false },
            );
        }
    }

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

    /// Runs a command for at most `limit` steps, and returns them.
    fn run(&mut self, limit: usize) -> Vec<Step> {
        let mut done = Vec::new();
        while done.len() < limit {
            let steps: Vec<_> =
                self.planner().steps().into_iter().filter(|step| !done.contains(step)).collect();
            assert_eq!(self.planner().objection(&steps), None, "after {done:?}");
            let Some(step) = steps.into_iter().next() else { break };
            self.apply(&step);
            let voters = || self.cluster.members.iter().filter(|member| member.is_voter);
            assert!(voters().filter(|it| it.problem.is_none()).count() >= quorum(voters().count()), "{step}");
            done.push(step);
        }
        done
    }
}

/// The steps that must not happen twice, in short.
fn disruptions(steps: &[Step]) -> String {
    let short = |step: &Step| match step {
        Step::Process(
            action @ (Action::AddMember | Action::RemoveMember | Action::Restart | Action::Retire),
            it,
        ) => Some(format!("{action:?} {}", it.name)),
        _ => None,
    };
    steps.iter().filter_map(short).collect::<Vec<_>>().join(", ")
}

/// Kills the command after each number of steps, and runs it again.
#[track_caller]
fn assert_resumes(model: &Model, expected: &str) {
    for killed_after in 0..=model.clone().run(usize::MAX).len() {
        let mut model = model.clone();
        let steps = [model.run(killed_after), model.run(usize::MAX)].concat();
        assert_eq!(disruptions(&steps), expected, "killed after {killed_after} steps");
        assert!(
            model.intent.wanted().all(|it| model.planner().serves(it)),
            "killed after {killed_after} steps"
        );
        let draining = model.cluster.nodes.iter().filter(|(_, node)| node.is_draining).map(|(name, _)| name);
        assert!(draining.eq(&model.intent.drained), "killed after {killed_after} steps");
    }
}

#[test]
fn a_dead_member_goes_before_its_successor_joins_and_a_live_one_after() {
    let replace = |model: Model| model.change("replica-2 jobmaster-2", "replica-4@d jobmaster-3@d");
    assert_resumes(&replace(Model::new(THREE).kill_host("b")), "RemoveMember replica-2, AddMember replica-4");
    assert_resumes(
        &replace(Model::new(THREE)),
        "AddMember replica-4, Retire jobmaster-2, RemoveMember replica-2, Retire replica-2",
    );
}

#[test]
fn a_successor_at_the_same_address_is_not_taken_for_the_old_member() {
    let model = Model::new(THREE).change("replica-2", "replica-4@b");
    assert_resumes(&model, "RemoveMember replica-2, Retire replica-2, AddMember replica-4");
}

#[test]
fn replicas_join_one_at_a_time_and_the_leader_leaves_last() {
    assert_resumes(
        &Model::new(THREE).change("", "replica-4@d replica-5@e"),
        "AddMember replica-4, AddMember replica-5",
    );
    assert_resumes(
        &Model::new(&format!("{THREE} replica-4@d replica-5@e")).change("replica-1 replica-4", ""),
        "RemoveMember replica-4, RemoveMember replica-1, Retire replica-1, Retire replica-4",
    );
}

#[test]
fn each_process_restarts_once_with_the_leader_last_and_an_operators_drain_stays() {
    for release in [None, Some("new")] {
        let mut model = Model::new(THREE).restart(release);
        model.apply(&Step::Process(Action::Drain, process("jobmaster-2@b")));
        model.intent.drained.insert("jobmaster-2".to_owned());
        let order = "Restart replica-2, Restart replica-3, Restart replica-1, Restart jobmaster-1, Restart jobmaster-2";
        assert_resumes(&model, order);
    }
}

#[test]
fn a_cordoned_node_is_only_cordoned_after_its_drain() {
    let mut model = Model::new(THREE).restart(None);
    model.intent.drained.insert("jobmaster-2".to_owned());
    model.intent.cordoned.insert("jobmaster-2".to_owned());
    let cordon = Step::Process(Action::Cordon, process("jobmaster-2@b"));
    assert!(model.planner().steps().contains(&cordon));
    model.run(usize::MAX);
    for (state, is_due) in [(NodeState::Draining, true), (NodeState::Cordoned, false)] {
        model.cluster.nodes.get_mut("jobmaster-2").unwrap().state = state;
        assert_eq!(model.planner().steps().contains(&cordon), is_due);
    }
}

#[test]
fn a_restart_drains_only_the_nodes_whose_jobs_it_would_stop() {
    let mut model = Model::new(THREE).restart(None);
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
    let mut model = Model::new(THREE).restart(None);
    model.apply(&Step::Process(Action::Retire, process("replica-3@c")));
    assert!(disruptions(&model.run(usize::MAX)).starts_with("Restart replica-3, Restart replica-2"));
}

#[test]
fn a_step_that_would_cost_the_quorum_is_refused_before_the_first() {
    let degraded = Model::new(THREE).kill_host("c");
    let refusal = degraded.clone().restart(None).objection();
    assert!(
        refusal.starts_with("refusing to restart replica-2 on b: 1 of 3 voters would serve"),
        "{refusal}"
    );
    let refusal = degraded.clone().change("replica-2", "").objection();
    assert!(
        refusal.starts_with("refusing to remove replica-2") && refusal.contains("replica-3: down"),
        "{refusal}"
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
fn a_host_that_responds_is_not_called_unavailable() {
    let (mut model, error) = (Model::new(THREE).restart(None), "the config of the jobmaster on b is invalid");
    model.survey.hosts.insert("b".to_owned(), Err(error.to_owned()));
    model.survey.refusing.insert("b".to_owned());
    assert_eq!(model.objection(), error);
}

#[test]
fn a_client_restarts_only_if_a_tolerated_failure_could_cut_it_off() {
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
