//! Tests port conflicts. A process counts as started only if it listens on its port itself, even if an unrelated server
//! on that port responds to the readiness probe.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use testkit::{Ctl, own_address};

use super::home::{
    DISPATCHER_NODE_PORT, EXIT_FAILED, EXIT_USAGE, Home, HostLists, JobMasters, NODE_PORT, PORT_STEP,
    REST_PORT, ScriptResult, serves,
};
use super::{assert_each_reports, is_metastored};

/// An unrelated HTTP server that responds 200 to every request. Dropping it frees its port.
struct UnrelatedServer {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl UnrelatedServer {
    fn bind(host: Ipv4Addr, port: u16) -> Self {
        let listener = TcpListener::bind((host, port)).unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
        let should_stop = stop.clone();
        let thread = std::thread::spawn(move || {
            for connection in listener.incoming().take_while(|_| !should_stop.load(Ordering::Relaxed)) {
                let connection = connection.unwrap();
                // Read all headers, because closing a socket with unread data would reset the connection.
                let head = BufReader::new(&connection).lines().map_while(Result::ok);
                head.take_while(|line| !line.is_empty()).for_each(drop);
                let _ = (&connection).write_all(b"HTTP/1.0 200 OK\r\n\r\nok\n");
            }
        });
        Self { address, stop, thread: Some(thread) }
    }
}

impl Drop for UnrelatedServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // Unblock the thread's `accept`.
        let _ = TcpStream::connect(self.address);
        let _ = self.thread.take().unwrap().join();
    }
}

#[test]
fn a_response_from_an_unrelated_server_does_not_count_as_a_start() {
    let (a, b) = (own_address(), own_address());
    let home = Home::new(
        JobMasters::Separate,
        HostLists {
            replicas: &format!("{a}\n"),
            dispatchers: &format!("{b}\n"),
            jobmasters: &format!("{b}\n"),
        },
    )
    .unsecured("an unrelated server can pass only a probe without TLS");
    let port_holders = [
        UnrelatedServer::bind(a, 2379),
        UnrelatedServer::bind(b, REST_PORT),
        UnrelatedServer::bind(b, NODE_PORT),
    ];
    let result = home.run("start-cluster.sh");
    assert!(result.code == EXIT_FAILED && result.stderr.contains("no replica is ready"), "{result:?}");
    // Free the replica's port. The other two processes still fail, and the error names their ports and logs.
    let [replica, others @ ..] = port_holders;
    drop(replica);
    let result = home.run("start-cluster.sh");
    assert_eq!(result.code, EXIT_FAILED, "{result:?}");
    assert_eq!(result.stdout.matches("started").count(), 1, "only the replica starts: {result:?}");
    for (name, key, port) in
        [("dispatcher-1", "listen.rest", REST_PORT), ("jobmaster-1", "listen.node", NODE_PORT)]
    {
        let log = home.path("log").join(format!("{name}.log"));
        for expected in
            [&format!("{name} on host {b} failed"), key, &format!("{b}:{port}"), log.to_str().unwrap()]
        {
            assert!(result.stderr.contains(expected), "{expected}: {result:?}");
        }
        assert!(!is_metastored(home.pid(name).unwrap()), "{name} must have exited");
    }
    drop(others);
    let lines = home.ok("start-cluster.sh");
    // The first line is about the replica, which is already running.
    assert_each_reports(&lines[1..], &["dispatcher-1", "jobmaster-1"], "started");
    assert_each_reports(
        &home.ok("start-cluster.sh"),
        &["replica-1", "dispatcher-1", "jobmaster-1"],
        "is already running",
    );
}

/// The launched process (`sleep`) stays alive without listening, while another server responds at its readiness URL.
#[test]
fn a_live_process_that_does_not_listen_on_its_port_has_not_started() {
    let server = UnrelatedServer::bind(Ipv4Addr::LOCALHOST, 0);
    let lib = testkit::binaries::root().join("deploy/lib.sh");
    // The arguments are `await_launched PID NAME URL LOG SECONDS`.
    let script = format!(
        "set -euo pipefail; . {}; sleep 60 & trap 'kill %1' EXIT
        await_launched $! jobmaster-1 http://{}/readyz /dev/null 1",
        lib.display(),
        server.address
    );
    let result = ScriptResult::from_output(Command::new("bash").args(["-c", &script]).output().unwrap());
    assert_eq!(result.code, EXIT_FAILED, "{result:?}");
    let error = format!("is not listening on {} (listen.node)", server.address);
    assert!(result.stderr.contains(&error) && result.stderr.contains("its log: /dev/null"), "{result:?}");
}

/// Two dispatchers that run JobMasters share one host with two nodes that are started by hand. Each process gets its own
/// node port, and keeps it across restarts.
#[test]
fn each_process_of_a_host_has_a_port_of_its_own() {
    let a = own_address();
    let twice = format!("{a}\n{a}\n");
    let home = Home::new(
        JobMasters::InDispatchers,
        HostLists { replicas: &format!("{a}\n"), dispatchers: &twice, jobmasters: &twice },
    )
    .unsecured("nodes that are started by hand have no certificates");
    let jobmasters = ["jobmaster-1", "jobmaster-2"];
    let node_ports = [
        ("dispatcher-1", DISPATCHER_NODE_PORT),
        ("dispatcher-2", DISPATCHER_NODE_PORT + PORT_STEP),
        ("jobmaster-1", NODE_PORT),
        ("jobmaster-2", NODE_PORT + PORT_STEP),
    ];
    assert_eq!(home.run("start-cluster.sh").code, 0);
    // The second round restarts the nodes.
    for _ in 0..2 {
        assert_each_reports(&home.ok(&format!("jobmaster.sh start {a}")), &jobmasters, "started");
        assert_each_reports(&home.ok(&format!("jobmaster.sh start {a}")), &jobmasters, "is already running");
        let nodes = Ctl::new(&format!("{a}:2379")).json(&["node", "list"]);
        for (node, (name, port)) in nodes.as_array().unwrap().iter().zip(node_ports) {
            assert_eq!(node["node"], name);
            assert_eq!(node["nodeAddress"], format!("{a}:{port}"));
            assert!(serves(a, port), "{name} at {port}");
        }
        assert_eq!(nodes.as_array().unwrap().len(), node_ports.len());
        assert_each_reports(&home.ok(&format!("jobmaster.sh stop {a}")), &jobmasters, "stopped");
    }
    // A list that gives two processes the same port is rejected before anything starts. The second line's default
    // port is 8102.
    home.write_list("JOB_MASTERS", &format!("{a}:8102\n{a}\n"));
    let result = home.run(&format!("jobmaster.sh start {a}"));
    assert!(
        result.code == EXIT_USAGE && result.stderr.contains("would both listen on port 8102"),
        "{result:?}"
    );
}
