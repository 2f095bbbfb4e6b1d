//! Tests the node's Java and each Flink, and reports in the node's record what does not start, so that jobs go elsewhere.
//!
//! A test runs when the node starts, after a job has failed quickly, and repeatedly while it fails. No job's start waits
//! for one. [`crate::engine::self_test`] has the tests themselves.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::session::ActiveSession;
use futures_util::future::join_all;
use records::keys::NodeKey;
use records::record::Fault;
use records::{Plan, Scope, View, nodes};
use retry_policy::Policy;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::engine::flink::installations::{line_of, old_plugin};
use crate::engine::process::find_program;
use crate::engine::self_test::{Subject, Verdict, without_numbers};
use crate::state::NodeState;
use crate::state::self_tests::SelfTest;

/// The delays between the tests of something that is broken.
const RETEST: Policy = Policy::new(Duration::from_secs(2), Duration::from_secs(20));
const CHECK_PLUGINS_EVERY: Duration = Duration::from_secs(30);

/// Runs the tests for as long as the node runs.
pub(super) async fn run(node: Arc<NodeState>) -> ! {
    // A node may have six installations, and the test of each starts three JVMs.
    let flink_turn = Mutex::new(());
    let tests = join_all(node.self_tests.tests.iter().map(|test| keep_tested(&node, test, &flink_turn)));
    tokio::join!(check_plugins(&node), tests).0
}

async fn keep_tested(node: &NodeState, test: &SelfTest, flink_turn: &Mutex<()>) -> ! {
    let (subject, work_dir) = (&test.subject, node.jobs_dir.parent().unwrap_or(&node.jobs_dir));
    let (mut wanted, mut backoff) = (test.wanted_since.subscribe(), RETEST.start());
    loop {
        let turn = if matches!(subject, Subject::Java) { None } else { Some(flink_turn.lock().await) };
        let began = Instant::now();
        let verdict = subject.test(&node.options, work_dir).await;
        drop(turn);
        let is_broken = record(node, subject, &verdict).await;
        test.latest.send_replace(Some((began, verdict)));
        if !is_broken {
            backoff.reset();
        }
        tokio::select! {
            _ = wanted.wait_for(|since| *since > began) => {}
            () = sleep(backoff.next_delay()), if is_broken => {}
        }
    }
}

/// Adds a result to the findings. Returns true if the subject counts as broken.
async fn record(node: &NodeState, subject: &Subject, verdict: &Verdict) -> bool {
    let (fault, findings) = (subject.fault(), &node.self_tests.findings);
    let text = match verdict {
        Verdict::Passed => None,
        Verdict::Failed(failure) => Some(failure.text.clone()),
        Verdict::Unknown(reason) => {
            tracing::info!(test = %fault, reason, "the self-test has no result; keeping the previous one");
            return findings.borrow().faults.get(&fault).is_some_and(Option::is_some);
        }
    };
    let (program, is_broken) = (node.options.config.java.clone(), text.is_some());
    let java = blocking(move || find_program(&program).ok().map(|path| path.display().to_string())).await;
    findings.send_if_modified(|findings| {
        let has_java_moved = fault == Fault::JAVA && findings.java != java;
        if has_java_moved {
            findings.java = java;
        }
        let has_fault_changed = note(findings.faults.entry(fault.clone()).or_default(), &fault, text);
        has_java_moved || has_fault_changed
    });
    is_broken
}

/// Replaces the text of a fault, unless only its numbers differ, such as a process id. Returns true after a change.
fn note(known: &mut Option<String>, fault: &Fault, text: Option<String>) -> bool {
    if known.as_deref().map(without_numbers) == text.as_deref().map(without_numbers) {
        return false;
    }
    match &text {
        Some(text) => tracing::warn!(%fault, "this node {text}"),
        None => tracing::info!(%fault, "the fault is repaired"),
    }
    *known = text;
    true
}

/// Reports an old plugin, which keeps new processes of applications from the node. Those that run are not affected.
async fn check_plugins(node: &NodeState) -> ! {
    let config = &node.options.config;
    let homes = config.flink_other_homes.iter().map(PathBuf::from).chain([config.flink_home.clone()]);
    let homes = Vec::from_iter(homes.filter(|home| !home.as_os_str().is_empty()));
    while !homes.is_empty() {
        for home in homes.clone() {
            let found = blocking(move || Some((line_of(&home).ok()?, old_plugin(&home)))).await;
            let Some((line, text)) = found else { continue };
            let fault = Fault::old_plugin(&line);
            let findings = &node.self_tests.findings;
            findings.send_if_modified(|findings| {
                note(findings.faults.entry(fault.clone()).or_default(), &fault, text)
            });
        }
        sleep(CHECK_PLUGINS_EVERY).await;
    }
    std::future::pending().await
}

/// Keeps the findings in the record of a session, until it is dropped. It writes only when they change.
pub(super) async fn report(node: Arc<NodeState>, session: ActiveSession) {
    let key = NodeKey::new(&session.me.node);
    let mut findings = node.self_tests.findings.subscribe();
    loop {
        let current = findings.borrow_and_update().clone();
        let record = |view: &View| {
            let Some(mut own) = view.get(&key)?.map(|found| found.value) else {
                return Ok(Plan::already(()));
            };
            current.apply_to(&mut own);
            nodes::update(view, &session.me, &own)
        };
        if let Err(rejection) = session.commit(&*node.kv, &Scope::default().and_key(&key), record).await {
            tracing::debug!(%rejection, "failed to record the results of the self-tests");
        }
        if findings.changed().await.is_err() {
            return;
        }
    }
}
