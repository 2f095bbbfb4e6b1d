//! Reads the text that users write: files in their encodings, YAML, network addresses, durations and sizes.

pub mod address;
pub mod duration;
pub mod size;
pub mod text;
pub mod yaml;
