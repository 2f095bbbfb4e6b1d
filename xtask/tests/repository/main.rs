//! Tests what the repository ships: the example JAR, the systemd units and the binaries' features.

mod features;
mod hello;
mod systemd;
