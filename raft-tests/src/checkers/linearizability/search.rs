//! Searches depth first for a linearization of one *group*: the actions (reads and writes) on one key, or on several keys
//! that transactions connect. As in Porcupine, the search caches the states that it has visited.

use std::collections::BTreeSet;
use std::time::Duration;

use super::actions::Action;
use super::groups::Group;
use super::state::State;

pub(crate) enum SearchOutcome<'a> {
    Linearizable,
    /// No linearization exists. `stuck` is the action at which the longest valid order could not continue.
    NotLinearizable {
        stuck: &'a Action,
    },
    StepLimitReached,
}

/// The call or the return of an action that is not linearized yet.
#[derive(Debug, Clone, Copy)]
struct ListEntry {
    action: usize,
    is_call: bool,
    prev: usize,
    next: usize,
}

const HEAD: usize = 0; // The index of the sentinel at the head of the list.
const NONE: usize = usize::MAX;

/// Calls and returns in time order, as a doubly linked list that can undo a removal.
struct Timeline {
    entries: Vec<ListEntry>,
    /// The return entry of each action, or `NONE` if it never returned.
    returns: Vec<usize>,
}

impl Timeline {
    fn new(actions: &[Action]) -> Self {
        let mut events: Vec<(Duration, bool, usize)> = Vec::new(); // (time, is a return, action)
        for (index, action) in actions.iter().enumerate() {
            events.push((action.invoked_at, false, index));
            if let Some(returned_at) = action.returned_at {
                // If the return precedes the call, treat both as happening at the time of the call.
                events.push((returned_at.max(action.invoked_at), true, index));
            }
        }
        // At equal times, calls sort before returns, so the two actions count as concurrent.
        events.sort();
        let mut entries = vec![ListEntry { action: NONE, is_call: false, prev: NONE, next: NONE }];
        let mut returns = vec![NONE; actions.len()];
        for (_, is_return, action) in events {
            let index = entries.len();
            entries[index - 1].next = index;
            entries.push(ListEntry { action, is_call: !is_return, prev: index - 1, next: NONE });
            if is_return {
                returns[action] = index;
            }
        }
        Self { entries, returns }
    }

    fn unlink(&mut self, index: usize) {
        let ListEntry { prev, next, .. } = self.entries[index];
        self.entries[prev].next = next;
        if next != NONE {
            self.entries[next].prev = prev;
        }
    }

    fn relink(&mut self, index: usize) {
        let ListEntry { prev, next, .. } = self.entries[index];
        self.entries[prev].next = index;
        if next != NONE {
            self.entries[next].prev = index;
        }
    }

    /// Returns the calls that may be linearized next: those before the first return. If one is a read that matches the
    /// state, returns only that read. A read changes nothing, so if any linearization exists, one starts with that read.
    fn candidates(&self, actions: &[Action], state: &State) -> Vec<usize> {
        let mut calls = Vec::new();
        let mut index = self.entries[HEAD].next;
        while index != NONE && self.entries[index].is_call {
            let action = &actions[self.entries[index].action];
            if state.satisfies_read(action) {
                return vec![index];
            }
            calls.push(index);
            index = self.entries[index].next;
        }
        calls.sort_by_key(|call| actions[self.entries[*call].action].priority); // The order affects only the speed.
        calls
    }

    /// Returns the pending action that returns first.
    fn first_return(&self) -> Option<usize> {
        let mut index = self.entries[HEAD].next;
        while index != NONE {
            if !self.entries[index].is_call {
                return Some(self.entries[index].action);
            }
            index = self.entries[index].next;
        }
        None
    }

    fn remove_action(&mut self, call: usize) {
        self.unlink(call);
        let return_entry = self.returns[self.entries[call].action];
        if return_entry != NONE {
            self.unlink(return_entry);
        }
    }

    fn restore_action(&mut self, call: usize) {
        let return_entry = self.returns[self.entries[call].action];
        if return_entry != NONE {
            self.relink(return_entry);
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
    next: usize, // The index of the next candidate to try.
    chosen_call: usize,
    state_before: State,
}

/// Searches for an order that respects real time and reproduces every observed result.
pub(crate) fn search(group: &Group, mut steps_left: u64) -> SearchOutcome<'_> {
    let actions = &group.actions;
    let mut timeline = Timeline::new(actions);
    // The actions that still must be linearized. An action that never returned may be left out.
    let mut remaining = timeline.returns.iter().filter(|return_entry| **return_entry != NONE).count();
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
            let action = timeline.entries[call].action;
            let Some(after) = state.apply(&actions[action]) else { continue };
            linearized.add(action);
            if !cache.insert((linearized, after.hash_sum())) {
                linearized.remove(action); // Another order of the same actions has already reached this state.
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
        let action = timeline.entries[frame.chosen_call].action;
        linearized.remove(action);
        timeline.restore_action(frame.chosen_call);
        remaining += usize::from(timeline.returns[action] != NONE);
        (state, candidates, next) = (frame.state_before, frame.candidates, frame.next);
    }
    SearchOutcome::Linearizable
}
