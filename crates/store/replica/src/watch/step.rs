//! Selects the events that a lagging watch gets next, within a size limit, and measures them before their values are loaded.

use etcd_api::convert::event_to_wire;
use etcd_api::pb::mvccpb;
use kv_types::{Event, KeyValue};
use prost::{Message as _, length_delimiter_len};
use state_machine::Unloaded;

use super::outbox::{WatchSpec, size_in_memory};

/// The events that a watch wants from some consecutive groups of events.
#[derive(Default)]
pub(super) struct Step {
    pub(super) events: Vec<Event>,
    /// The number of those groups.
    pub(super) groups: usize,
    /// The size of the events once they are loaded.
    pub(super) bytes: usize,
    /// The size of the values that the events lack.
    pub(super) stored_bytes: usize,
}

impl Step {
    /// Takes the first groups whose events fit into `limit` bytes, and at least one that has events. A group is never split.
    pub(super) fn select<'a>(
        groups: impl Iterator<Item = &'a [Event]>,
        spec: &WatchSpec,
        unloaded: &Unloaded,
        limit: usize,
    ) -> Self {
        let mut step = Self::default();
        for group in groups {
            let (start, mut in_memory, mut stored) = (step.events.len(), 0, 0);
            for event in group.iter().filter(|event| spec.range.contains(&event.kv.key) && spec.wants(event))
            {
                let event = Event { prev: event.prev.clone().filter(|_| spec.prev_kv), ..event.clone() };
                in_memory += size_in_memory(&event);
                stored += std::iter::once(&event.kv)
                    .chain(&event.prev)
                    .filter_map(|kv| unloaded.lacks(kv))
                    .sum::<usize>();
                step.events.push(event);
                // A group that is left for the next step need not be copied to its end.
                if start > 0 && step.bytes + in_memory + stored > limit {
                    step.events.truncate(start);
                    return step;
                }
            }
            step.groups += 1;
            step.bytes += in_memory + stored;
            step.stored_bytes += stored;
        }
        step
    }

    /// Returns the bytes that the events take in a watch response, once their values are loaded.
    pub(super) fn encoded_len(&self, unloaded: &Unloaded) -> usize {
        // All field numbers are below 16, so each tag takes one byte.
        let field = |len: usize| 1 + length_delimiter_len(len) + len;
        let key_value = |wire: Option<mvccpb::KeyValue>, kv: &KeyValue| {
            let value = unloaded.lacks(kv).filter(|len| *len > 0).map_or(0, field);
            wire.map_or(0, |wire| field(wire.encoded_len() + value))
        };
        let event = |event: &Event| {
            let mut wire = event_to_wire(event, true);
            let now = key_value(wire.kv.take(), &event.kv);
            let prev = event.prev.as_ref().map_or(0, |prev| key_value(wire.prev_kv.take(), prev));
            field(wire.encoded_len() + now + prev)
        };
        self.events.iter().map(event).sum()
    }
}
