//! Tests the output of jobs, also when it exceeds its size limit: following it, selecting it by time, and shipping it
//! with a real syslog-ng.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::process::{Child, Command};
use std::time::Duration;

use records::time::rfc3339;
use serde_json::Value;
use testkit::{Missing, eventually};

use crate::{
    exit,
    process_cluster::{FakeJob, ProcessCluster, Submission, read_line, words},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The variable with the path of `syslog-ng`.
const SYSLOG_NG: &str = "METASTORE_TEST_SYSLOG_NG";

fn start_with_64_kib_of_output() -> ProcessCluster {
    ProcessCluster::start_with(&[("job.output.max-bytes", "64KiB")])
}

/// Creates and opens the named pipe `input`. A [`FakeJob::WaitsFor`] on that pipe copies it to the job's stdout, and
/// ends when the returned file is dropped.
fn create_input_pipe(cluster: &ProcessCluster) -> File {
    testkit::sandbox::make_fifo(&cluster.path("input"));
    File::options().read(true).write(true).open(cluster.path("input")).unwrap()
}

/// Returns numbered lines that all have the same length.
fn lines(numbers: Range<usize>) -> String {
    numbers.map(|number| format!("line {number:06} of \"the\" job, é\n")).collect()
}

/// Returns the stdout of a command that succeeds.
fn stdout(cluster: &ProcessCluster, line: &str) -> String {
    let output = cluster.run(&words(line));
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until the output of the run `t` ends with `suffix`.
fn wait_for_output(cluster: &ProcessCluster, suffix: &str) {
    eventually(TIMEOUT, suffix, || {
        let output = cluster.run(&words("run logs t"));
        if output.stdout.ends_with(suffix.as_bytes()) { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

/// Waits for the start of a second, which is the precision of `--since`, and returns it.
fn next_second() -> String {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    std::thread::sleep(Duration::from_millis(1001 - now_ms % 1000));
    rfc3339(now_ms + 1000)
}

#[test]
fn output_is_selected_by_time_and_a_slow_follower_is_notified_of_dropped_bytes() {
    let cluster = start_with_64_kib_of_output();
    let mut job_stdout = create_input_pipe(&cluster);
    let submitted = cluster.run(&Submission::new("t", FakeJob::WaitsFor(&cluster.path("input"))).words());
    assert!(submitted.status.success(), "{submitted:?}");
    // `--since` shows a whole line if the line ends after the given time.
    job_stdout.write_all(b"old\nbegun ").unwrap();
    wait_for_output(&cluster, "begun ");
    let time = next_second();
    assert_eq!(stdout(&cluster, &format!("run logs t --since {time}")), "");
    let mut follower = cluster.spawn(&words(&format!("run logs t -f --since {time}")));
    let mut followed = BufReader::new(follower.stdout.take().unwrap());
    job_stdout.write_all(b"and ended\nnew\n").unwrap();
    assert_eq!([read_line(&mut followed), read_line(&mut followed)], ["begun and ended\n", "new\n"]);
    assert_eq!(stdout(&cluster, &format!("run logs t --since {time}")), "begun and ended\nnew\n");
    assert_eq!(stdout(&cluster, "run logs t --since 1h"), "attempt 1\nold\nbegun and ended\nnew\n");
    cluster.expect("run logs t --since yesterday", exit::USAGE, "expected an age such as 2h");

    // The test does not read from the follower now, so its pipe fills up and it falls behind by more than the limit.
    let flood = lines(0..100_000);
    job_stdout.write_all(flood.as_bytes()).unwrap();
    wait_for_output(&cluster, &lines(99_999..100_000));
    cluster.expect(&format!("run logs t --since {time}"), exit::OK, "bytes of output were dropped here");
    // These 1,700 lines of 29 bytes are about 48 KiB of the 64 KiB limit.
    assert!(
        stdout(&cluster, "run logs t").ends_with(&lines(98_300..100_000)),
        "three quarters of the limit hold the newest output"
    );
    // End the job. The bytes that the follower received, plus those reported as dropped, must equal the bytes written.
    drop(job_stdout);
    let mut rest = String::new();
    followed.read_to_string(&mut rest).unwrap();
    let notes = String::from_utf8(follower.wait_with_output().unwrap().stderr).unwrap();
    // The second word of each note is a number of dropped bytes.
    let dropped = notes.lines().map(|note| note.split(' ').nth(1).unwrap().parse::<usize>().expect(note));
    // If the rest of a partly read line is dropped, the follower ends that line with an extra line break.
    let line_length = lines(0..1).len();
    let (whole, cut): (Vec<_>, Vec<_>) =
        rest.split_inclusive('\n').partition(|text| text.len() == line_length);
    assert!(whole.is_sorted_by(|earlier, later| earlier < later), "a line is repeated");
    let not_dropped = flood.len() - dropped.sum::<usize>();
    let max_extra_line_breaks = notes.lines().count();
    assert!((not_dropped..=not_dropped + max_extra_line_breaks).contains(&rest.len()), "{notes}{cut:?}");
}

/// The reader pauses for longer than a request may take, as a pager does.
#[test]
fn a_reader_that_pauses_gets_all_output() {
    const LINES: u32 = 700_000;
    let cluster = ProcessCluster::start();
    cluster.expect_submit(&Submission::new("t", FakeJob::CountsTo(LINES)).flags(&["--wait"]), exit::OK, "");
    let expected: String = (1..=LINES).map(|number| format!("{number}\n")).collect();
    let readers = ["", " --follow"].map(|flag| {
        let mut reader = cluster.spawn(&words(&format!("--command-timeout 5s run logs t{flag}")));
        reader.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        reader
    });
    std::thread::sleep(Duration::from_secs(6));
    for reader in readers {
        let output = reader.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.stdout == expected.as_bytes()[1..], "got {} bytes", output.stdout.len());
    }
}

#[test]
fn since_reads_every_attempt_from_that_time_on() {
    let cluster = start_with_64_kib_of_output();
    // The file already exists, so each attempt fails at once. The job is restarted once.
    let error_file = cluster.path("error");
    fs::write(&error_file, "").unwrap();
    let submission = Submission::new("t", FakeJob::WaitsThenFails(&error_file))
        .flags(&["--wait"])
        .flags(&["-D", "restart-strategy.type=fixed-delay"])
        .flags(&["-D", "restart-strategy.fixed-delay.attempts=1"])
        .flags(&["-D", "restart-strategy.fixed-delay.delay=10ms"]);
    cluster.run(&submission.words());
    assert_eq!(stdout(&cluster, "run logs t"), "attempt 2\n");
    assert_eq!(stdout(&cluster, "run logs t --since 1h"), "attempt 1\nattempt 2\n");
    assert_eq!(stdout(&cluster, "run logs t --since 1h --attempt 1"), "attempt 1\n");
    assert_eq!(stdout(&cluster, &format!("run logs t --since {}", next_second())), "");
    cluster.expect("run logs t --since 1h --attempt 9", exit::NOT_FOUND, "no attempt 9");
}

/// A running syslog-ng, which is killed when it is dropped.
struct Shipper(Child);

impl Drop for Shipper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts syslog-ng with the configuration from `deploy/monitoring`, adapted to a node's directory and a loopback
/// target.
fn start_shipper(program: &OsStr, cluster: &ProcessCluster, node: &str, target: SocketAddr) -> Shipper {
    let shipped = include_str!("../../../../../deploy/monitoring/syslog-ng.conf")
        .replace("/var/lib/metastore/jobmaster-1", cluster.processes.path().join(node).to_str().unwrap())
        .replace("\"logs.example.com\" port(5170)", &format!("\"{}\" port({})", target.ip(), target.port()))
        .replace("follow-freq(1)", "follow-freq(0.1)");
    assert!(!shipped.contains("example.com"));
    fs::write(cluster.path("cfgfile"), format!("@version: 3.38\n{shipped}")).unwrap();
    let mut command = Command::new(program);
    for file in ["cfgfile", "persist-file", "pidfile", "control"] {
        command.arg(format!("--{file}")).arg(cluster.path(file));
    }
    Shipper(command.args(["--foreground", "--no-caps"]).spawn().unwrap())
}

#[test]
fn syslog_ng_ships_each_line_once_with_its_labels() {
    let Some(program) = std::env::var_os(SYSLOG_NG) else {
        return testkit::skip(Missing::Service(SYSLOG_NG));
    };
    let (cluster, target) = (start_with_64_kib_of_output(), TcpListener::bind(testkit::own_port()).unwrap());
    let mut job_stdout = create_input_pipe(&cluster);
    let jar = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello.jar");
    // The argument `until` selects `FakeJob::WaitsFor`.
    let file =
        format!("name: prices\nrun:\n  jar: {jar}\n  args: [until, {}]\n", cluster.path("input").display());
    fs::write(cluster.path("prices.yaml"), file).unwrap();
    cluster.ctl.ok(&["deployment", "apply", "-f", cluster.path("prices.yaml").to_str().unwrap()]);
    let id = eventually(TIMEOUT, "the deployment has a job", || {
        let details = cluster.ctl.json(&["deployment", "describe", "prices"]);
        details["job"].as_str().map(str::to_owned).ok_or_else(|| details.to_string())
    });
    let node = eventually(TIMEOUT, "the job runs", || {
        let status = cluster.ctl.json(&["job", "status", &id]);
        status["node"].as_str().map(str::to_owned).ok_or_else(|| status.to_string())
    });
    let _shipper = start_shipper(&program, &cluster, &node, target.local_addr().unwrap());
    target.set_nonblocking(true).unwrap();
    let (connection, _) =
        eventually(TIMEOUT, "syslog-ng connects", || target.accept().map_err(|error| error.to_string()));
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut received = BufReader::new(connection);
    let mut next_line = || {
        let event: Value = serde_json::from_str(&read_line(&mut received)).unwrap();
        let labels = [
            ("deployment", "prices"),
            ("job", &id),
            ("process", "main"),
            ("attempt", "1"),
            ("stream", "stdout"),
        ];
        for (label, value) in labels {
            assert_eq!(event[label], value, "{label}");
        }
        format!("{}\n", event["line"].as_str().unwrap())
    };
    assert_eq!(next_line(), "attempt 1\n");
    // The node stores output in segment files. Each batch of 31 KiB fills several of them, but stays below the limit of
    // 64 KiB. Together the batches are ten times the limit.
    for batch in 0..20 {
        let text = lines(batch * 1100..(batch + 1) * 1100);
        // The writes end in the middle of lines.
        text.as_bytes().chunks(999).for_each(|chunk| job_stdout.write_all(chunk).unwrap());
        // Lines of different files may arrive in any order.
        let mut shipped = Vec::from_iter((0..1100).map(|_| next_line()));
        shipped.sort();
        assert_eq!(shipped.concat(), text);
    }
    job_stdout.write_all(b"\tat the end\n\n").unwrap();
    assert_eq!([next_line(), next_line()], ["\tat the end\n", "\n"]);
    // syslog-ng got every line, although the node has dropped the older ones.
    cluster.expect("deployment logs prices", exit::OK, "bytes of output were dropped here");
}
