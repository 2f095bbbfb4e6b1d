//! Ports that somebody else has, who even answers there: a process has started only if it serves itself.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use testkit::{Ctl, own_address};

use super::home::{Did, Home, serves};
use super::{all_say, is_metastored};

/// Answers 200 to whatever it is asked. Dropped, it frees its port.
struct Stranger {
    at: SocketAddr,
    ends: Arc<AtomicBool>,
    answering: Option<JoinHandle<()>>,
}

impl Stranger {
    fn on(host: Ipv4Addr, port: u16) -> Self {
        let listener = TcpListener::bind((host, port)).unwrap();
        let (at, ends) = (listener.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
        let told = ends.clone();
        let answering = std::thread::spawn(move || {
            for connection in listener.incoming().take_while(|_| !told.load(Ordering::Relaxed)) {
                let connection = connection.unwrap();
                // To the end of the head: what is left unread would make its answer a reset.
                let head = BufReader::new(&connection).lines().map_while(Result::ok);
                head.take_while(|line| !line.is_empty()).for_each(drop);
                let _ = (&connection).write_all(b"HTTP/1.0 200 OK\r\n\r\nok\n");
            }
        });
        Self { at, ends, answering: Some(answering) }
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        // Wakes it.
        let _ = TcpStream::connect(self.at);
        let _ = self.answering.take().unwrap().join();
    }
}

#[test]
fn what_a_stranger_answers_is_no_start() {
    let (a, b) = (own_address(), own_address());
    let home = Home::new(true, &format!("{a}\n"), &format!("{b}\n"), &format!("{b}\n"))
        .unsecured("a stranger can pass only a probe without TLS");
    let in_the_way = [Stranger::on(a, 2379), Stranger::on(b, 8081), Stranger::on(b, 8092)];
    let did = home.run("start-cluster.sh");
    assert!(did.code == 1 && did.err.contains("no replica is ready"), "{did:?}");
    let [replica, others @ ..] = in_the_way;
    drop(replica);
    let did = home.run("start-cluster.sh");
    assert_eq!(did.code, 1, "{did:?}");
    assert_eq!(did.out.matches("started").count(), 1, "the replica alone: {did:?}");
    for (name, key, port) in [("dispatcher-1", "listen.rest", 8081), ("jobmaster-1", "listen.node", 8092)] {
        let log = home.path("log").join(format!("{name}.log"));
        for said in
            [&format!("{name} on host {b} failed"), key, &format!("{b}:{port}"), log.to_str().unwrap()]
        {
            assert!(did.err.contains(said), "{said}: {did:?}");
        }
        assert!(!is_metastored(home.pid(name).unwrap()), "{name} is gone");
    }
    drop(others);
    let lines = home.ok("start-cluster.sh");
    all_say(&lines[1..], &["dispatcher-1", "jobmaster-1"], "started");
    all_say(
        &home.ok("start-cluster.sh"),
        &["replica-1", "dispatcher-1", "jobmaster-1"],
        "is already running",
    );
}

/// A process that lives, and listens elsewhere or not at all, while its readiness URL is answered.
#[test]
fn a_process_that_does_not_have_its_port_has_not_started() {
    let stranger = Stranger::on(Ipv4Addr::LOCALHOST, 0);
    let lib = testkit::binaries::root().join("deploy/lib.sh");
    let script = format!(
        "set -euo pipefail; . {}; sleep 60 & trap 'kill %1' EXIT
        await_launched $! jobmaster-1 http://{}/readyz /dev/null 1",
        lib.display(),
        stranger.at
    );
    let did = Did::of(Command::new("bash").args(["-c", &script]).output().unwrap());
    assert_eq!(did.code, 1, "{did:?}");
    let says = format!("is not listening on {} (listen.node)", stranger.at);
    assert!(did.err.contains(&says) && did.err.contains("its log: /dev/null"), "{did:?}");
}

/// Dispatchers that host JobMasters and nodes that were started by hand, all on one host: a port for
/// each, the same after every start.
#[test]
fn each_process_of_a_host_has_a_port_of_its_own() {
    let a = own_address();
    let twice = format!("{a}\n{a}\n");
    let home = Home::new(false, &format!("{a}\n"), &twice, &twice)
        .unsecured("nodes that are started by hand have no certificates");
    let names = ["dispatcher-1", "dispatcher-2", "jobmaster-1", "jobmaster-2"];
    let ports = [8093, 8103, 8092, 8102];
    assert_eq!(home.run("start-cluster.sh").code, 0);
    for _ in 0..2 {
        all_say(&home.ok(&format!("jobmaster.sh start {a}")), &names[2..], "started");
        all_say(&home.ok(&format!("jobmaster.sh start {a}")), &names[2..], "is already running");
        let nodes = Ctl::new(&format!("{a}:2379")).json(&["node", "list"]);
        for (node, (name, port)) in nodes.as_array().unwrap().iter().zip(names.iter().zip(ports)) {
            assert_eq!(
                (&node["node"], &node["nodeAddress"]),
                (&(*name).into(), &format!("{a}:{port}").into())
            );
            assert!(serves(a, port), "{name} at {port}");
        }
        assert_eq!(nodes.as_array().unwrap().len(), names.len());
        all_say(&home.ok(&format!("jobmaster.sh stop {a}")), &names[2..], "stopped");
    }
    // What the lists give to two of them is refused before anything starts.
    home.list("JOB_MASTERS", &format!("{a}:8102\n{a}\n"));
    let did = home.run(&format!("jobmaster.sh start {a}"));
    assert!(did.code == 2 && did.err.contains("would both listen on port 8102"), "{did:?}");
}
