//! Tests the bootstrap's single-decree Paxos in a seeded simulation. Proposers race and crash, and messages are lost,
//! duplicated and reordered. Exactly one formation (the new cluster's id and founders) must be chosen.

use super::*;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }
}

#[derive(Clone)]
enum Message {
    Request { to: usize, ballot: Ballot, request: Request },
    Reply { from: usize, ballot: Ballot, reply: Reply },
}

struct Model {
    /// Each member's durable acceptor state.
    ledgers: Vec<Ledger>,
    proposals: Vec<Option<Proposal>>,
    network: Vec<Message>,
    /// The number of proposals so far, which gives each one a unique cluster id.
    proposed: u64,
    /// The cluster ids that any proposer has seen chosen.
    chosen: BTreeSet<u64>,
}

impl Model {
    fn new(members: usize) -> Self {
        Self {
            ledgers: vec![Ledger::default(); members],
            proposals: (0..members).map(|_| None).collect(),
            network: Vec::new(),
            proposed: 0,
            chosen: BTreeSet::new(),
        }
    }

    fn propose(&mut self, member: usize) {
        self.proposed += 1;
        let formation =
            Formation { cluster_id: self.proposed, founders: BTreeMap::new(), slots: BTreeMap::new() };
        let ballot = Ballot { round: self.ledgers[member].promised.round + 1, proposer: member as u64 };
        let mut proposal = Proposal::new(ballot, self.ledgers.len(), formation);
        proposal.record(member as u64, self.ledgers[member].handle(Request::Prepare(ballot)));
        self.proposals[member] = Some(proposal);
        self.broadcast(ballot, &Request::Prepare(ballot));
    }

    fn broadcast(&mut self, ballot: Ballot, request: &Request) {
        let message = |to| Message::Request { to, ballot, request: request.clone() };
        self.network.extend((0..self.ledgers.len()).map(message));
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Request { to, ballot, request } => {
                let reply = self.ledgers[to].handle(request);
                self.network.push(Message::Reply { from: to, ballot, reply });
            }
            Message::Reply { from, ballot, reply } => {
                let proposal = self.proposals[ballot.proposer as usize].as_mut();
                let Some(proposal) = proposal.filter(|proposal| proposal.ballot == ballot) else { return };
                let is_promise = matches!(reply, Reply::Promised(_));
                proposal.record(from as u64, reply);
                self.chosen.extend(proposal.chosen().map(|formation| formation.cluster_id));
                if let Some(accept) = proposal.accept().filter(|_| is_promise) {
                    self.broadcast(ballot, &accept);
                }
            }
        }
    }

    /// Delivers every message between the members of `alive`, and drops the others.
    fn drain(&mut self, alive: &[usize]) {
        while let Some(message) = self.network.pop() {
            if !matches!(&message, Message::Request { to, .. } if !alive.contains(to)) {
                self.deliver(message);
            }
        }
    }
}

#[test]
fn racing_and_crashing_proposers_choose_one_formation() {
    for seed in 0..2000 {
        let mut random = Random(seed);
        let members = 3 + random.below(3);
        let mut model = Model::new(members);
        for _ in 0..random.below(300) {
            let member = random.below(members);
            let pending = model.network.len();
            match random.below(20) {
                // A crash loses the proposal and keeps the ledger.
                0 => model.proposals[member] = None,
                action if action == 1 || pending == 0 => model.propose(member),
                // Lose a message.
                2..=5 => drop(model.network.swap_remove(random.below(pending))),
                // Deliver a message and keep a duplicate in flight.
                6 => model.deliver(model.network[random.below(pending)].clone()),
                _ => {
                    let message = model.network.swap_remove(random.below(pending));
                    model.deliver(message);
                }
            }
        }
        // Without further faults, any majority must reach a decision. Each member proposes in turn, with a higher
        // round.
        model.network.clear();
        let first = random.below(members);
        let alive: Vec<usize> = (0..quorum(members)).map(|offset| (first + offset) % members).collect();
        for member in &alive {
            model.propose(*member);
            model.drain(&alive);
        }
        let last = model.proposals[alive[alive.len() - 1]].as_ref();
        assert!(last.is_some_and(|proposal| proposal.chosen().is_some()), "seed {seed}: no progress");
        assert_eq!(model.chosen.len(), 1, "seed {seed}: {:?}", model.chosen);
    }
}
