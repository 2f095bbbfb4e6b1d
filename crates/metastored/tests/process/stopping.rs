//! Everything told to stop at once, under load: nobody is left that could take over, confirm or answer, and still each
//! process ends in its time.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meta_client::{EtcdKv, EtcdOptions, Kv as _};
use meta_types::PutRequest;
use process_kit::shutdown::GRACE;
use testkit::own_faults::logs_in;
use testkit::pki::TestPki;
use testkit::{OwnFaults, Signal, eventually, send_signal};
use tls_kit::{Connector, Role};

use crate::support::{PATIENCE, metastored, ready_line};
use testkit::closed_port;

/// What a busy machine adds to the time that a process has.
const SPARE: Duration = Duration::from_secs(5);

/// Processes by name; killed when dropped.
#[derive(Default)]
struct Processes(BTreeMap<String, Child>);

impl Processes {
    fn start(&mut self, name: &str, role: &str, sets: &[String], dir: &Path) {
        let log = File::create(dir.join(format!("{name}.log"))).unwrap();
        let sets = sets.iter().flat_map(|set| ["--set", set.as_str()]);
        let args: Vec<_> = [role].into_iter().chain(sets).collect();
        let child = metastored(&args).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        self.0.insert(name.to_owned(), child);
    }

    /// Returns once each has said that it is ready.
    fn ready(&mut self) {
        for (name, child) in &mut self.0 {
            let Some(stdout) = child.stdout.take() else { continue };
            assert!(ready_line(stdout).is_some(), "{name} did not become ready");
        }
    }

    /// SIGTERM to all in one go; how long each took, and its exit code.
    fn stop(&mut self) -> BTreeMap<String, (Duration, Option<i32>)> {
        for child in self.0.values() {
            send_signal(child.id(), Signal::TERM);
        }
        let (start, mut ended) = (Instant::now(), BTreeMap::new());
        while ended.len() < self.0.len() && start.elapsed() < 3 * GRACE {
            for (name, child) in &mut self.0 {
                if let Some(status) = child.try_wait().unwrap() {
                    ended.entry(name.clone()).or_insert((start.elapsed(), status.code()));
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        ended
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in self.0.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Three replicas, and a dispatcher that holds leases in them. Where clients reach the replicas.
fn start(processes: &mut Processes, dir: &Path, pki: &TestPki) -> Vec<String> {
    let places = [1, 2, 3].map(|i| (format!("r{i}"), closed_port(), closed_port()));
    let initial: Vec<_> = places.iter().map(|(name, _, peer)| format!("{name}={peer}")).collect();
    for (name, client, peer) in &places {
        let sets = [
            format!("node.name={name}"),
            format!("cluster.initial={}", initial.join(",")),
            format!("data-dir={}", dir.join(name).display()),
            format!("listen.client={client}"),
            format!("listen.peer={peer}"),
            // Checkpoints and compactions are under way all the time.
            "checkpoint.min-log-bytes=64KiB".to_owned(),
            "history.max-bytes=16KiB".to_owned(),
        ];
        let secured = pki.secured_settings(name, Role::Replica, &[*client, *peer]);
        processes.start(name, "replica", &[&sets[..], &secured].concat(), dir);
    }
    processes.ready();
    let endpoints: Vec<_> = places.iter().map(|(_, client, _)| format!("https://{client}")).collect();
    let sets = [
        "node.name=dispatcher".to_owned(),
        format!("store.endpoints={}", endpoints.join(",")),
        "listen.rest=127.0.0.1:0".to_owned(),
        "listen.node=127.0.0.1:0".to_owned(),
        format!("work-dir={}", dir.join("work").display()),
        format!("web.tmpdir={}", dir.join("upload").display()),
    ];
    let secured = pki.secured_settings("dispatcher", Role::Dispatcher, &[]);
    processes.start("dispatcher", "dispatcher", &[&sets[..], &secured].concat(), dir);
    processes.ready();
    endpoints
}

/// Writes through every replica until the end.
fn write(endpoint: &str, connector: Connector, written: &AtomicUsize, over: &AtomicBool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let options = EtcdOptions { call_timeout: Duration::from_secs(1), ..EtcdOptions::default() };
        let kv = EtcdKv::connect_with([endpoint], options, connector).unwrap();
        let start = Instant::now();
        while !over.load(Ordering::Relaxed) && start.elapsed() < 2 * PATIENCE {
            let value = vec![b'x'; 4096].into();
            let put = kv.put(PutRequest { key: "k".into(), value, ..PutRequest::default() }).await;
            written.fetch_add(usize::from(put.is_ok()), Ordering::Relaxed);
        }
    });
}

#[test]
fn all_that_stop_at_once_end_in_their_time() {
    let (dir, pki) = (testkit::sandbox::readable_directory(), TestPki::new());
    let admin = pki.connector(Some(&pki.issue("admin", Some(Role::Admin))));
    let mut processes = Processes::default();
    let endpoints = start(&mut processes, dir.path(), &pki);
    let (written, over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let ended = std::thread::scope(|scope| {
        let (written, over) = (&written, &over);
        for endpoint in &endpoints {
            let admin = admin.clone();
            scope.spawn(move || write(endpoint, admin, written, over));
        }
        eventually(PATIENCE, "clients write", || match written.load(Ordering::Relaxed) {
            few @ 0..100 => Err(format!("{few} writes")),
            _ => Ok(()),
        });
        let ended = processes.stop();
        over.store(true, Ordering::Relaxed);
        ended
    });
    assert_eq!(ended.len(), processes.0.len(), "some are still there: {ended:?}");
    for (name, (took, code)) in &ended {
        assert!(*took < GRACE + SPARE && *code == Some(0), "{name}: {ended:?}");
    }
    let faults = OwnFaults::default();
    faults.injects_outage();
    faults.assert_none(&logs_in(dir.path()));
}
