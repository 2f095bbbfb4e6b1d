//! Computes which failures of hosts a cluster survives with its jobs running, for `cluster init` and `doctor`.
//!
//! The rules are those of `records::fencing`:
//!
//! - A job keeps running while the store has a quorum, or else while *all* witnesses respond.
//! - A job moves at once if the store has a quorum, and a witness and a node are left.
//!
//! Hosts are told apart by their advertised addresses. Every node is assumed to reach the dispatchers, which `doctor`
//! checks separately. Cordoned nodes count, although no job moves to them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use records::fencing::MAX_WITNESSES;
use serde::Serialize;

use super::state::{Kind, Process};

/// The hosts of a cluster's processes.
#[derive(Debug, Default)]
pub struct Placement {
    /// The number of the store's voters, including those that are down.
    pub voters: usize,
    /// One entry for each voter that is up.
    pub replicas: Vec<String>,
    /// The hosts that have a dispatcher.
    pub dispatchers: BTreeSet<String>,
    /// The dispatchers whose promises a node needs.
    pub witnesses: BTreeSet<String>,
    /// The processes that run jobs.
    pub nodes: BTreeSet<String>,
}

/// What a job needs to start or to move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Need {
    Quorum,
    Dispatcher,
    Node,
}

/// The failures that a [`Placement`] survives.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Survival {
    hosts: usize,
    /// A smallest set of hosts without which no job starts or moves.
    failover_stops_without: Vec<String>,
    /// What those hosts take with them.
    failover_lacks: Need,
    /// A smallest set of hosts without which the jobs on all other hosts are killed.
    jobs_stop_without: Vec<String>,
    /// Whether the jobs on other hosts survive the failure of any number of the replicas' hosts.
    pub(crate) survives_replica_hosts: bool,
}

impl Placement {
    /// Returns the placement of `processes` when all of them run.
    pub(crate) fn of<'a>(processes: impl IntoIterator<Item = &'a Process>) -> Self {
        let mut processes = Vec::from_iter(processes);
        processes.sort_by_key(|process| &process.name);
        let of_kind = |kind| processes.iter().filter(move |it| it.kind == kind).map(|it| it.host.clone());
        Self {
            voters: of_kind(Kind::Replica).count(),
            replicas: of_kind(Kind::Replica).collect(),
            dispatchers: of_kind(Kind::Dispatcher).collect(),
            witnesses: of_kind(Kind::Dispatcher).take(MAX_WITNESSES).collect(),
            nodes: processes.iter().filter(|it| it.runs_jobs()).map(|it| it.host.clone()).collect(),
        }
    }

    /// Returns `None` if the cluster cannot run jobs.
    pub fn survival(&self) -> Option<Survival> {
        if self.witnesses.is_empty() || self.nodes.is_empty() || !self.has_quorum_without(&[]) {
            return None;
        }
        let needs = [
            (Need::Quorum, self.until_quorum_is_lost(Vec::new())),
            (Need::Dispatcher, self.witnesses.iter().cloned().collect()),
            (Need::Node, self.nodes.iter().cloned().collect()),
        ];
        let (failover_lacks, failover_stops_without) =
            needs.into_iter().min_by_key(|(_, hosts)| hosts.len())?;
        let with_witness = self.witnesses.iter().map(|host| self.until_quorum_is_lost(vec![host.clone()]));
        let jobs_stop_without = with_witness.min_by_key(Vec::len)?;
        Some(Survival {
            hosts: BTreeSet::from_iter(self.replicas.iter().chain(&self.dispatchers).chain(&self.nodes))
                .len(),
            failover_stops_without,
            failover_lacks,
            jobs_stop_without,
            survives_replica_hosts: !self.replicas.iter().any(|it| self.witnesses.contains(it)),
        })
    }

    /// Returns how many hosts may fail, whichever they are, while the store keeps its quorum.
    pub fn tolerated_by_store(&self) -> usize {
        self.until_quorum_is_lost(Vec::new()).len().saturating_sub(1)
    }

    /// Returns the lines for people: those of [`Survival`], or one about the store if the cluster has only replicas.
    pub fn lines(&self) -> Vec<String> {
        if !self.dispatchers.is_empty() || !self.nodes.is_empty() {
            return self.survival().iter().flat_map(Survival::lines).collect();
        }
        let hosts = BTreeSet::from_iter(&self.replicas).len();
        vec![match self.tolerated_by_store() {
            0 => "layout: the failure of one host can stop the store".to_owned(),
            1 => format!("layout: if any one of the {hosts} hosts fails, the store keeps serving"),
            count => format!("layout: if any {count} of the {hosts} hosts fail, the store keeps serving"),
        }]
    }

    fn has_quorum_without(&self, failed: &[String]) -> bool {
        self.replicas.iter().filter(|host| !failed.contains(host)).count() > self.voters / 2
    }

    /// Adds the fewest hosts to `failed` that cost the store its quorum.
    fn until_quorum_is_lost(&self, mut failed: Vec<String>) -> Vec<String> {
        let mut hosts = Vec::from_iter(BTreeSet::from_iter(&self.replicas));
        hosts.sort_by_key(|host| Reverse(self.replicas.iter().filter(|other| other == host).count()));
        for host in hosts {
            if self.has_quorum_without(&failed) && !failed.contains(host) {
                failed.push(host.clone());
            }
        }
        failed.sort();
        failed
    }
}

impl Survival {
    /// True if jobs still start and move after the failure of any one host.
    pub fn survives_any_host(&self) -> bool {
        self.failover_stops_without.len() > 1
    }

    /// Returns the lines for people, from the mildest failure to the worst.
    pub fn lines(&self) -> Vec<String> {
        let sentences = match self.hosts {
            1 => vec!["all processes run on one host, whose failure stops every job".to_owned()],
            _ => self.sentences(),
        };
        sentences.iter().map(|sentence| format!("layout: {}", ctl_client::show::one_line(sentence))).collect()
    }

    fn sentences(&self) -> Vec<String> {
        let (moving, running) = (self.failover_stops_without.len() - 1, self.jobs_stop_without.len() - 1);
        let any = |count| match count {
            1 => format!("if any one of the {} hosts fails", self.hosts),
            _ => format!("if any {count} of the {} hosts fail", self.hosts),
        };
        let mut sentences = Vec::new();
        if moving > 0 {
            sentences.push(format!("{}, the jobs there move, and the others keep running", any(moving)));
        }
        if running > moving {
            let lack = match self.failover_lacks {
                Need::Quorum => "the store has no quorum",
                Need::Dispatcher => "no dispatcher can move them",
                Need::Node => "no node is left",
            };
            sentences.push(format!("{}, the jobs on the other hosts keep running, without a quorum for up to node.outage-timeout", any(running)));
            sentences
                .push(format!("{}, lost jobs wait, because {lack}", such_as(&self.failover_stops_without)));
        }
        if self.survives_replica_hosts {
            sentences.push(
                "if the hosts of all replicas fail, the jobs on the other hosts keep running for up to node.outage-timeout"
                    .to_owned(),
            );
        }
        sentences.push(format!(
            "{}, all jobs stop, because the store has no quorum and a dispatcher is down",
            such_as(&self.jobs_stop_without)
        ));
        if !self.survives_replica_hosts {
            sentences.push(
                "for jobs to survive that, run two dispatchers on hosts without a replica, and none beside a replica"
                    .to_owned(),
            );
        }
        sentences
    }
}

fn such_as(hosts: &[String]) -> String {
    match hosts {
        [others @ .., last] if !others.is_empty() => {
            format!("if {} hosts such as {} and {last} fail", hosts.len(), others.join(", "))
        }
        _ => format!("if host {} fails", hosts.concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: [&str; 4] = ["a", "b", "c", "d"];

    fn subsets() -> impl Iterator<Item = Vec<String>> + Clone {
        let members = |bits: u32| (0..HOSTS.len()).filter(move |at| bits & (1 << at) != 0);
        (0..1 << HOSTS.len()).map(move |bits| members(bits).map(|at| HOSTS[at].to_owned()).collect())
    }

    /// Applies the rules to every set of failed hosts.
    fn check(placement: &Placement) {
        let Placement { voters, replicas, dispatchers, witnesses, nodes } = placement;
        let has_quorum =
            |failed: &Vec<String>| 2 * replicas.iter().filter(|it| !failed.contains(it)).count() > *voters;
        let keeps_running = |failed: &Vec<String>| {
            has_quorum(failed) || (!witnesses.is_empty() && failed.iter().all(|it| !witnesses.contains(it)))
        };
        let fails_over = |failed: &Vec<String>| {
            has_quorum(failed)
                && [dispatchers, nodes].iter().all(|hosts| hosts.iter().any(|it| !failed.contains(it)))
        };
        let Some(survival) = placement.survival() else {
            return assert!(!fails_over(&Vec::new()), "{placement:?}");
        };
        let (stops, stalls) = (&survival.jobs_stop_without, &survival.failover_stops_without);
        assert!(!keeps_running(stops) && !fails_over(stalls), "{placement:?}: {survival:?}");
        for failed in subsets() {
            assert!(failed.len() >= stops.len() || keeps_running(&failed), "{placement:?}: {failed:?}");
            assert!(failed.len() >= stalls.len() || fails_over(&failed), "{placement:?}: {failed:?}");
        }
        assert_eq!(survival.survives_replica_hosts, keeps_running(replicas), "{placement:?}");
    }

    #[test]
    fn the_sets_that_it_names_are_fatal_and_no_smaller_one_is() {
        for (replicas, down) in
            [("a", 0), ("ab", 0), ("abc", 0), ("ab", 1), ("abb", 0), ("abcd", 1), ("abccc", 0), ("a", 2)]
        {
            for (dispatchers, nodes) in
                subsets().flat_map(|first| subsets().map(move |second| (first.clone(), second)))
            {
                let dispatchers = BTreeSet::from_iter(dispatchers);
                let placement = Placement {
                    voters: replicas.len() + down,
                    replicas: replicas.chars().map(String::from).collect(),
                    witnesses: dispatchers.clone(),
                    dispatchers,
                    nodes: BTreeSet::from_iter(nodes),
                };
                check(&placement);
            }
        }
    }

    #[test]
    fn only_the_first_nine_dispatchers_by_name_are_witnesses() {
        let process = |name: &str, kind, host: &str| Process {
            name: name.into(),
            kind,
            host: host.into(),
            port: 1,
            second_port: None,
        };
        for (name, survives) in [("d0", false), ("e", true)] {
            let mut processes = vec![process("r", Kind::Replica, "a"), process(name, Kind::Dispatcher, "a")];
            processes.extend(
                ["d1", "d2", "d3", "d4", "d5", "d6", "d7", "d8", "d9"]
                    .map(|name| process(name, Kind::Dispatcher, name)),
            );
            processes.push(process("j", Kind::Jobmaster, "b"));
            assert_eq!(Placement::of(&processes).survival().unwrap().survives_replica_hosts, survives);
        }
    }
}
