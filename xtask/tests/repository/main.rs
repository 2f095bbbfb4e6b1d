//! Tests what the repository ships: generated files, the example JAR, the systemd units, the AppArmor profile and the
//! binaries' features. Also tests the time limits of tests and of CI, and the result of CI.

mod apparmor;
mod ci_result;
mod features;
mod generated;
mod hello;
mod systemd;
mod time_limits;
