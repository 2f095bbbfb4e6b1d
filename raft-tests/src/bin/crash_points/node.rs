//! Runs a jobmaster node (a process that stores packages and runs jobs) as a child of the crash test. A *trap* in its
//! store client pauses the node at a *crash point*: just before or after one write of a package operation. The parent
//! then kills the *victim*: a jobmaster node or the store's leader.
//!
//! The node reads commands from stdin and exits when stdin closes. It prints one event per line:
//!
//! * `registered ADDRESS` at startup.
//! * `armed` (ready to pause) after the command `trap N`, which means "pause at crash point number N".
//! * `sprung` (paused) once the node has reached that crash point. The command `go` resumes the node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use jobmaster::{Node, NodeConfig, NodeOptions, SandboxConfig};
use kv_client::testing::faulty::{Fault, Faulty};
use kv_client::{EtcdKv, EtcdOptions};
use server_runtime::security::SecurityOptions;
use server_runtime::{ByteSize, Shutdown};
use testkit::rest::connector_of;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::points::Process::Leader;
use crate::points::points;
use crate::trap::When::After;
use crate::trap::set_trap;

/// Short, so that a dead node is detected soon.
pub(crate) const LEASE_TTL: Duration = Duration::from_secs(3);

pub(crate) async fn run(arguments: &[String]) -> Result<()> {
    let [name, endpoints, work_dir, java, cert_dir] = arguments else {
        bail!("usage: node NAME ENDPOINTS WORK-DIR JAVA CERTIFICATES")
    };
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let cert_dir = Path::new(cert_dir);
    let security = SecurityOptions {
        enable: true,
        node_identity: true,
        cert_file: cert_dir.join("tls.crt"),
        key_file: cert_dir.join("tls.key"),
        ca_file: cert_dir.join("ca.crt"),
        ..SecurityOptions::default()
    };
    let kv =
        EtcdKv::connect_with(endpoints.split(','), EtcdOptions::default(), connector_of(cert_dir, true))?;
    let kv = Arc::new(Faulty::new(kv, []));
    let options = NodeOptions {
        name: name.clone(),
        slots: 4,
        lease: LEASE_TTL,
        config: NodeConfig {
            security,
            sandbox: SandboxConfig { mode: "off".into(), ..SandboxConfig::default() },
            work_dir: work_dir.into(),
            listen_node: Some("127.0.0.1:0".parse()?),
            java: java.clone(),
            min_free: ByteSize(0),
            keep_alive: LEASE_TTL / 4,
            lease_margin: LEASE_TTL / 4,
            ..NodeConfig::default()
        },
        ..NodeOptions::default()
    };
    options.check()?;
    let node = Node::start(kv.clone(), options, Shutdown::new()).await?;
    node.session().wait_for(Option::is_some).await?; // Waits until the node has registered in the store.
    println!("registered {}", node.address());
    let mut commands = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = commands.next_line().await? {
        match line.split_once(' ') {
            Some(("trap", index)) => arm(kv.clone(), index)?,
            None if line == "go" => kv.resume(),
            _ => bail!("unknown command {line:?}"),
        }
    }
    Ok(())
}

/// Sets the trap of a crash point. The node always pauses. If the store's leader is killed after the step's write, the
/// node also loses the response.
fn arm(kv: Arc<Faulty>, index: &str) -> Result<()> {
    let point = points().get(index.parse::<usize>()?).copied().context("no such point")?;
    let (_operation, _paused_node, step, when, victim, _expected_outcome) = point;
    // `failed_calls: 0`: the trap need not fail any later call to imitate an election, because the leader really dies.
    let fault = if victim == Leader && when == After {
        Fault::LeaderDies { applied: true, failed_calls: 0 }
    } else {
        when.pause()
    };
    set_trap(&kv, step, fault);
    println!("armed");
    tokio::spawn(async move {
        kv.paused().await;
        println!("sprung");
    });
    Ok(())
}
