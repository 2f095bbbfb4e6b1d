//! Implements the start scripts in the archive's `bin/`. Each checks its usage, and executes `metactl --script NAME`.
//!
//! That form bypasses metactl's own flags and variables. Errors start with the script's name, as its users expect.

mod cluster;
mod jobmaster;
mod process;
mod restore;

use std::ffi::OsString;
use std::io::{self, Write as _};

use ctl_client::exit::{Failure, OK};

use crate::installation::{Entry, Home, Output, absolute_path, in_parallel, variable};

/// Runs a script and returns its exit code, if that is what the command line asks for.
pub fn run_script_if_requested(args: &[OsString]) -> Option<u8> {
    let args: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
    let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
    let [_, "--script", name, ref arguments @ ..] = args[..] else { return None };
    let home = Home {
        path: variable("METASTORE_HOME").unwrap_or_default().into(),
        named_directory: variable("METASTORE_SECURE_DIR").map(absolute_path),
        this_machine: Vec::new(),
    };
    let mut script = Script { name, home, failed: Vec::new() };
    let result = match (name, arguments) {
        ("start-cluster.sh", _) => cluster::start(&mut script, arguments),
        ("stop-cluster.sh", []) => cluster::stop(&mut script),
        ("jobmaster.sh", [verb, target @ ..]) => jobmaster::run(&mut script, verb, target.first().copied()),
        ("process.sh", _) => process::run(&script.home, arguments),
        _ => Err(Failure::usage("unknown script or arguments")),
    };
    let Err(failure) = result.and_then(|()| script.check()) else { return Some(OK) };
    say(format!("{name}: {failure}"));
    Some(failure.code)
}

/// A script that is running.
struct Script<'a> {
    name: &'a str,
    home: Home,
    /// The processes for which something has failed.
    failed: Vec<String>,
}

impl Script<'_> {
    /// Applies `work` to all entries at once, and prints the results in order. A failure does not stop the others.
    fn each<'e>(
        &mut self,
        entries: impl IntoIterator<Item = &'e Entry>,
        work: impl Fn(&Home, &Entry) -> Output + Sync,
    ) {
        let entries: Vec<_> = entries.into_iter().collect();
        for (entry, output) in entries.iter().zip(in_parallel(&entries, |entry| work(&self.home, entry))) {
            if !output.is_ok {
                say(format!("{}: {} on host {} failed:", self.name, entry.process.name, entry.process.host));
                self.failed.push(entry.process.name.clone());
            }
            relay(&output);
        }
    }

    fn check(&self) -> Result<(), Failure> {
        match self.failed.is_empty() {
            true => Ok(()),
            false => Err(Failure::failed(format!("failed: {}", self.failed.join(" ")))),
        }
    }
}

// A closed pipe must not leave a cluster half started, so these ignore errors.

fn print(line: impl std::fmt::Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn say(line: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

fn relay(output: &Output) {
    output.out.lines().for_each(print);
    output.err.lines().for_each(say);
}
