//! Simulates the fencing of one running job. The actors are the job guard (the supervisor that kills the job at its
//! deadline), the node, the dispatchers and the store. Each has its own clock, and the network delays and drops
//! messages. `Permit`, `Promises` and the planners are the real implementations.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use kv_types::{LeaseId, Txn};
use records::fencing::{Permit, Promises, evict, set_fence, witnesses};
use records::keys::{JobOwnerKey, NodeKey};
use records::nodes::{Register, end_registration, register};
use records::record::{Fence, Node as NodeRecord, PackageRef, Role, Witness};
use records::{View, nodes, packages};

use crate::world::{DEFAULT_SLOTS, FullChecks, Proc, World, admit_request, begin, drive_request, job, node};

pub(crate) const TTL_MS: u64 = 15_000;
/// The smallest safety margin that a node accepts.
const MARGIN_MS: u64 = TTL_MS / 50;
const STEP_MS: u64 = 100;

/// The indexes of the processes. The dispatchers follow.
pub(crate) const STORE: usize = 0;
pub(crate) const NODE: usize = 1;
pub(crate) const PROCESSES: usize = 5;

/// An injected bug, which breaks one rule of `records::fencing`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    OneWitnessSuffices,
    PromiseCountsFromItsReceipt,
    NoOutageTimeout,
    ObeysOnlyTheOldFenceDuringAChange,
    /// The node writes a new fence before that fence allows the deadline that the guard already has.
    ChangesFenceWithoutWaiting,
    EvictsWhileTheLeaseLives,
    EvictsDespiteItsPromise,
    ForgetsPromisesAtStart,
    /// A dispatcher that is no witness evicts without waiting for the outage timeout.
    JoinerEvictsAtOnce,
    /// An eviction commits although the owner key has changed since it was read.
    EvictsAChangedKey,
    /// The guard accepts a new deadline after the previous one has passed.
    GuardAcceptsLateDeadline,
}

#[derive(Clone)]
enum Message {
    Renew {
        lease: LeaseId,
        sent_ms: u64,
    },
    Renewed {
        lease: LeaseId,
        sent_ms: u64,
        is_alive: bool,
    },
    Register {
        record: Box<NodeRecord>,
        name: String,
        sent_ms: u64,
    },
    Registered {
        session: Proc,
        sent_ms: u64,
    },
    Read,
    Records(View),
    /// A transaction, with the number of the node's change of its fence.
    Commit(Txn, u64),
    Committed(u64),
    /// Asks the store whether a lease has ended.
    Probe(LeaseId),
    Ended(LeaseId),
    /// Asks a witness for its promise on these leases.
    Ask {
        id: String,
        leases: BTreeSet<LeaseId>,
        sent_ms: u64,
    },
    Promised {
        id: String,
        leases: BTreeSet<LeaseId>,
        sent_ms: u64,
    },
}

/// What a process has in memory.
#[derive(Default)]
struct Process {
    /// Counts the starts of the process. Responses to an earlier start are dropped, like those on a closed connection.
    boot: u64,
    is_up: bool,
    frozen_until_ms: u64,
    /// The speed of its clock, where 1000 is real time.
    rate: u64,
    started_ms: u64,
    session: Option<Proc>,
    renewed_ms: u64,
    view: Option<View>,
    promises: Option<Promises>,
    witnesses: Vec<Witness>,
    /// The fence that the node is writing, and the number of that change.
    change: Option<(Fence, u64)>,
    /// The promises of each round, by the time at which it was sent.
    rounds: BTreeMap<u64, BTreeSet<(String, LeaseId)>>,
}

pub(crate) struct Config {
    pub seed: u64,
    pub dispatchers: usize,
    /// How long the job may run on promises alone.
    pub outage_ms: u64,
    pub bug: Option<Bug>,
}

pub(crate) struct Sim {
    world: World,
    program: PackageRef,
    epoch: i64,
    bug: Option<Bug>,
    outage_ms: u64,
    rng_state: u64,
    pub now_ms: u64,
    /// Whether messages from the first process reach the second.
    pub links: [[bool; PROCESSES]; PROCESSES],
    pub has_quorum: bool,
    /// One message in this many is delayed by up to two TTLs. 0 delays none.
    pub slow_one_in: u64,
    processes: Vec<Process>,
    /// The witness id of each dispatcher. It belongs to the work directory, so it survives a restart.
    ids: Vec<String>,
    /// The messages in flight, by delivery time and sequence number: the sender, the receiver, the `boot` of the
    /// requesting process, and the message.
    in_flight: BTreeMap<(u64, u64), (usize, usize, u64, Message)>,
    /// A counter for unique ids and sequence numbers.
    sequence: u64,
    /// The store's lease clock, which stops without a quorum. It counts thousandths of a millisecond.
    lease_time_us: u64,
    expiries: BTreeMap<LeaseId, u64>,
    /// The node's permission to run the job. It is stored in the handover file, so it outlives the node's process.
    permit: Permit,
    /// When the guard killed the attempt.
    pub killed_ms: Option<u64>,
    pub evicted_ms: Option<u64>,
}

impl Sim {
    pub(crate) fn new(Config { seed, dispatchers, outage_ms, bug }: Config) -> Self {
        let world = World { full_checks: FullChecks::Never, allows_replay: true, ..World::default() };
        let (owner, admitting) = (world.node("n"), world.dispatcher("admitting"));
        let program = world.package("p:1", &owner, "x");
        world.admit(&admit_request("t", job(1), &program, &admitting));
        world.must(|view| records::jobs::drive(view, &drive_request(&job(1))));
        let epoch = world.launch(&job(1), &owner);
        // Only the simulated dispatchers may stay registered. This one has no witness id, which would disable all
        // witnesses.
        world.kv.revoke(admitting.lease);
        let mut sim = Self {
            world,
            program,
            epoch,
            bug,
            outage_ms,
            rng_state: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            now_ms: 0,
            links: [[true; PROCESSES]; PROCESSES],
            has_quorum: true,
            slow_one_in: 0,
            processes: (0..PROCESSES).map(|_| Process::default()).collect(),
            ids: (0..PROCESSES).map(|at| format!("d{at}")).collect(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            lease_time_us: 0,
            expiries: BTreeMap::from([(owner.lease, TTL_MS * 1000)]),
            permit: Permit::new(Fence::leased(owner.lease, TTL_MS, MARGIN_MS), 0),
            killed_ms: None,
            evicted_ms: None,
        };
        for at in 0..PROCESSES {
            // Each clock runs 0.5% too slow or too fast.
            sim.processes[at].rate = 995 + 10 * sim.random_below(2);
            if at < NODE + 1 + dispatchers {
                sim.start(at);
            }
        }
        sim.processes[NODE].session = Some(owner);
        sim
    }

    /// Returns a random number below `limit`.
    pub(crate) fn random_below(&mut self, limit: u64) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        (self.rng_state >> 8) % limit
    }

    /// Starts or restarts a process in its existing work directory.
    pub(crate) fn start(&mut self, at: usize) {
        let Process { boot, rate, .. } = self.processes[at];
        let (started_ms, promises) = (self.clock(at), Some(Promises::new(self.ids[at].clone())));
        self.processes[at] =
            Process { boot: boot + 1, is_up: true, rate, started_ms, promises, ..Process::default() };
    }

    pub(crate) fn kill(&mut self, at: usize) {
        self.processes[at].is_up = false;
    }

    /// Starts a dispatcher that has never been in the cluster.
    pub(crate) fn start_new_dispatcher(&mut self, at: usize) {
        self.sequence += 1;
        self.ids[at] = format!("d{at}-{}", self.sequence);
        self.start(at);
    }

    pub(crate) fn freeze(&mut self, at: usize, ms: u64) {
        self.processes[at].frozen_until_ms = self.now_ms + ms;
    }

    pub(crate) fn heal_network(&mut self) {
        self.links = [[true; PROCESSES]; PROCESSES];
    }

    /// Partitions `side` from the other processes.
    pub(crate) fn partition(&mut self, side: &[usize]) {
        for (from, row) in self.links.iter_mut().enumerate() {
            for (to, link) in row.iter_mut().enumerate() {
                *link = side.contains(&from) == side.contains(&to);
            }
        }
    }

    /// Advances time. Fails if the job still runs after it has lost its owner.
    pub(crate) fn run_ms(&mut self, ms: u64) -> Result<(), String> {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            self.now_ms += STEP_MS;
            self.guard();
            while let Some(entry) = self.in_flight.first_entry() {
                let (due_ms, _) = *entry.key();
                if due_ms > self.now_ms {
                    break;
                }
                let flight = entry.remove();
                self.deliver(flight);
            }
            for at in 0..PROCESSES {
                if self.processes[at].is_up && self.processes[at].frozen_until_ms <= self.now_ms {
                    self.tick(at);
                }
            }
            if let (Some(at_ms), None) = (self.evicted_ms, self.killed_ms) {
                return Err(format!("the job lost its owner at {at_ms} ms, and runs at {} ms", self.now_ms));
            }
        }
        Ok(())
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn clock(&self, at: usize) -> u64 {
        self.now_ms * self.processes[at].rate / 1000
    }

    /// Returns the clock that a dispatcher uses for its promises: the time since its start.
    fn uptime(&self, at: usize) -> u64 {
        let skipped_ms = if self.has(Bug::ForgetsPromisesAtStart) { TTL_MS } else { 0 };
        self.clock(at) - self.processes[at].started_ms + skipped_ms
    }

    /// Kills the job once the permit's deadline has passed, as the job guard does.
    fn guard(&mut self) {
        if self.clock(NODE) >= self.permit.deadline_ms() {
            if self.killed_ms.is_none() {
                self.killed_ms = Some(self.now_ms);
            }
        } else if self.has(Bug::GuardAcceptsLateDeadline) {
            self.killed_ms = None;
        }
    }

    fn send(&mut self, from: usize, to: usize, boot: u64, message: Message) {
        let is_slow = self.slow_one_in > 0 && self.random_below(self.slow_one_in) == 0;
        let delay_ms = if is_slow { self.random_below(2 * TTL_MS) } else { 0 };
        self.sequence += 1;
        if self.links[from][to] {
            self.in_flight.insert((self.now_ms + delay_ms, self.sequence), (from, to, boot, message));
        }
    }

    fn request(&mut self, from: usize, to: usize, message: Message) {
        self.send(from, to, self.processes[from].boot, message);
    }

    fn deliver(&mut self, (from, to, boot, message): (usize, usize, u64, Message)) {
        let receiver = &self.processes[to];
        if receiver.frozen_until_ms > self.now_ms {
            self.sequence += 1;
            self.in_flight.insert((receiver.frozen_until_ms, self.sequence), (from, to, boot, message));
        } else if to == STORE && self.has_quorum {
            if let Some(response) = self.serve(from, message) {
                self.send(STORE, from, boot, response);
            }
            self.note_eviction();
        } else if let Message::Ask { id, mut leases, sent_ms } = message {
            if receiver.is_up && id == self.ids[to] {
                let (now_ms, forgets) = (self.uptime(to), self.has(Bug::EvictsDespiteItsPromise));
                let promises = self.processes[to].promises.as_mut().unwrap();
                leases.retain(|lease| promises.promise(*lease, if forgets { 0 } else { now_ms }));
                self.send(to, from, boot, Message::Promised { id, leases, sent_ms });
            }
        } else if to != STORE && receiver.is_up && receiver.boot == boot {
            self.receive(to, message);
        }
    }

    fn note_eviction(&mut self) {
        let has_owner = self.world.view().created_at(&JobOwnerKey::new(&job(1))).unwrap().is_some();
        if !has_owner && self.evicted_ms.is_none() {
            self.evicted_ms = Some(self.now_ms);
        }
    }

    /// Handles a request in the store, and returns the response, if any.
    fn serve(&mut self, from: usize, message: Message) -> Option<Message> {
        let expiry = self.lease_time_us + TTL_MS * 1000;
        Some(match message {
            Message::Renew { lease, sent_ms } => {
                let is_alive = self.expiries.contains_key(&lease);
                if is_alive {
                    self.expiries.insert(lease, expiry);
                }
                Message::Renewed { lease, sent_ms, is_alive }
            }
            Message::Register { record, name, sent_ms } => {
                if let Some(earlier) = nodes::current(&self.world.view(), &name).unwrap() {
                    self.world.must(|view| end_registration(view, &earlier));
                }
                let lease = self.world.kv.grant(Duration::from_millis(TTL_MS)).id;
                self.expiries.insert(lease, expiry);
                let request = Register { name, node: *record, lease };
                let session = Proc { me: self.world.must(|view| register(view, &request)), lease };
                // A new process of the node can take the attempt over only once it uses the job's package.
                if from == NODE {
                    self.world
                        .must(|view| packages::begin_use(view, &begin(&self.program, &job(1), &session)));
                }
                Message::Registered { session, sent_ms }
            }
            Message::Read => Message::Records(self.world.view()),
            Message::Commit(txn, number) => self.world.apply(&txn).map(|_| Message::Committed(number))?,
            Message::Probe(lease) if !self.expiries.contains_key(&lease) => Message::Ended(lease),
            _ => return None,
        })
    }

    fn receive(&mut self, at: usize, message: Message) {
        let (now_ms, uptime_ms) = (self.clock(at), self.uptime(at));
        let process = &mut self.processes[at];
        match message {
            Message::Renewed { lease, sent_ms, is_alive } => {
                if process.session.as_ref().is_some_and(|session| session.lease == lease) {
                    process.renewed_ms = process.renewed_ms.max(sent_ms);
                    if !is_alive {
                        process.session = None;
                        process.change = None;
                    }
                }
                if at == NODE && is_alive {
                    self.permit.renewed(lease, sent_ms);
                }
            }
            Message::Registered { session, sent_ms } => {
                process.session = Some(session);
                process.renewed_ms = sent_ms;
                process.change = None;
            }
            Message::Records(view)
                if process.view.as_ref().is_none_or(|old| old.revision() < view.revision()) =>
            {
                let live = nodes::live(&view).unwrap();
                process.witnesses =
                    witnesses(live.iter().map(|(_, node)| &node.value)).unwrap_or(process.witnesses.clone());
                let fence =
                    view.get(&JobOwnerKey::new(&job(1))).unwrap().and_then(|owner| owner.fence.clone());
                let leases: HashSet<_> =
                    live.iter().map(|(_, node)| node.lease).chain(fence.map(|fence| fence.lease)).collect();
                process.promises.as_mut().unwrap().set_known(leases, uptime_ms);
                process.view = Some(view);
            }
            Message::Committed(number) => {
                if let Some((fence, _)) = process.change.take_if(|(_, own)| *own == number) {
                    let (renewed_ms, fence) = (process.renewed_ms, self.as_obeyed(&fence));
                    self.permit.propose(&fence, renewed_ms);
                    self.permit.confirm(&fence);
                }
            }
            Message::Ended(lease) => process.promises.as_mut().unwrap().note_ended(lease, uptime_ms),
            Message::Promised { id, leases, sent_ms } => {
                let round = process.rounds.entry(sent_ms).or_default();
                round.extend(leases.into_iter().map(|lease| (id.clone(), lease)));
                let round = round.clone();
                let from_ms = if self.has(Bug::PromiseCountsFromItsReceipt) { now_ms } else { sent_ms };
                let is_lax = self.has(Bug::OneWitnessSuffices) && !round.is_empty();
                self.permit.promised(from_ms, |witness, lease| {
                    is_lax || round.contains(&(witness.id.clone(), lease))
                });
            }
            _ => {}
        }
    }

    /// Returns the fence as the node enforces it, which differs only with `Bug::NoOutageTimeout`.
    fn as_obeyed(&self, fence: &Fence) -> Fence {
        let mut obeyed = fence.clone();
        obeyed.outage_ms *= if self.has(Bug::NoOutageTimeout) { 1000 } else { 1 };
        obeyed
    }

    fn tick(&mut self, at: usize) {
        if at == STORE {
            return self.expire_leases();
        }
        // A step is 100 ms. The offset keeps the processes from acting in the same step.
        let (now_ms, step) = (self.clock(at), self.now_ms / STEP_MS + at as u64 * 3);
        let session = self.processes[at].session.clone();
        if step.is_multiple_of(30) {
            let mut leases: BTreeSet<_> = session.iter().map(|session| session.lease).collect();
            if at == NODE {
                leases.extend(self.permit.fences().map(|fence| fence.lease));
            }
            for lease in leases {
                self.request(at, STORE, Message::Renew { lease, sent_ms: now_ms });
            }
        }
        if step.is_multiple_of(5) {
            self.request(at, STORE, Message::Read);
        }
        if step.is_multiple_of(10) && session.is_none() {
            self.register(at);
        }
        if at == NODE && step.is_multiple_of(20) {
            self.ask(now_ms);
        }
        // Act on the records one step after requesting them.
        if step % 5 == 1
            && let Some(session) = session
            && let Some(view) = self.processes[at].view.clone()
        {
            if at == NODE { self.change_fence(&session, &view) } else { self.evict(at, &view) }
        }
    }

    fn expire_leases(&mut self) {
        self.lease_time_us += if self.has_quorum { STEP_MS * self.processes[STORE].rate } else { 0 };
        let now_us = self.lease_time_us;
        for (lease, _) in self.expiries.clone().into_iter().filter(|(_, at_us)| *at_us <= now_us) {
            self.expiries.remove(&lease);
            self.world.kv.revoke(lease);
            self.note_eviction();
        }
    }

    fn register(&mut self, at: usize) {
        self.sequence += 1;
        let (name, role) = if at == NODE {
            ("n".to_owned(), Role::Jobmaster)
        } else {
            (self.ids[at].clone(), Role::Dispatcher)
        };
        let mut record = node(&[role], DEFAULT_SLOTS, &format!("{name}-{}", self.sequence));
        record.witness_id = Some(name.clone());
        // The URL is the process's index, which `ask` parses.
        record.set_rest_url(&at.to_string());
        self.request(
            at,
            STORE,
            Message::Register { record: Box::new(record), name, sent_ms: self.clock(at) },
        );
    }

    /// Asks the witnesses for promises on the leases whose renewal is overdue.
    fn ask(&mut self, now_ms: u64) {
        let fences: Vec<Fence> = self.permit.overdue(now_ms).cloned().collect();
        let leases: BTreeSet<_> = fences.iter().map(|fence| fence.lease).collect();
        for witness in fences.iter().flat_map(|fence| &fence.witnesses).collect::<BTreeSet<_>>() {
            let to = witness.url.trim_start_matches("http://").parse().unwrap();
            self.request(
                NODE,
                to,
                Message::Ask { id: witness.id.clone(), leases: leases.clone(), sent_ms: now_ms },
            );
        }
    }

    fn change_fence(&mut self, session: &Proc, view: &View) {
        let process = &mut self.processes[NODE];
        let mut wanted = Fence::leased(session.lease, TTL_MS, MARGIN_MS);
        wanted.witnesses = process.witnesses.clone();
        wanted.outage_ms = self.outage_ms;
        let (renewed_ms, change) = (process.renewed_ms, process.change.clone());
        if change.is_none() && self.permit.fences().eq([&self.as_obeyed(&wanted)]) {
            return;
        }
        self.sequence += 1;
        // A change that is in flight is retried before another one begins.
        let (fence, number) = self.processes[NODE].change.get_or_insert((wanted, self.sequence)).clone();
        let obeyed = self.as_obeyed(&fence);
        let may_write = match self.bug {
            // Proposing to a clone leaves the real permit unaware of the new fence.
            Some(Bug::ObeysOnlyTheOldFenceDuringAChange) => self.permit.clone().propose(&obeyed, renewed_ms),
            bug => self.permit.propose(&obeyed, renewed_ms) || bug == Some(Bug::ChangesFenceWithoutWaiting),
        };
        if may_write && let Ok(plan) = set_fence(view, &job(1), self.epoch, &session.me, &fence) {
            self.request(NODE, STORE, Message::Commit(plan.txn().clone(), number));
        }
    }

    /// Runs on a dispatcher: if the node is not registered under the fence's lease, probes that lease, and evicts the
    /// job once the promises allow it.
    fn evict(&mut self, at: usize, view: &View) {
        let Some(owner) = view.get(&JobOwnerKey::new(&job(1))).unwrap() else { return };
        let registered = view.get(&NodeKey { node: "n".into() }).unwrap().map(|node| node.lease);
        let Some(mut fence) = owner.fence.clone().filter(|fence| Some(fence.lease) != registered) else {
            return;
        };
        let (now_ms, bug) = (self.uptime(at), self.bug);
        self.request(at, STORE, Message::Probe(fence.lease));
        let promises = self.processes[at].promises.as_mut().unwrap();
        match bug {
            Some(Bug::EvictsWhileTheLeaseLives) => promises.note_ended(fence.lease, now_ms),
            Some(Bug::JoinerEvictsAtOnce) => fence.outage_ms = 0,
            _ => {}
        }
        if promises.may_evict(&fence, now_ms) {
            let mut txn = evict(view, &job(1), &owner).unwrap().txn().clone();
            if bug == Some(Bug::EvictsAChangedKey) {
                txn.compare.clear();
            }
            // An eviction is not a change of the fence, so its number is unused.
            self.request(at, STORE, Message::Commit(txn, 0));
        }
    }
}
