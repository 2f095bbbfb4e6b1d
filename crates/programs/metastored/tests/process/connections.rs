//! Tests leaked connections under a low file descriptor limit: every port keeps serving, and the process keeps some
//! descriptors in reserve.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcd_api::pb::etcdserverpb::{PutRequest, kv_client::KvClient};

use crate::support::{get, ready_line, wait_until_ok};
use testkit::closed_port;

/// Kills the child process when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts `metastored ARGS` with a soft limit of 200 descriptors and a hard limit of 256.
fn start_with_fd_limit(args: &[&str], sets: &[String], log: &std::path::Path) -> Process {
    let mut command = Command::new("sh");
    command.args([
        "-c",
        r#"ulimit -Sn 200 && ulimit -Hn 256 && exec "$@""#,
        "sh",
        env!("CARGO_BIN_EXE_metastored"),
    ]);
    command.args(args).args(sets.iter().flat_map(|set| ["--set", set]));
    command.stdout(Stdio::piped()).stderr(std::fs::File::create(log).unwrap());
    Process(command.spawn().unwrap())
}

fn wait_until_ready(process: &mut Process) {
    ready_line(process.0.stdout.take().unwrap()).expect("the process did not become ready");
}

fn open_idle_connections(address: &str, count: usize) -> Vec<TcpStream> {
    (0..count).map(|_| TcpStream::connect(address).unwrap()).collect()
}

/// Returns the value of one series in the text of `/metrics`.
fn sample(metrics: &str, name: &str) -> f64 {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name} in\n{metrics}")).parse().unwrap()
}

/// Whether the kernel runs a keep-alive timer (type 2) for the server's end of the connection.
fn has_keep_alive(client: &TcpStream) -> bool {
    // A line of /proc/net/tcp has the local address in field 1, the remote address in field 2, and the timer in field
    // 5. Ports are in hex.
    let [server, client] =
        [client.peer_addr(), client.local_addr()].map(|end| format!(":{:04X}", end.unwrap().port()));
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields[1].ends_with(&server) && fields[2].ends_with(&client) && fields[5].starts_with("02:")
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_listeners_of_a_process_share_one_descriptor_budget() {
    let dir = tempfile::tempdir().unwrap();
    let keys = ["client", "peer", "rest", "node"];
    let addresses = keys.map(|_| closed_port().to_string());
    let mut sets: Vec<_> =
        keys.iter().zip(&addresses).map(|(key, address)| format!("listen.{key}={address}")).collect();
    sets.push(format!("data-dir={}", dir.path().join("data").display()));
    let log = dir.path().join("log");
    let mut process = start_with_fd_limit(&["standalone"], &sets, &log);
    wait_until_ready(&mut process);
    let [client, _, rest, node] = &addresses;
    let mut kv = KvClient::connect(format!("http://{client}")).await.unwrap();
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    kv.put(put.clone()).await.unwrap();

    // Open 140 idle connections to each of the four ports, far more than the limit allows in total.
    let mut leaks = Vec::new();
    for address in &addresses {
        leaks.push(open_idle_connections(address, 140));
        // Once the newest connection has a keep-alive timer, the server has accepted all of them.
        let newest = leaks.last().unwrap().last().unwrap();
        let probed = || if has_keep_alive(newest) { Ok(()) } else { Err(address.clone()) };
        testkit::eventually(Duration::from_secs(10), "TCP keep-alive", probed);
    }
    // The process still serves, because it has closed the oldest idle connections.
    for address in [client, rest, node] {
        wait_until_ok(address, "/livez");
    }
    kv.put(put).await.unwrap();
    let metrics = get(client, "/metrics").body;
    assert_eq!(sample(&metrics, "process_max_fds"), 256.0, "the soft limit is raised");
    // Some descriptors stay in reserve.
    assert!(sample(&metrics, "process_open_fds") < 240.0, "{metrics}");
    for (listener, leaked) in keys.iter().zip(&mut leaks) {
        let evicted =
            format!("metastore_connections_dropped_total{{listener=\"{listener}\",reason=\"evicted\"}}");
        assert!(sample(&metrics, &evicted) > 0.0, "{evicted}");
        // The oldest connection was closed.
        leaked[0].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let read = leaked[0].read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset)), "{listener}: {read:?}");
    }
    let log = std::fs::read_to_string(log).unwrap();
    // The warning is logged when a limit is reached, not for each connection. There are two limits: one for the peer
    // port, and one that the other ports share.
    assert!((2..=4).contains(&log.matches("reached the connection limit").count()), "{log}");
    assert!(!log.contains("Too many open files"), "{log}");
}
