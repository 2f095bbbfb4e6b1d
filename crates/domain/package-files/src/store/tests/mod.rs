//! Tests the store on a real file system, with access to the single steps of its operations.

mod blobs;
mod crashes;
mod modes;
mod orphans;
mod staging;
