//! Tests host lists that are edited after the first start, or saved in another encoding. A process must keep the name of
//! its data directory, even if its line in the list moves.

use std::fs;

use testkit::{Ctl, own_address};

use super::home::{Home, HostLists, JobMasters, ScriptResult, is_metastored};

/// Replaces ssh. Every host has its own data directory, and one that has no directory is unreachable.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
[ -d "$METASTORE_HOME/disks/$2" ] || { echo "ssh: connect to host $2: Connection refused" >&2; exit 255; }
exec env -i PATH="$PATH" METASTORE_DATA="$METASTORE_HOME/disks/$2" sh -c "$3"
"#;

/// The letters that the tests use for hosts, with 127.0.0.1 to 127.0.0.4 as decimal numbers. The scripts treat these as
/// remote hosts. Nothing connects to them.
const HOSTS: [(&str, &str); 4] =
    [("A", "2130706433"), ("B", "2130706434"), ("C", "2130706435"), ("D", "2130706436")];

/// Returns an installation in which each of `hosts` is reachable, and has an empty data directory.
fn with_disks<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Home {
    let mut home = Home::new(
        JobMasters::Separate,
        HostLists { replicas: "localhost\n", dispatchers: "", jobmasters: "" },
    )
    .unsecured("only an unsecured cluster reads the lists at each start");
    home.fake_program("ssh", SSH);
    hosts.into_iter().for_each(|host| fs::create_dir_all(home.path("disks").join(host)).unwrap());
    home
}

/// Replaces the letters of `HOSTS` with their addresses.
fn expand_hosts(text: &str) -> String {
    HOSTS.iter().fold(text.to_owned(), |text, (letter, number)| text.replace(letter, number))
}

/// Replaces the addresses of `HOSTS` with their letters.
fn abbreviate_hosts(text: &str) -> String {
    HOSTS.iter().fold(text.to_owned(), |text, (letter, number)| text.replace(number, letter))
}

/// Writes files, each given as `PATH=CONTENT`, or only as `PATH` if the content does not matter. Both may contain the
/// letters of `HOSTS`.
fn write_files(home: &Home, files: &[&str]) {
    for file in files {
        let (path, content) = file.split_once('=').unwrap_or((file, file));
        let path = home.path(&expand_hosts(path));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{}\n", expand_hosts(content))).unwrap();
    }
}

/// Writes `lines` to the host list `list`, and runs `start-cluster.sh --dry-run`. Returns a summary and the full output.
/// The summary has `NAME=HOST:PORT` or `failed` for each process of that list. For a dispatcher, `,node=PORT` follows.
fn plan(home: &Home, list: &str, lines: &[u8]) -> (String, String) {
    fs::write(home.path("conf").join(list), lines).unwrap();
    let mut command = home.command("start-cluster.sh --dry-run");
    // Only a dispatcher that runs jobs has a node port, and JOB_MASTERS is read only if the JobMasters are separate.
    let has_separate_jobmasters = list != "DISPATCHERS";
    command.env("METASTORED_JOBMANAGER_JOBMASTER_SINGLE_ENABLE", has_separate_jobmasters.to_string());
    let result = ScriptResult::from_output(command.output().unwrap());
    assert_eq!(result.code, 0, "{result:?}");
    let role = match list {
        "REPLICAS" => "replica",
        "DISPATCHERS" => "dispatcher",
        "JOB_MASTERS" => "jobmaster",
        other => panic!("there is no host list {other}"),
    };
    let summarize = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["would", "start", name, "at", address] if name.starts_with(role) => {
            Some(format!("{name}={address}"))
        }
        ["would", "start", name, "at", address, .., node_port] if name.starts_with(role) => {
            Some(format!("{name}={address},node={node_port}"))
        }
        ["would", "not", ..] => Some("failed".to_owned()),
        _ => None,
    };
    let summary: Vec<_> = result.stdout.lines().filter_map(summarize).collect();
    (abbreviate_hosts(&summary.join(" ")), abbreviate_hosts(&result.stdout))
}

/// Asserts the summary of [`plan`] for a list whose lines are given separated by spaces. Returns the full output.
#[track_caller]
fn assert_plan(home: &Home, list: &str, lines: &str, expected: &str) -> String {
    let (planned, output) = plan(home, list, expand_hosts(lines).replace(' ', "\n").as_bytes());
    assert_eq!(planned, expected, "{lines}: {output}");
    output
}

fn four_hosts() -> Home {
    with_disks(HOSTS.map(|(_, number)| number))
}

#[test]
fn commenting_out_the_first_lines_keeps_the_store_and_the_names() {
    let addresses = [(); 3].map(|()| own_address());
    let hosts = addresses.map(|address| u32::from(address).to_string());
    let [a, b, c] = &hosts;
    let home = with_disks(hosts.iter().map(String::as_str));
    let write_lists = |first_line_prefix: &str| {
        home.write_list("REPLICAS", &format!("{first_line_prefix}{a}\n{b}\n{c}\n"));
        home.write_list("DISPATCHERS", &format!("{first_line_prefix}{a}\n{b}\n"));
        home.write_list("JOB_MASTERS", &format!("{first_line_prefix}{b}:9000\n{b}\n"));
    };
    let run = |script| {
        let result = home.run(script);
        assert_eq!(result.code, 0, "{result:?}");
        result.stdout
    };
    write_lists("");
    run("start-cluster.sh");
    let ctl = Ctl::new(&format!("{}:2379", addresses[1]));
    ctl.ok(&["--command-timeout", "15s", "put", "kept", "yes"]);
    let pids = ["replica-1", "replica-2", "replica-3", "dispatcher-2", "jobmaster-1", "jobmaster-2"]
        .map(|name| home.running_pid(name));

    // Comment out the first line of each list while the cluster runs. Deleting `run/` and `log/` simulates running the
    // scripts from another machine.
    write_lists("#");
    fs::remove_dir_all(home.path("run")).unwrap();
    fs::remove_dir_all(home.path("log")).unwrap();
    run("stop-cluster.sh");
    assert!(!pids.iter().any(|pid| is_metastored(*pid)));
    let started = run("start-cluster.sh");
    let [_, b, c] = addresses;
    // Each process keeps its name. jobmaster-2 also keeps the port of a host's second node, although it is now the first.
    for (name, address) in [
        ("replica-2", format!("{b}:2379")),
        ("replica-3", format!("{c}:2379")),
        ("dispatcher-2", format!("{b}:8081")),
        ("jobmaster-2", format!("{b}:8102")),
    ] {
        assert!(started.contains(&format!("started {name} at {address} ")), "{name}: {started}");
    }
    assert_eq!(ctl.ok(&["--command-timeout", "15s", "get", "kept"]), "kept\nyes");
    assert_eq!(run(&format!("jobmaster.sh stop {}", hosts[1])), "stopped jobmaster-2\n");
}

/// The first release wrote no `addresses` file into a data directory, so only the directory's name identifies a process.
#[test]
fn directories_without_addresses_keep_their_names() {
    let home = four_hosts();
    write_files(
        &home,
        &["disks/A/replica-1/identity", "disks/B/replica-2/identity", "disks/C/replica-3/identity"],
    );
    assert_plan(&home, "REPLICAS", "#A B C", "replica-2=B:2379 replica-3=C:2379");
    assert_plan(
        &home,
        "REPLICAS",
        "D C A B",
        "replica-4=D:2379 replica-3=C:2379 replica-1=A:2379 replica-2=B:2379",
    );

    // Without its directory, the fake ssh cannot reach B.
    fs::remove_dir_all(home.path(&expand_hosts("disks/B"))).unwrap();
    let output = assert_plan(&home, "REPLICAS", "B C", "failed replica-3=C:2379");
    assert!(output.contains("cannot list the data directories of B: ssh: "), "{output}");

    // A wiped host gets the name under which this machine last started it. `run/NAME.host` records that.
    fs::create_dir(home.path(&expand_hosts("disks/B"))).unwrap();
    write_files(&home, &["run/replica-2.host=replica-2 B:2379 0 0 -"]);
    assert_plan(&home, "REPLICAS", "B C", "replica-2=B:2379 replica-3=C:2379");
}

#[test]
fn processes_of_one_host_keep_their_ports() {
    let home = four_hosts();
    // A dispatcher's ports are recorded in its data directory. The ports of these two nodes are only in their logs.
    write_files(
        &home,
        &[
            "disks/A/dispatcher-1/addresses=listen.rest=127.0.0.1:9000\nlisten.node=127.0.0.1:8093",
            "disks/A/dispatcher-2/addresses=listen.rest=127.0.0.1:8091\nlisten.node=127.0.0.1:8103",
            "disks/A/jobmaster-1/work/id",
            "disks/A/jobmaster-2/work/id",
            "log/jobmaster-1.log=ready jobmaster node=127.0.0.1:9001",
            "log/jobmaster-2.log=ready jobmaster node=127.0.0.1:9002\nstopping",
        ],
    );
    // A line without a port matches a process on any default port. 8091 is such a port, and 9000 is not.
    assert_plan(&home, "DISPATCHERS", "A", "dispatcher-2=A:8091,node=8103");
    assert_plan(
        &home,
        "DISPATCHERS",
        "A:9100 A:9000 A",
        "dispatcher-3=A:9100,node=8113 dispatcher-1=A:9000,node=8093 dispatcher-2=A:8091,node=8103",
    );
    assert_plan(&home, "JOB_MASTERS", "A:9002", "jobmaster-2=A:9002");
}

#[test]
fn an_ambiguous_disk_is_reported_and_not_started() {
    let home = four_hosts();
    write_files(
        &home,
        &["disks/A/replica-2/identity", "disks/A/replica-3/identity", "disks/B/replica-2/identity"],
    );
    let output = assert_plan(&home, "REPLICAS", "A", "failed");
    assert!(output.contains("A has the data directories replica-2 replica-3"), "{output}");
    // On the second line, A's default name is replica-2, which selects one of its directories. B's has the same name.
    let output = assert_plan(&home, "REPLICAS", "D A B", "replica-1=D:2379 replica-2=A:2379 failed");
    assert!(output.contains("both B and A have a data directory replica-2"), "{output}");
}

#[test]
fn a_host_list_is_read_in_utf8_or_utf16_and_with_crlf_or_cr() {
    let home = with_disks([]);
    // The list has a byte order mark, upper case, a no-break space, CRLF and a URL.
    let text = "\u{FEFF}LocalHost\u{A0}\r\n# 上 é\r\nhttp://127.0.0.2:2500/ \r\n[::1]:2600";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let with_only_cr = text.replace('\n', "");
    for bytes in [text.as_bytes(), &utf16, with_only_cr.as_bytes()] {
        let expected = "replica-1=127.0.0.1:2379 replica-2=127.0.0.2:2500 replica-3=[::1]:2600";
        let (summary, _) = plan(&home, "REPLICAS", bytes);
        assert_eq!(summary, expected);
    }
}
