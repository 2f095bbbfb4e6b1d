//! Tests malicious and malformed uploads, sent as raw bytes over a socket. Each must be rejected with a reason, write no
//! file outside its directory, and leave nothing behind. The dispatcher must keep serving.

mod archives;
mod framing;
mod jars;
mod lists;
mod names;
mod rig;
