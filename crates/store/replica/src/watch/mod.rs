//! Delivers every change to its watches in order and exactly once, or cancels the watch explicitly.
//!
//! ```text
//!  apply --hook--> feed --> dispatcher --(hub lock)--> queue of each stream --> client
//!                               |                          ^
//!                               +-- a queue is full: the watch lags         |
//!                                       stream's control task reads history +
//! ```
//!
//! * The apply path only puts a batch into the feed, a bounded channel. If the feed is full, the batch is dropped;
//!   the dispatcher detects the gap in the revisions and reads it from the store's history.
//! * The dispatcher matches each event once per distinct key range, however many watches share it, and puts the
//!   shared result into each stream's bounded queue. It never waits for a stream.
//! * A watch whose event does not fit into its stream's queue *lags* and leaves the index. The stream's control task
//!   replays history at the client's pace, then rejoins the watch under the hub's lock. If that history has been
//!   compacted, the watch is canceled with `compact_revision`. No revision is ever skipped.
//! * A watch also lags if an event needs a value that is on disk. Its control task reads the value.
//! * All of a stream's responses pass through its one queue. So `created` precedes events, a progress notification
//!   follows every event that it covers, and `canceled` comes last.
//! * All streams share a memory budget. A watch also lags if its event gets no share. It then needs a share for only one
//!   event at a time, because a large revision is sent in parts. A stream whose client has stopped reading ends with an
//!   error when others need its share.
//! * Installing a peer's checkpoint is handled as one more gap.
//! * A watch gets no event that was written after its caller lost the permission. Permissions are checked after events
//!   are read and before they are queued: by the control task at each step of history, and by the dispatcher whenever
//!   users or roles have changed. The dispatcher makes a denied watch lag, so that its control task cancels it.

mod budget;
mod dispatch;
mod frames;
mod hub;
mod index;
mod outbox;
mod parts;
mod responses;
mod rights;
mod step;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use budget::Hold;
pub use dispatch::{Dispatcher, Feed, FeedItem};
pub(crate) use frames::{EmptyStream, stream_response, with_frames};
pub use hub::{AuthVersion, History, Hub};
pub(crate) use outbox::KeyFilter;
pub use responses::Responses;
pub(crate) use responses::StreamHandle;
pub(crate) use rights::Unrestricted;
pub(crate) use rights::WatchRights;
pub use stream::Headers;
pub(crate) use stream::{Converted, StreamEnv, serve_filtered};
