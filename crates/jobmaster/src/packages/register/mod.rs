//! Registers files that are already stored on the nodes as a package, without transferring them.
//!
//! 1. The coordinator reserves the name in the store.
//! 2. Each target hashes its files, checks that none changed meanwhile, and records the digest of its manifest.
//! 3. If all live targets have the same digest, and it matches `expect`, the coordinator announces the manifest.
//! 4. Each target adopts its files. When all copies are PRESENT, the package becomes READY.
//!
//! If the coordinator dies, the same request resumes the registration on another node.

pub(crate) mod coordinator;
pub(crate) mod report;
pub(crate) mod target;
