//! Tests `run describe` and `run submit --follow` on a job whose nodes are killed.

use std::io::{BufReader, Read as _};

use serde_json::{Value, json};

use crate::{
    exit,
    process_cluster::{FakeJob, ProcessCluster, Submission, assert_exit, read_line, write_atomically},
    user::User,
};

/// Returns the lines of a section, without its heading, with single spaces between words.
fn section(text: &str, heading: &str) -> Vec<String> {
    let lines = text.lines().skip_while(|line| !line.starts_with(heading)).skip(1);
    lines
        .take_while(|line| !line.is_empty())
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}

#[test]
fn a_job_whose_node_is_killed_twice_shows_three_attempts_with_their_causes() {
    let mut cluster = ProcessCluster::start();
    // Each attempt prints its number and waits for this file. It then copies the file to stderr, and exits with code 3.
    let error_file = cluster.path("last words");
    let submission = Submission::new("moved", FakeJob::WaitsThenFails(&error_file)).flags(&["--follow"]);
    let mut follower = cluster.spawn(&submission.words());
    let mut stdout = BufReader::new(follower.stdout.take().unwrap());
    let mut nodes: Vec<String> = Vec::new();
    // Kill the node of each of the first two attempts. The cluster has two nodes, so the first node is restarted for
    // the third attempt.
    for attempt in 1..=3 {
        assert_eq!(read_line(&mut stdout), format!("attempt {attempt}\n"));
        cluster.wait_for_job_state("moved", "RUNNING");
        let node = cluster.ctl.json(&["job", "status", "moved"])["node"].as_str().unwrap().to_owned();
        if attempt == 2 {
            cluster.processes.restart(&nodes[0]);
        }
        if attempt < 3 {
            cluster.processes.kill(&node);
        }
        nodes.push(node);
    }
    // The error message has a terminal escape sequence, which must be neutralised in the verdict and the description.
    write_atomically(&error_file, "disk \u{1b}[2Jfull\n\tat Main.main\n");
    assert_eq!(stdout.read_to_end(&mut Vec::new()).unwrap(), 0, "stdout has only the job's output");
    let verdict = format!("FAILED: exit code 3: disk  [2Jfull (attempt 3 on node {})\n", nodes[2]);
    assert_exit(
        "--follow",
        &follower.wait_with_output().unwrap(),
        exit::JOB_FAILED,
        &format!("\tat Main.main\n{verdict}"),
    );

    // Kill the last attempt's node too, so that the description can come only from the store.
    cluster.processes.kill(&nodes[2]);
    let through_dispatcher = User::new().run(&format!("{} run describe moved", cluster.via_dispatcher()));
    for text in [cluster.ctl.ok(&["run", "describe", "moved"]), through_dispatcher.stdout] {
        assert!(text.starts_with(&verdict) && !text.contains('\u{1b}'), "{text}");
        let attempts = section(&text, "Attempts");
        let timeline = section(&text, "Timeline").join("\n");
        assert_eq!(attempts.len(), 4, "a header and three rows: {text}");
        let mut later_events = timeline.as_str();
        for (number, node) in (1..).zip(&nodes) {
            let row: &str = &attempts[number];
            let (state, cause) = match number {
                3 => ("failed", "exit code 3: disk [2Jfull".to_owned()),
                _ => ("lost", format!("node {node} died or lost its lease")),
            };
            assert!(row.starts_with(&format!("{number} {node} ")), "{text}");
            // A node that is lost reports no peak memory and no CPU time.
            let usage = if number == 3 { "" } else { "- - " };
            assert!(row.contains(&format!(" {state} {usage}")) && row.ends_with(&cause), "{text}");
            for event in [format!("attempt {number} started on node {node}"), format!("{state}: {cause}")] {
                let Some((_, after_event)) = later_events.split_once(&event) else {
                    panic!("{event} is missing or out of order in:\n{text}")
                };
                later_events = after_event;
            }
        }
        assert!(
            text.contains("Failure: MAIN_FAILED, exit code 3\n  disk \\u{1b}[2Jfull\n      at Main.main\n"),
            "{text}"
        );
        assert_eq!(section(&text, "End of stdout (attempt 3)"), ["attempt 3"], "{text}");
        assert!(!text.contains("End of stderr"), "the failure section already shows stderr: {text}");
    }
    let described = cluster.ctl.json(&["job", "describe", "moved"]);
    let attempts = described["history"]["attempts"].as_array().unwrap();
    assert_eq!(
        attempts.iter().map(|attempt| attempt["outcome"].clone()).collect::<Value>(),
        json!(["lost", "lost", "failed"])
    );
    assert_eq!(described["lastFailure"]["stdout"], "attempt 3\n");
    // With the node down, `run logs` shows the end of the output that is kept in the store: the 10 bytes of "attempt 3\n".
    cluster.expect("run logs moved", exit::OK, "showing only the stored tail (10 of 10 bytes)");
    assert_eq!(cluster.ctl.ok(&["run", "logs", "moved"]), "attempt 3");
}
