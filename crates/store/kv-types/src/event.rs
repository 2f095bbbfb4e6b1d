//! Defines the events that a watch delivers.

use std::ops::Deref;
use std::sync::Arc;

use crate::kv::{KeyValue, Revision};

/// The type of change to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted, or its lease was revoked or expired. `kv` has only the key and the mod revision.
    Delete,
}

/// One change to one key. Its data is shared between all watchers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The type of change.
    pub kind: EventKind,
    /// The key's version after the change.
    pub kv: Arc<KeyValue>,
    /// The previous version, if there was one and it has not been compacted.
    pub prev: Option<Arc<KeyValue>>,
}

/// All changes of one revision, in the order of its operations. The keys of an expired lease are in key order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionEvents {
    /// The revision that made the changes.
    pub revision: Revision,
    /// The changes; never empty.
    pub events: Events,
}

/// An ordered list of events that is cheap to clone. A single event, the common case, is stored inline; several are
/// reference-counted.
#[derive(Clone)]
pub struct Events(Storage);

#[derive(Clone)]
enum Storage {
    One(Event),
    Many(Arc<[Event]>),
}

impl Deref for Events {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        match &self.0 {
            Storage::One(event) => std::slice::from_ref(event),
            Storage::Many(events) => events,
        }
    }
}

impl FromIterator<Event> for Events {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Self {
        let mut events = events.into_iter();
        let (first, second) = (events.next(), events.next());
        Self(match (first, second) {
            (Some(only), None) => Storage::One(only),
            (first, second) => Storage::Many(first.into_iter().chain(second).chain(events).collect()),
        })
    }
}

impl From<Vec<Event>> for Events {
    fn from(events: Vec<Event>) -> Self {
        events.into_iter().collect()
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Events {}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_what_they_were_made_of_and_one_needs_no_memory() {
        let event = |n| Event {
            kind: EventKind::Put,
            kv: Arc::new(KeyValue { version: n, ..KeyValue::default() }),
            prev: None,
        };
        for count in 0..4 {
            let made: Vec<Event> = (0..count).map(event).collect();
            let events = Events::from(made.clone());
            assert_eq!(*events, made);
            assert_eq!(matches!(events.0, Storage::One(_)), count == 1);
        }
        assert_eq!(size_of::<Events>(), size_of::<Event>());
    }
}
