//! Tests tables, colour, `--watch` and progress on a pseudo-terminal and in a pipe.

use console::{measure_text_width, strip_ansi_codes};
use serde_json::{Value, json};

use crate::{
    exit, lone,
    pty::{Session, Size},
    test_cluster::TestCluster,
    user::{User, closed_port},
};

/// The escape sequences that start and end each redraw of a terminal.
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_BELOW: &str = "\x1b[J";
/// The escape sequence that clears a progress line.
const ERASE_LINE: &str = "\x1b[2K";

/// Runs `test` with the flag that selects a new replica.
async fn with_replica(test: fn(&str)) {
    let (_dir, replica) = lone::replica().await;
    let flag = format!("--endpoints {}", replica.client_addr());
    tokio::task::spawn_blocking(move || test(&flag)).await.unwrap();
    replica.shutdown().await;
}

/// Writes a node record, whose row in `node list` is wider than 80 columns.
fn add_node(store: &str, name: &str, version: &str) {
    let started = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000;
    let node = json!({
        "v": 1, "roles": ["jobmaster"], "boot": "b", "node_address": "10.0.0.5:6123", "version": version,
        "started_at_ms": started, "capabilities": ["checks", "flink-client", "flink-scripts", "port-range"],
    });
    User::new().expect(&format!("{store} put /node/{name} {node}"), exit::OK, "OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_fits_a_terminal_and_is_complete_in_a_pipe() {
    with_replica(|store| {
        // Each character of this version is two columns wide.
        add_node(store, "n1", "日本語の版");
        add_node(store, "n2", "0.7.0");
        let list = |variables: &str, columns| {
            Session::on_terminal(&format!("{variables} {store} node list"), Size { columns, rows: 24 })
                .until_line_with("n2")
        };
        // An empty `NO_COLOR` leaves colour on. `NO_COLOR=1` and `TERM=dumb` turn it off.
        let coloured = list("NO_COLOR=", 80);
        let green_alive = "\x1b[32malive\x1b[0m";
        assert!(coloured.contains(green_alive), "{coloured:?}");
        let narrow = list("NO_COLOR=1", 80);
        assert!(narrow.lines().all(|line| measure_text_width(line) <= 80), "{narrow}");
        assert!(narrow.contains("10.0.0.5:6123") && !narrow.contains("CAPABILITIES"), "{narrow}");

        // A pipe and a wide terminal get every column, and the columns stay aligned despite the double-width characters.
        let piped = Session::on_pipe(&format!("COLUMNS=40 {store} node list")).until_line_with("n2");
        let wide = list("TERM=dumb", 200);
        for table in [&piped, &wide] {
            assert!(table.contains("checks,flink-client,flink-scripts,port-range"), "{table}");
            let header_offset = table.find("STATE").unwrap();
            let state_offset = |row: &str| measure_text_width(row.split("alive").next().unwrap());
            let row_offsets: Vec<_> = table.lines().skip(1).map(state_offset).collect();
            assert_eq!(row_offsets, [header_offset, header_offset], "{table}");
        }
        assert!(![narrow, piped, wide].concat().contains('\x1b'), "only the first table has colour");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_redraws_a_terminal_and_appends_changes_to_a_pipe() {
    with_replica(|store| {
        add_node(store, "n1", "1");
        let line = format!("{store} node list --watch");
        let mut table = Session::on_pipe(&line);
        let mut json_lines = Session::on_pipe(&format!("{line} -o json"));
        table.until_line_with("n1");
        json_lines.until_line_with("n1");
        // Wait for three redraws on a terminal. Meanwhile the piped commands poll too, but must print nothing, because
        // only the age has changed.
        let mut terminal = Session::on_terminal(&line, Size { columns: 80, rows: 4 });
        terminal.until(|text| text.matches(ERASE_BELOW).count() >= 3);
        add_node(store, "n2", "1");
        let printed = table.until_line_with("n2");
        assert_eq!(printed.matches("NODE").count(), 2, "the first table, and one for the change: {printed}");
        assert!(!printed.contains('\x1b'), "{printed}");
        let node_count = |line: &str| serde_json::from_str::<Vec<Value>>(line).unwrap().len();
        let nodes_per_line: Vec<_> = json_lines.until_line_with("n2").lines().map(node_count).collect();
        assert_eq!(nodes_per_line, [1, 2]);

        // A third node no longer fits into the terminal's four rows.
        add_node(store, "n3", "1");
        let printed = terminal.until_line_with("2 more lines do not fit");
        let frame = printed.split(CURSOR_HOME).find(|frame| frame.contains("do not fit")).unwrap();
        let line_starts: Vec<_> =
            frame.lines().map(|line| strip_ansi_codes(line).chars().take(2).collect::<String>()).collect();
        // The frame has the header ("NODE"), the first node, and the note ("2 more lines").
        assert_eq!(line_starts[..3], ["NO", "n1", "2 "], "{frame:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reports_an_outage_and_continues() {
    let (_dir, replica) = lone::replica().await;
    let line = format!("--endpoints {} node list --watch", replica.client_addr());
    let mut watch = Session::on_pipe(&line);
    tokio::task::block_in_place(|| watch.until_line_with("NODE"));
    replica.shutdown().await;
    assert!(watch.until_line_with("warning: ").contains("; retrying"));
    // A watch that never reached the store fails instead.
    User::new().expect(
        &format!("--endpoints {} node list --watch", closed_port()),
        exit::UNAVAILABLE,
        "cannot reach",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn package_progress_is_one_line_on_a_terminal_and_events_in_a_pipe() {
    let cluster = TestCluster::start().await;
    let nodes = vec![cluster.start_node("n1").await];
    let file = cluster.dir.path().join("a.jar");
    let create = |version: &str| {
        std::fs::write(&file, version).unwrap();
        format!("{} icp create lib:{version} {}", cluster.via_store(), file.display())
    };
    tokio::task::block_in_place(|| {
        let printed =
            Session::on_terminal(&create("1"), Size { columns: 80, rows: 24 }).until_line_with("lib:1 READY");
        let (progress, after) = printed.rsplit_once(ERASE_LINE).expect(&printed);
        assert!(progress.contains("lib:1: ") && !printed.contains("\"event\""), "{printed:?}");
        assert!(!after.contains("lib:1: n1"), "the progress line is cleared: {printed:?}");
        // `UploadNewICPDone` is the event for a node that has finished its copy.
        let printed = Session::on_pipe(&create("2")).until_line_with("lib:2 READY");
        assert!(printed.contains("UploadNewICPDone") && !printed.contains(['\x1b', '\r']), "{printed:?}");
    });
    crate::test_cluster::stop_all(cluster, nodes).await;
}
