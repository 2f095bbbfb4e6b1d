//! Tests what the repository ships: generated files, the example JAR, the systemd units and the binaries' features.

mod features;
mod generated;
mod hello;
mod systemd;
