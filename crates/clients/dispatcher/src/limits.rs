//! Defines the dispatcher's limits and timeouts.

use std::time::Duration;

pub use client_runtime::node_api::{
    CREATE_DEADLINE, NODE_CONNECT_TIMEOUT as NODE_CONNECT, NODE_RESPONSE_TIMEOUT as NODE_ANSWER,
};
pub use client_runtime::reconciler::RECONCILE_EVERY;
pub(crate) use records::jobs::STATUS_DELAY;
pub use records::jobs::{CLAIM_WITHIN, STEP_IN_AFTER};

/// The maximum size of a JSON body, including white space and escapes.
pub(crate) const MAX_JSON_BYTES: usize = 1 << 20;

/// The maximum size of a run request in its stored form. One transaction, of at most 1.5 MiB, writes it up to three
/// times: in the run, and in the job, where the entry class is also the name. The rest is left for what the records
/// gain later: attempts, the tail of the output, and packages.
pub const MAX_STATED_BYTES: usize = 384 << 10;

/// The maximum size of a text part in a multipart body, including the JSON part.
pub(crate) const MAX_TEXT_PART_BYTES: usize = MAX_JSON_BYTES;

/// The maximum number of parts in a multipart body.
pub const MAX_PARTS: usize = 64;

/// The timeout for reading a JSON or text body from a client.
pub(crate) const UPLOAD_IDLE: Duration = Duration::from_secs(60);

/// The deadline of one read from the store on behalf of a request.
pub const STORE_DEADLINE: Duration = Duration::from_secs(10);

/// The deadline of a transaction on behalf of a request, including all retries and replanning.
pub(crate) const WRITE_DEADLINE: Duration = Duration::from_secs(30);

/// The base timeout for a node to verify a package. The time to read the package at [`CHECK_BYTES_PER_SECOND`] is
/// added.
pub(crate) const CHECK_ANSWER: Duration = Duration::from_secs(30);

/// The minimum read throughput that is assumed for a node: that of a slow, busy disk.
pub(crate) const CHECK_BYTES_PER_SECOND: u64 = 16 << 20;

/// The upper limit of the default timeout for verifying a package, whatever its size.
pub(crate) const CHECK_LONGEST: Duration = Duration::from_secs(1800);

/// Returns how long a job's local file is kept without a job, given `icp.grace`. Its submission may still be uploading other
/// files and the JAR.
pub(crate) fn file_grace(icp_grace: Duration) -> Duration {
    icp_grace.saturating_mul(60)
}

/// The maximum value of `timeout_ms`.
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// The maximum value of `wait`. Proxies close idle connections after a few minutes.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// The number of records in one read for a list. It covers a typical page and keeps the store's response small.
pub(crate) const LIST_PIECE: usize = 1000;

/// How long a request waits for this dispatcher's registration.
pub(crate) const SESSION_WAIT: Duration = Duration::from_secs(5);

/// How long `POST /jars/:jarid/run` waits for main() to create the job. The run continues after the timeout.
pub(crate) const SYNC_RUN_WAIT: Duration = Duration::from_secs(600);

/// How long the deletion of a run waits for its job to stop before it responds with 202.
pub(crate) const CANCEL_WAIT: Duration = Duration::from_secs(20);

/// How long a long poll relies on the watch cache before it opens a watch of its own. This bounds the delay that a
/// stalled cache can add.
pub(crate) const CACHED_WAIT: Duration = Duration::from_secs(1);

/// How long a token, the settings of its login and the teams are trusted without another read of the store.
pub(crate) const RIGHTS_MAX_AGE: Duration = Duration::from_millis(500);
