//! Searches the logs of a test's processes for faults of the product that the test's assertions can miss.
//!
//! A process retries a denied request and a failed round, so a missing permission shows only as a delay, or not at all.
//! Every harness therefore calls [`OwnFaults::check`] when its cluster ends.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use crate::sandbox;

const DENIED: &str = "request denied";
/// The roles of the tests' own clients. A denial of any other client counts, also of one without a credential.
const USER_ROLES: [&str; 4] = ["admin", "submitter", "viewer", "store-user"];
/// What the reconcilers and a node's background tasks log when they fail.
const FAILURES: [&str; 6] = [
    "reconciler round failed",
    "reconciler failed on a record",
    "package garbage collection failed",
    "the package agent failed",
    "failed to list the packages on disk",
    " panicked",
];
/// The errors of a call that the store did not serve.
const OUTAGE: [&str; 4] = [
    "the store is unavailable",
    "no response from the store",
    "the metastore is unavailable",
    "no response from the metastore",
];
/// How many rounds of one reconciler may find no store without an injected outage. A busy machine causes an election or
/// a timeout now and then. A process logs an equal warning three times before it suppresses it.
const STALLED_ROUNDS: usize = 2;
/// Starts the line that a process prints when it serves. Until then, its replicas may be starting too.
const READY: &str = "ready ";
const INCOMPLETE_SANDBOX: &str = "jobs are not fully isolated";
const SANDBOX_OFF: &str = "job.sandbox.mode is off";

/// The faults that a test injects, and the check that the logs show no others.
#[derive(Debug, Default)]
pub struct OwnFaults {
    injected: Mutex<Injected>,
}

#[derive(Debug, Default)]
struct Injected {
    has_outage: bool,
    texts: Vec<String>,
}

impl OwnFaults {
    /// Declares that the test causes the denials and failures whose log lines contain `text`.
    pub fn injects(&self, text: &str) {
        assert!(!text.trim().is_empty(), "an empty text would match every fault");
        self.injected.lock().expect("no holder panics").texts.push(text.to_owned());
    }

    /// Declares that the test makes the store unavailable, so any number of rounds may fail for that reason.
    pub fn injects_outage(&self) {
        self.injected.lock().expect("no holder panics").has_outage = true;
    }

    /// Declares that the test's nodes run jobs without a sandbox. `why` documents the call.
    pub fn runs_without_sandbox(&self, why: &str) {
        assert!(!why.trim().is_empty(), "a test without the sandbox must say why");
        self.injects(SANDBOX_OFF);
    }

    /// Checks logs, given as names and contents. The error lists the faults that the test did not inject.
    ///
    /// An incomplete sandbox is a fault if this machine allows a complete one, and is otherwise reported as a skip.
    pub fn check(&self, logs: &BTreeMap<String, String>) -> Result<(), String> {
        let injected = self.injected.lock().expect("no holder panics");
        let mut faults: Vec<_> = logs
            .iter()
            .flat_map(|(name, log)| injected.faults_in(log).into_iter().map(move |line| (name, line)))
            .collect();
        let is_host_limit = |line: &str| line.contains(INCOMPLETE_SANDBOX) && !line.contains(SANDBOX_OFF);
        if faults.iter().any(|(_, line)| is_host_limit(line)) && sandbox::is_unavailable() {
            faults.retain(|(_, line)| !is_host_limit(line));
        }
        if faults.is_empty() {
            return Ok(());
        }
        let lines: Vec<_> = faults.iter().map(|(name, line)| format!("{name}: {line}")).collect();
        Err(format!(
            "the logs show faults that the test did not inject. Fix the product, or declare them with `injects`:\n{}",
            lines.join("\n")
        ))
    }

    /// Panics if [`Self::check`] fails, unless the test is failing already. For a `drop`.
    pub fn assert_none(&self, logs: &BTreeMap<String, String>) {
        match self.check(logs) {
            Ok(()) => {}
            Err(faults) if std::thread::panicking() => eprintln!("{faults}"),
            Err(faults) => panic!("{faults}"),
        }
    }
}

impl Injected {
    fn faults_in<'a>(&self, log: &'a str) -> Vec<&'a str> {
        let mut without_store = BTreeMap::<_, Vec<_>>::new();
        let mut faults = Vec::new();
        for line in log.lines().filter(|line| !self.texts.iter().any(|text| line.contains(text))) {
            let is_failure = FAILURES.iter().any(|text| line.contains(text));
            let is_own_denial =
                line.contains(DENIED) && !field(line, "role").is_some_and(|role| USER_ROLES.contains(&role));
            if line.starts_with(READY) {
                without_store.clear();
            } else if is_failure && OUTAGE.iter().any(|text| line.contains(text)) {
                without_store.entry(field(line, "reconciler")).or_default().push(line);
            } else if is_failure || is_own_denial || line.contains(INCOMPLETE_SANDBOX) {
                faults.push(line);
            }
        }
        if !self.has_outage {
            faults
                .extend(without_store.into_values().filter(|rounds| rounds.len() > STALLED_ROUNDS).flatten());
        }
        faults
    }
}

/// Returns a string field of a line in the text or JSON format.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) =
        line.split_once(&format!(" {name}=\"")).or_else(|| line.split_once(&format!("\"{name}\":\"")))?;
    rest.split('"').next()
}

/// Reads the files `*.log` of a directory, by name.
pub fn logs_in(directory: &Path) -> BTreeMap<String, String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let logs = entries.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "log"));
    let read = |entry: std::fs::DirEntry| {
        let content = std::fs::read(entry.path()).unwrap_or_default();
        (entry.file_name().to_string_lossy().into_owned(), String::from_utf8_lossy(&content).into_owned())
    };
    logs.map(read).collect()
}
