//! Tests how many copies of a submitted package are made, and how they are spread over hosts and zones, on random
//! clusters. A *target* is a node that was chosen to fetch the package, and a *holder* is a node that has a copy.
//! A *substitute* is a further node that fetches a READY package which has too few copies.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use records::keys::PackageKey;
use records::nodes;
use records::packages::{self, Progress, Reserve, Targets, needed_copies};
use records::record::{Package, PackageOrigin, Policy, Role};

use crate::world::{
    DEFAULT_SLOTS, FIRST_EPOCH, FullChecks, NO_BYTES_YET, PACKAGE_BYTES, Proc, World, node, report, reserve,
};

/// What happens when a node is asked to fetch the package.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Stores,
    LacksSpace,
    Dies,
}

/// The `order` of `Cluster::create` in which the first waiting target always reports next.
const IN_LISTED_ORDER: usize = 0;

struct Member {
    process: Proc,
    host: usize,
    outcome: Outcome,
    is_alive: bool,
}

struct Cluster {
    world: World,
    members: Vec<Member>,
    /// The zone of each host, if it has the label.
    zones: Vec<Option<usize>>,
    request: Reserve,
}

impl Cluster {
    /// Starts the nodes and reserves the package, with the first node as its coordinator. Each member is a host index
    /// and an outcome. `voters` is the size of the store, which determines the number of copies. `seed`
    /// determines the package's content and operation id. The coordinator always stores the package.
    fn new(zones: &[Option<usize>], members: &[(usize, Outcome)], voters: usize, seed: u32) -> Self {
        let world = World { full_checks: FullChecks::EveryNthRevision(64), ..World::default() };
        let start = |(number, &(host, outcome)): (usize, &(usize, Outcome))| {
            let (name, host) = (format!("n{number}"), host % zones.len());
            let process = world.node(&name);
            let mut record = node(&[Role::Jobmaster], DEFAULT_SLOTS, &format!("{name}-{}", process.lease));
            // Nodes share a host if their addresses differ only in the port.
            record.node_address = Some(format!("[fd00::{host}]:{}", 8000 + number));
            record.labels = zones[host].iter().map(|zone| ("zone".to_owned(), zone.to_string())).collect();
            world.must(|view| nodes::update(view, &process.me, &record));
            Member {
                process,
                host,
                outcome: if number == 0 { Outcome::Stores } else { outcome },
                is_alive: true,
            }
        };
        let members: Vec<Member> = members.iter().enumerate().map(start).collect();
        let request = Reserve {
            origin: PackageOrigin::Private,
            targets: Targets::Some(needed_copies(voters)),
            policy: Policy::Copies(needed_copies(voters)),
            ..reserve("jar-x:1", &seed.to_string(), &members[0].process)
        };
        world.must(|view| packages::reserve_package(view, &request));
        Self { world, members, zones: zones.to_vec(), request }
    }

    /// Makes the node `name` fetch the package, with the node's `Outcome`.
    fn fetch(&mut self, name: &str) {
        let member = self.members.iter_mut().find(|member| member.process.me.node == name).unwrap();
        let report = report(&self.request.package, &self.request.op, &member.process);
        match member.outcome {
            Outcome::Stores => self.world.must(|view| packages::present(view, &report, PACKAGE_BYTES)),
            Outcome::LacksSpace => {
                self.world.must(|view| packages::disk_full(view, &report, "no space left"))
            }
            Outcome::Dies => {
                self.world.kill(&member.process);
                member.is_alive = false;
            }
        }
    }

    /// Acts as the coordinator, which marks the package READY as early as it may. The targets report one at a time, in
    /// an order that `order` determines.
    fn create(&mut self, mut order: usize) {
        let (package, op) = (self.request.package.clone(), self.request.op.clone());
        self.fetch("n0");
        for _ in 0..100 {
            let progress = packages::progress(&self.world.view(), &package, &op).unwrap();
            if progress != Progress::Enough {
                self.world.rejection_of(|view| packages::ready(view, &package, &op, FIRST_EPOCH));
            }
            match progress {
                Progress::Enough => {
                    return self.world.must(|view| packages::ready(view, &package, &op, FIRST_EPOCH));
                }
                Progress::Waiting { on } => {
                    self.fetch(&on[order % on.len()]);
                    order /= 2;
                }
                // A target has failed or died. `stand_in` adds another node as a target.
                _ => assert!(
                    self.world.must(|view| packages::stand_in(view, &package, &op, FIRST_EPOCH)),
                    "{progress:?}"
                ),
            }
        }
        panic!("the create does not end");
    }

    /// Acts as the nodes' agents, until none has anything to fetch.
    fn settle(&mut self) {
        let package = self.request.package.clone();
        for _ in 0..100 {
            let view = self.world.view();
            let (found, status) = (view.get(&PackageKey::new(&package)).unwrap().unwrap(), self.status());
            let is_due = |name: &&String| {
                nodes::runs_jobs(&view, name).unwrap() && status.nodes.iter().all(|copy| copy.node != **name)
            };
            let substitutes =
                packages::Sites::of(&view).unwrap().substitutes(&view, &package, &found).unwrap();
            let Some(next) = found.targets.iter().chain(&substitutes).find(is_due) else { return };
            self.fetch(next);
        }
        panic!("the replication does not settle");
    }

    /// Kills the nodes of each host whose index `is_lost` selects. Their copy records remain.
    fn lose(&mut self, is_lost: impl Fn(usize) -> bool) {
        for member in self.members.iter_mut().filter(|member| member.is_alive && is_lost(member.host)) {
            self.world.kill(&member.process);
            member.is_alive = false;
        }
    }

    /// Deletes the copy records of the dead nodes, as the cluster does after their grace period.
    fn forget_lost_copies(&self) {
        for member in self.members.iter().filter(|member| !member.is_alive) {
            self.world.must(|view| packages::dead_copy(view, &self.request.package, &member.process.me.node));
        }
    }

    fn status(&self) -> packages::PackageStatus {
        packages::package_status(&self.world.view(), &self.request.package).unwrap()
    }

    /// Returns the numbers of nodes, hosts and zones among the selected members.
    fn spread(&self, is_selected: impl Fn(&Member) -> bool) -> [usize; 3] {
        let hosts: Vec<usize> =
            self.members.iter().filter(|member| is_selected(member)).map(|member| member.host).collect();
        let zones: BTreeSet<usize> = hosts.iter().filter_map(|host| self.zones[*host]).collect();
        [hosts.len(), BTreeSet::from_iter(&hosts).len(), zones.len()]
    }

    /// Asserts that the copies cover `copies` nodes, `copies` hosts and two zones, or as many as the working nodes
    /// allow.
    fn assert_spread(&self, copies: usize, when: &str) {
        let holders = self.status().holders();
        let held = self.spread(|member| holders.contains(&member.process.me.node));
        let possible = self.spread(|member| member.is_alive && member.outcome == Outcome::Stores);
        for ((held, possible), wanted) in held.into_iter().zip(possible).zip([copies, copies, 2]) {
            assert!(
                held >= possible.min(wanted),
                "{when}: {holders:?} have {held} of {wanted}, with {possible} possible"
            );
        }
        assert_eq!(self.status().status, "READY", "{when}");
    }
}

fn outcomes() -> impl Strategy<Value = Outcome> {
    prop_oneof![6 => Just(Outcome::Stores), 1 => Just(Outcome::LacksSpace), 1 => Just(Outcome::Dies)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    /// A package has enough copies to survive `tolerated` failures, which is as many as a store of `voters` survives.
    #[test]
    fn an_acknowledged_package_survives_what_the_store_survives(
        zones in vec(prop::option::weighted(0.8, 0..3_usize), 1..9),
        members in vec((0..9_usize, outcomes()), 1..12),
        (voters, tolerated) in prop::sample::select(vec![(1, 0), (3, 1), (4, 1), (5, 2), (7, 3), (9, 4)]),
        (seed, order, lost_zone) in (any::<u32>(), any::<usize>(), 0..3_usize),
    ) {
        let mut cluster = Cluster::new(&zones, &members, voters, seed);
        // One copy more than the failures that the store tolerates, and at least two. Once replication has
        // settled, there are at least four.
        let needed = 2.max(tolerated + 1);
        cluster.create(order);
        cluster.assert_spread(needed, "at the acknowledgement");
        cluster.settle();
        cluster.assert_spread(needed.max(4), "at rest");

        cluster.lose(|host| zones[host] == Some(lost_zone));
        // The lost nodes may only be restarting, so no copy moves until their copy records are deleted.
        let before = cluster.status().holders();
        cluster.settle();
        prop_assert_eq!(cluster.status().holders(), before.clone(), "a restart has moved a copy");
        // If the zone had every copy, there is no source to replicate from.
        if !before.is_empty() {
            cluster.forget_lost_copies();
            cluster.settle();
            cluster.assert_spread(needed.max(4), "after the loss of a zone");
        }
    }
}

struct Size {
    nodes: usize,
    store_voters: usize,
}

/// Returns a cluster without zones or faults, with one node on each host.
fn plain_cluster(Size { nodes, store_voters: voters }: Size) -> Cluster {
    let seed = 1;
    Cluster::new(
        &vec![None; nodes],
        &Vec::from_iter((0..nodes).map(|host| (host, Outcome::Stores))),
        voters,
        seed,
    )
}

#[test]
fn a_large_cluster_gets_four_copies_but_the_create_waits_only_for_the_required_ones() {
    for (voters, needed) in [(3, 2), (5, 3)] {
        let mut cluster = plain_cluster(Size { nodes: 40, store_voters: voters });
        cluster.create(IN_LISTED_ORDER);
        assert_eq!(cluster.status().holders().len(), needed);
        cluster.settle();
        assert_eq!(cluster.status().holders().len(), 4);
    }
}

/// The only other node fails to fetch the package from the coordinator. Unlike a full disk, that error may be the
/// coordinator's fault, so the coordinator's copy does not suffice. No third node can become a target.
#[test]
fn a_single_copy_is_not_acknowledged_after_an_error_other_than_a_full_disk() {
    let mut cluster = plain_cluster(Size { nodes: 2, store_voters: 3 });
    cluster.fetch("n0");
    let (world, Reserve { package, op, .. }) = (&cluster.world, &cluster.request);
    world.must(|view| packages::failed(view, &report(package, op, &cluster.members[1].process), "no source"));
    assert!(matches!(
        packages::progress(&world.view(), package, op),
        Ok(Progress::Failed { disk_full: false, .. })
    ));
    assert!(!world.must(|view| packages::stand_in(view, package, op, FIRST_EPOCH)));
}

/// The package was created with a goal of two copies. A later submission of the same file needs three.
#[test]
fn reusing_a_package_requires_enough_live_holders_for_the_new_submission() {
    let mut cluster = plain_cluster(Size { nodes: 8, store_voters: 1 });
    cluster.create(IN_LISTED_ORDER);
    cluster.settle();
    let holders = cluster.status().holders();
    let lacking = |cluster: &Cluster| {
        let holders = Vec::from_iter(holders.iter().map(String::as_str));
        let (needed_copies, failed_nodes) = (3, []);
        packages::lacking_holders(
            &cluster.world.view(),
            &cluster.request.package,
            needed_copies,
            &holders,
            &failed_nodes,
        )
        .unwrap()
    };
    assert!(lacking(&cluster).is_empty());
    // Three of the four holders are lost, so two more nodes need a copy.
    cluster.lose(|host| holders[..3].contains(&format!("n{host}")));
    assert_eq!(lacking(&cluster).len(), 2);
    assert_eq!(cluster.status().status, "DEGRADED");
}

/// A package is *reused* if it is a job's local file that more than one submission has sent.
#[test]
fn the_stored_form_of_a_reused_file_is_read() {
    let package: Package =
        kv_client::record::from_bytes(include_bytes!("../../testdata/package-reused.json")).unwrap();
    assert!(package.is_reused);
    assert_eq!(package.policy, Policy::Copies(3));
}

#[test]
fn a_lost_package_gets_no_further_substitutes() {
    let mut cluster = plain_cluster(Size { nodes: 8, store_voters: 3 });
    cluster.create(IN_LISTED_ORDER);
    cluster.settle();
    let holders = cluster.status().holders();
    cluster.lose(|host| holders.contains(&format!("n{host}")));
    cluster.forget_lost_copies();
    let (world, Reserve { package, op, .. }) = (&cluster.world, &cluster.request);
    // Another node begins a fetch. Its copy record is no source, so no further node is asked to fetch.
    let fetcher = cluster.members.iter().find(|member| member.is_alive).unwrap();
    world.must(|view| packages::fetching(view, &report(package, op, &fetcher.process), NO_BYTES_YET));
    let found = world.view().get(&PackageKey::new(package)).unwrap().unwrap();
    assert!(
        packages::Sites::of(&world.view())
            .unwrap()
            .substitutes(&world.view(), package, &found)
            .unwrap()
            .is_empty()
    );
}
