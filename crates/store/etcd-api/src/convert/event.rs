//! Converts watch events.

use kv_types::{Event, EventKind};

use super::BadResponse;
use super::kv::{key_value_from_wire, key_value_to_wire};
use crate::pb::mvccpb;
use crate::pb::mvccpb::event::EventType;

/// Converts an event to protobuf. The previous version is included only if `prev_kv` is set.
pub fn event_to_wire(event: &Event, prev_kv: bool) -> mvccpb::Event {
    let kind = match event.kind {
        EventKind::Put => EventType::Put,
        EventKind::Delete => EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(key_value_to_wire(&event.kv)),
        prev_kv: event.prev.as_deref().filter(|_| prev_kv).map(key_value_to_wire),
    }
}

/// Converts an event from protobuf. Fails if its type is unknown or its key is missing.
pub fn event_from_wire(event: mvccpb::Event) -> Result<Event, BadResponse> {
    let kind = match EventType::try_from(event.r#type) {
        Ok(EventType::Put) => EventKind::Put,
        Ok(EventType::Delete) => EventKind::Delete,
        Err(_) => return Err(BadResponse("a known event type")),
    };
    let kv = event.kv.ok_or(BadResponse("the event's key"))?;
    Ok(Event { kind, kv: key_value_from_wire(kv), prev: event.prev_kv.map(key_value_from_wire) })
}
