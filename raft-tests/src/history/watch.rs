//! Defines the record of a watch: its request and all its responses.

use kv_client::WatchRequest;
use kv_types::{Event, Revision};

use super::Timestamp;

/// One watch stream.
#[derive(Debug, Clone)]
pub struct WatchHistory {
    /// The client's id.
    pub client: u64,
    /// When the request was sent.
    pub requested_at: Timestamp,
    /// The request. A `start_revision` of 0 starts after the current revision.
    pub request: WatchRequest,
    /// When the store confirmed the watch, and the revision in that confirmation. `None` if no confirmation arrived.
    pub created: Option<(Timestamp, Revision)>,
    /// The responses, in order of arrival.
    pub responses: Vec<WatchResponse>,
}

/// One response on a watch stream.
#[derive(Debug, Clone)]
pub struct WatchResponse {
    /// When the response arrived.
    pub received_at: Timestamp,
    /// The response body.
    pub message: WatchMessage,
}

/// The body of a watch response.
#[derive(Debug, Clone)]
pub enum WatchMessage {
    /// A batch of events. Every event up to `revision` has now been delivered.
    Events {
        /// The header's revision.
        revision: Revision,
        /// The changes, in order.
        events: Vec<Event>,
    },
    /// A progress notification.
    Progress {
        /// Every event up to this revision has been delivered.
        revision: Revision,
    },
    /// The store cancelled the watch, because the revisions that it needs are compacted.
    Compacted {
        /// The compact revision.
        compact_revision: Revision,
    },
    /// The watch ended for another reason: the client closed it, or the stream failed permanently.
    Closed(String),
}

impl WatchHistory {
    /// Every delivered event, in order.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.responses.iter().flat_map(|response| match &response.message {
            WatchMessage::Events { events, .. } => events.as_slice(),
            WatchMessage::Progress { .. } | WatchMessage::Compacted { .. } | WatchMessage::Closed(_) => &[],
        })
    }

    /// The first revision that the watch must deliver. With `start_revision` 0, it is unknown until `created` is set.
    pub fn first_revision(&self) -> Option<Revision> {
        match self.request.start_revision {
            0 => self.created.map(|(_, revision)| revision + 1),
            start => Some(start),
        }
    }
}
