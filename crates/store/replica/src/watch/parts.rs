//! Sends one large revision in parts, each read from the history when the client has received the one before.
//!
//! The stream holds only a position in the revision meanwhile, so it need not wait until the budget covers all of it. The
//! client still gets one message: protobuf concatenates fields, and only the total length must be known in advance. A watch
//! that has asked for fragments gets each part as a fragment.
//!
//! If the revision is compacted meanwhile, the stream ends in the middle of the message, which its client discards.

use std::sync::Arc;

use etcd_api::convert::event_to_wire;
use etcd_api::pb::etcdserverpb::WatchResponse;
use futures_util::{StreamExt as _, stream};
use kv_types::Revision;
use prost::Message as _;
use state_machine::Unloaded;
use tonic::Status;

use super::budget::{Account, Budget, FREE_BYTES};
use super::hub::History;
use super::outbox::{Part, Parts, WatchSpec};
use super::step::Step;
use super::stream::StreamEnv;

/// The most events that are read from the history at a time. About as many of the smallest fit into a part.
const READ_EVENTS: usize = 256;
/// Its code is `UNAVAILABLE`, after which etcd's clients resume their watches.
pub(super) const COMPACTED: &str = "metastore: a revision was compacted while this watch stream received it; resume \
                                    after the last revision received";

/// Returns the parts of `step`, whose events all belong to one revision. The parts refer to none of these events.
pub(super) fn split(
    env: &StreamEnv,
    account: Arc<Account>,
    spec: Arc<WatchSpec>,
    step: &Step,
    unloaded: &Unloaded,
) -> Parts {
    let revision = step.events.first().map_or(0, |event| event.kv.mod_revision);
    let head =
        WatchResponse { header: Some(env.headers.header(revision)), watch_id: spec.id, ..Default::default() };
    let cursor = Cursor {
        history: env.history.clone(),
        budget: env.hub.budget.clone(),
        account,
        spec,
        revision,
        position: 0,
        read_events: READ_EVENTS,
        events_left: step.events.len(),
        bytes_left: head.encoded_len() + step.encoded_len(unloaded),
        head,
    };
    let parts = stream::try_unfold(cursor, |mut cursor| async move {
        if cursor.events_left == 0 {
            return Ok(None);
        }
        Ok::<_, Status>(Some((cursor.next_part().await?, cursor)))
    });
    Parts(parts.boxed())
}

struct Cursor {
    history: Arc<dyn History>,
    budget: Arc<Budget>,
    account: Arc<Account>,
    spec: Arc<WatchSpec>,
    revision: Revision,
    /// The position of the next event among all events of the revision.
    position: usize,
    /// How many events to read next. It follows the size of the parts, so that few events are built in vain.
    read_events: usize,
    events_left: usize,
    /// What the message still lacks, unless it is sent in fragments.
    bytes_left: usize,
    /// The next part without its events. Only the first part of a message has a header and a watch id.
    head: WatchResponse,
}

impl Cursor {
    async fn next_part(&mut self) -> Result<Part, Status> {
        let mut share = None;
        let (step, unloaded) = loop {
            // Many events may belong to other ranges.
            tokio::task::coop::consume_budget().await;
            let (step, unloaded) = self.read()?;
            self.read_events = READ_EVENTS.min(2 * step.groups);
            if step.bytes > FREE_BYTES && share.is_none() {
                let bytes = step.bytes;
                // No share covers the event while this waits.
                drop((step, unloaded));
                share = Some(self.budget.take(bytes, &self.account).await);
                continue;
            }
            self.position += step.groups;
            if !step.events.is_empty() {
                break (step, unloaded);
            }
        };
        let events =
            if step.stored_bytes > 0 { self.history.load(step.events, unloaded).await? } else { step.events };
        self.events_left = self.events_left.saturating_sub(events.len());
        let is_last = self.events_left == 0;
        let events = events.iter().map(|event| event_to_wire(event, true)).collect();
        let hold = share.map(|share| self.account.hold(share));
        if self.spec.fragment {
            let response = WatchResponse { events, fragment: !is_last, ..self.head.clone() };
            return Ok(Part {
                message_bytes: Some(response.encoded_len()),
                response,
                ends_message: true,
                hold,
            });
        }
        let response = WatchResponse { events, ..std::mem::take(&mut self.head) };
        let message_bytes = response.header.is_some().then_some(self.bytes_left);
        // A compaction at this very revision removes the previous values, so the rest falls short of the announced length.
        let bytes_left = self.bytes_left.checked_sub(response.encoded_len());
        self.bytes_left = bytes_left.filter(|left| is_last == (*left == 0)).ok_or_else(compacted)?;
        Ok(Part { response, message_bytes, ends_message: is_last, hold })
    }

    /// Selects the next events that need no share together, or else one event.
    fn read(&self) -> Result<(Step, Unloaded), Status> {
        let mut unloaded = Unloaded::default();
        let positions = self.position..self.position + self.read_events;
        let events = self.history.events_in_memory(self.revision, positions, &mut unloaded);
        let events = events.ok().filter(|events| !events.is_empty()).ok_or_else(compacted)?;
        Ok((Step::select(events.chunks(1), &self.spec, &unloaded, FREE_BYTES), unloaded))
    }
}

fn compacted() -> Status {
    Status::unavailable(COMPACTED)
}
