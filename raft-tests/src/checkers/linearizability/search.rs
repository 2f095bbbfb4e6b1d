//! Searches depth first for a linearization of one group: the actions (reads and writes) on a set of connected keys.

use std::collections::BTreeSet;
use std::time::Duration;

use super::actions::Action;
use super::groups::Group;
use super::state::State;

pub enum SearchOutcome<'a> {
    Linearizable,
    /// No linearization exists. `stuck` is the action at which the longest valid order could not continue.
    NotLinearizable {
        stuck: &'a Action,
    },
    StepLimitReached,
}

/// The call or the return of an action that is not linearized yet.
#[derive(Debug, Clone, Copy)]
struct Node {
    action: usize,
    is_call: bool,
    prev: usize,
    next: usize,
}

/// The sentinel node at the head of the list.
const HEAD: usize = 0;
const NONE: usize = usize::MAX;

/// Calls and returns in time order, as a doubly linked list that can undo a removal.
struct Timeline {
    nodes: Vec<Node>,
    /// The return node of each action, or `NONE` if it never returned.
    returns: Vec<usize>,
}

impl Timeline {
    fn new(actions: &[Action]) -> Self {
        let mut events: Vec<(Duration, bool, usize)> = Vec::new();
        for (index, action) in actions.iter().enumerate() {
            events.push((action.invoked_at, false, index));
            if let Some(returned_at) = action.returned_at {
                // If the return precedes the call, treat both as happening at the time of the call.
                events.push((returned_at.max(action.invoked_at), true, index));
            }
        }
        // An event is (time, is a return, action). At equal times, calls sort first, so they overlap with returns.
        events.sort();
        let mut nodes = vec![Node { action: NONE, is_call: false, prev: NONE, next: NONE }];
        let mut returns = vec![NONE; actions.len()];
        for (_, is_return, action) in events {
            let index = nodes.len();
            nodes[index - 1].next = index;
            nodes.push(Node { action, is_call: !is_return, prev: index - 1, next: NONE });
            if is_return {
                returns[action] = index;
            }
        }
        Self { nodes, returns }
    }

    fn unlink(&mut self, index: usize) {
        let Node { prev, next, .. } = self.nodes[index];
        self.nodes[prev].next = next;
        if next != NONE {
            self.nodes[next].prev = prev;
        }
    }

    fn relink(&mut self, index: usize) {
        let Node { prev, next, .. } = self.nodes[index];
        self.nodes[prev].next = index;
        if next != NONE {
            self.nodes[next].prev = index;
        }
    }

    /// Returns the calls that precede the first return, the likeliest first. If a read matches the state, returns only
    /// that read. It changes nothing, so if any linearization exists, one starts with that read.
    fn candidates(&self, actions: &[Action], state: &State) -> Vec<usize> {
        let mut calls = Vec::new();
        let mut index = self.nodes[HEAD].next;
        while index != NONE && self.nodes[index].is_call {
            let action = &actions[self.nodes[index].action];
            if state.satisfies_read(action) {
                return vec![index];
            }
            calls.push(index);
            index = self.nodes[index].next;
        }
        calls.sort_by_key(|call| actions[self.nodes[*call].action].priority);
        calls
    }

    /// Returns the pending action that returns first.
    fn first_return(&self) -> Option<usize> {
        let mut index = self.nodes[HEAD].next;
        while index != NONE {
            if !self.nodes[index].is_call {
                return Some(self.nodes[index].action);
            }
            index = self.nodes[index].next;
        }
        None
    }

    fn remove_action(&mut self, call: usize) {
        self.unlink(call);
        let return_node = self.returns[self.nodes[call].action];
        if return_node != NONE {
            self.unlink(return_node);
        }
    }

    fn restore_action(&mut self, call: usize) {
        let return_node = self.returns[self.nodes[call].action];
        if return_node != NONE {
            self.relink(return_node);
        }
        self.relink(call);
    }
}

/// A hash of the set of linearized actions: the sum of their hashes, so that an update takes constant time.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Linearized(u64);

impl Linearized {
    fn hash(action: usize) -> u64 {
        // The constants are those of the SplitMix64 generator.
        let mut mixed = (action as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn add(&mut self, action: usize) {
        self.0 = self.0.wrapping_add(Self::hash(action));
    }

    fn remove(&mut self, action: usize) {
        self.0 = self.0.wrapping_sub(Self::hash(action));
    }
}

/// The visited pairs of (linearized actions, state), as 64-bit hashes.
type Cache = BTreeSet<(Linearized, u64)>;

/// A frame of the backtracking stack: the chosen call, and the candidates that remain.
struct Frame {
    candidates: Vec<usize>,
    next: usize,
    chosen_call: usize,
    state_before: State,
}

/// Searches for an order that respects real time and reproduces every observed result.
pub fn search(group: &Group, mut steps_left: u64) -> SearchOutcome<'_> {
    let actions = &group.actions;
    let mut timeline = Timeline::new(actions);
    // The actions that still must be linearized. An action that never returned may be left out.
    let mut remaining = timeline.returns.iter().filter(|return_node| **return_node != NONE).count();
    let mut linearized = Linearized::default();
    let mut cache = Cache::default();
    let mut state = State::default();
    let mut stack: Vec<Frame> = Vec::new();
    let (mut min_remaining, mut stuck) = (usize::MAX, None);
    let (mut candidates, mut next) = (timeline.candidates(actions, &state), 0);
    while remaining > 0 {
        if steps_left == 0 {
            return SearchOutcome::StepLimitReached;
        }
        steps_left -= 1;
        if let Some(call) = candidates.get(next).copied() {
            next += 1;
            let action = timeline.nodes[call].action;
            let Some(after) = state.apply(&actions[action]) else { continue };
            linearized.add(action);
            if !cache.insert((linearized, after.hash_sum())) {
                linearized.remove(action);
                continue;
            }
            timeline.remove_action(call);
            remaining -= usize::from(timeline.returns[action] != NONE);
            let state_before = std::mem::replace(&mut state, after);
            stack.push(Frame { candidates, next, chosen_call: call, state_before });
            (candidates, next) = (timeline.candidates(actions, &state), 0);
            continue;
        }
        // No candidate fits: backtrack.
        if remaining < min_remaining {
            (min_remaining, stuck) = (remaining, timeline.first_return());
        }
        let Some(frame) = stack.pop() else {
            let stuck = stuck.expect("an action that has to return is left");
            return SearchOutcome::NotLinearizable { stuck: &actions[stuck] };
        };
        let action = timeline.nodes[frame.chosen_call].action;
        linearized.remove(action);
        timeline.restore_action(frame.chosen_call);
        remaining += usize::from(timeline.returns[action] != NONE);
        (state, candidates, next) = (frame.state_before, frame.candidates, frame.next);
    }
    SearchOutcome::Linearizable
}
