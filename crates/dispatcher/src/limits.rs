//! Every limit of the dispatcher in one place, with its reason.

use std::time::Duration;

pub use cluster_member::node_api::{
    DEPLOY_DEADLINE, NODE_CONNECT_TIMEOUT as NODE_CONNECT, NODE_RESPONSE_TIMEOUT as NODE_ANSWER,
};
pub use cluster_member::reconciler::RECONCILE_EVERY;

/// A JSON body, blanks and escapes included.
pub const MAX_JSON_BYTES: usize = 1 << 20;

/// What a request states of a run, as the store keeps it. One transaction writes it up to three times (the run, and the
/// job, in which the entry class is also the name), together with what the records grow by: attempts, the end of the
/// output, packages. The store takes 1.5 MiB in one.
pub const MAX_STATED_BYTES: usize = 384 << 10;

/// A text part of a multipart body, the JSON part included.
pub const MAX_TEXT_PART_BYTES: usize = MAX_JSON_BYTES;

/// Parts of one multipart body.
pub const MAX_PARTS: usize = 64;

/// An uploading client that sends nothing for so long is given up.
pub const UPLOAD_IDLE: Duration = Duration::from_secs(60);

/// One read of the store on behalf of a request.
pub const STORE_DEADLINE: Duration = Duration::from_secs(10);

/// A guarded transaction on behalf of a request, with every repeat and every new plan.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(30);

/// A node that reads a package again answers within so long, and the time that its bytes take at
/// [`CHECK_BYTES_PER_SECOND`].
pub const CHECK_ANSWER: Duration = Duration::from_secs(30);

/// What a node reads in a second at least: a slow disk that has other things to do.
pub const CHECK_BYTES_PER_SECOND: u64 = 16 << 20;

/// However large a package is, a node that reads it again is not waited for any longer.
pub const CHECK_LONGEST: Duration = Duration::from_secs(1800);

/// Longest time that a request may ask for with `timeout_ms`.
pub const LONGEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// Longest time that a request may ask for with `wait`: proxies give a silent connection up after a few minutes.
pub const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// Records read at once for a list: one page at least, and never the store's largest answer.
pub const LIST_PIECE: usize = 1000;

/// How long a request waits for this dispatcher's registration.
pub const SESSION_WAIT: Duration = Duration::from_secs(5);

/// How long `POST /jars/:jarid/run` waits for main() to make the job; the job goes on beyond it.
pub const SYNC_RUN_WAIT: Duration = Duration::from_secs(600);

/// How long a DELETE of a run waits for the kill before it answers 202.
pub const CANCEL_WAIT: Duration = Duration::from_secs(20);

/// A placed job that its node has not claimed for so long is placed again.
pub const CLAIM_WITHIN: Duration = Duration::from_secs(2);

/// A dispatcher places the job of another dispatcher's run if that one has not after so long.
pub const STEP_IN_AFTER: Duration = Duration::from_secs(1);
