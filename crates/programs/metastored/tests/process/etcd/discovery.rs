//! Tests `--discovery-srv` against a mock DNS server that runs in the test's own network and mount namespaces.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex};

use simple_dns::rdata::{A, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};

use crate::etcd::cluster::put;
use crate::etcd::member::Member;
use crate::support::{get, in_own_namespaces, mount, run};

/// The records of a name server. Host `mN.cluster.test` is at 127.0.0.N.
#[derive(Default)]
struct Zone {
    /// The name of each SRV record, and the N of its target.
    services: Vec<(&'static str, u8)>,
    /// The N of each host that resolves.
    hosts: Vec<u8>,
    /// Whether unknown names get REFUSED instead of NXDOMAIN.
    refuses: bool,
}

#[derive(PartialEq)]
enum Transport {
    Udp,
    Tcp,
}

impl Zone {
    fn respond(&self, query: &[u8], transport: Transport) -> Vec<u8> {
        let query = Packet::parse(query).unwrap();
        let question = query.questions[0].clone();
        let name = question.qname.to_string();
        let host = |n: &u8| format!("m{n}.cluster.test");
        let targets: Vec<_> =
            self.services.iter().filter(|(service, _)| *service == name).map(|(_, n)| host(n)).collect();
        let address = self.hosts.iter().find(|n| host(n) == name).map(|n| Ipv4Addr::new(127, 0, 0, *n));
        let mut response = Packet::new_reply(query.id());
        response.set_flags(PacketFlag::RECURSION_AVAILABLE);
        if targets.is_empty() && address.is_none() {
            *response.rcode_mut() = if self.refuses { RCODE::Refused } else { RCODE::NameError };
        }
        let srv = |target| {
            RData::SRV(SRV { priority: 0, weight: 0, port: 2380, target: Name::new_unchecked(target) })
        };
        let mut records: Vec<_> = targets.iter().map(|target| srv(target.as_str())).collect();
        if let Some(ip) = address
            && question.qtype == QTYPE::TYPE(TYPE::A)
        {
            records.push(RData::A(A::from(ip)));
        }
        // Truncate a long UDP response, so that the client must retry over TCP.
        if transport == Transport::Udp && records.len() > 2 {
            records.truncate(1);
            response.set_flags(PacketFlag::TRUNCATION);
        }
        let record = |data| ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, data);
        response.answers = records.into_iter().map(record).collect();
        response.questions.push(question.clone());
        response.build_bytes_vec_compressed().unwrap()
    }
}

/// Starts the DNS server and points `/etc/resolv.conf` at it. The file first lists a server that is down.
fn serve(dir: &Path) -> Arc<Mutex<Zone>> {
    let resolver = "nameserver 127.0.0.54\nnameserver 127.0.0.53\nsearch test\n";
    for (name, text) in [("resolv.conf", resolver), ("nsswitch.conf", "hosts: dns\n")] {
        std::fs::write(dir.join(name), text).unwrap();
        mount(&["--bind", dir.join(name).to_str().unwrap()], &Path::new("/etc").join(name));
    }
    let (udp, tcp) = (UdpSocket::bind("127.0.0.53:53").unwrap(), TcpListener::bind("127.0.0.53:53").unwrap());
    let zone = Arc::new(Mutex::new(Zone::default()));
    let (for_udp, for_tcp) = (zone.clone(), zone.clone());
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut query) {
            let _ = udp.send_to(&for_udp.lock().unwrap().respond(&query[..length], Transport::Udp), from);
        }
    });
    std::thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            // Over TCP, each DNS message is preceded by its length.
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut query = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut query).unwrap();
            let response = for_tcp.lock().unwrap().respond(&query, Transport::Tcp);
            stream.write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat()).unwrap();
        }
    });
    zone
}

/// Starts member `n`, which advertises its IP address unless the flags in `more` override that.
fn start(dir: &Path, n: u8, more: &str) -> Member {
    let flags = format!(
        "--name=infra{n} --listen-client-urls=http://127.0.0.{n}:2379 --listen-peer-urls=http://127.0.0.{n}:2380 {more}"
    );
    Member::start_with(&flags.split(' ').collect::<Vec<_>>(), |command| {
        command.current_dir(dir);
    })
}

/// Waits until the member logs a failed discovery attempt with this cause. Attempts from before the last change of the
/// zone have other causes, so it reads up to 20.
fn wait_for_failure(member: &mut Member, cause: &str) {
    let mut causes = (0..20).map(|_| member.wait_for("failed to discover")["cause"].to_string());
    assert!(causes.any(|logged| logged.contains(cause)), "{cause} was not logged");
}

#[test]
fn members_form_a_cluster_as_their_records_appear() {
    // The test runs again in a child process with its own namespaces, and only that child goes on.
    if !in_own_namespaces("etcd::discovery::members_form_a_cluster_as_their_records_appear") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (dir, zone) = (dir.path(), serve(dir.path()));
    // The search domain `test` in resolv.conf completes `cluster` to `cluster.test`.
    let flags = "--discovery-srv=cluster --discovery-srv-name=blue";
    // The first member retries while the SRV records, and then the address records, are missing.
    let mut first = start(dir, 1, flags);
    wait_for_failure(
        &mut first,
        "_etcd-server-ssl-blue._tcp.cluster and _etcd-server-blue._tcp.cluster have no",
    );
    zone.lock().unwrap().services = [1, 2, 3].map(|n| ("_etcd-server-blue._tcp.cluster.test", n)).into();
    wait_for_failure(&mut first, "m1.cluster.test:2380 (does not resolve)");
    zone.lock().unwrap().hosts = vec![1, 2];
    let mut second =
        start(dir, 2, &format!("{flags} --initial-advertise-peer-urls=http://m2.cluster.test:2380"));
    let peers = first.wait_for("discovered the initial members")["peers"].to_string();
    assert!(peers.contains("m3.cluster.test:2380"), "an unresolved host must be a member too: {peers}");
    second.ready();
    put("before", first.ready().parse().unwrap());

    // The third member joins once its name resolves, and restarts later without any SRV record.
    zone.lock().unwrap().hosts.push(3);
    let mut third = start(dir, 3, flags);
    assert!(get(&third.ready(), "/kv/before").body.contains("value of before"));
    third.kill();
    zone.lock().unwrap().services.clear();
    let mut third = start(dir, 3, flags);
    assert!(
        get(&third.ready(), "/kv/before").body.contains("value of before"),
        "a member with data needs no records"
    );
}

#[test]
fn the_srv_service_name_decides_between_http_and_https() {
    // The test runs again in a child process with its own namespaces, and only that child goes on.
    if !in_own_namespaces("etcd::discovery::the_srv_service_name_decides_between_http_and_https") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (dir, zone) = (dir.path(), serve(dir.path()));
    let services = vec![("_etcd-server-ssl._tcp.cluster.test", 1)];
    *zone.lock().unwrap() = Zone { services, hosts: vec![1], refuses: false };
    // The member has an http peer URL, but its record is under the TLS service `_etcd-server-ssl`.
    let mut plain = start(dir, 1, "--discovery-srv=cluster.test.");
    wait_for_failure(&mut plain, "its record must be in _etcd-server._tcp");
    assert!(plain.stop().success(), "SIGTERM ends the wait");

    // The lookup of the plaintext service fails now. The member retries it a few times, and then uses the record of the
    // TLS service alone.
    zone.lock().unwrap().refuses = true;
    let mut tls = start(
        dir,
        1,
        "--discovery-srv=cluster.test --listen-peer-urls=https://127.0.0.1:2380 --peer-auto-tls",
    );
    wait_for_failure(&mut tls, "Refused");
    assert_eq!(tls.wait_for("discovered the initial members")["peers"], "https://m1.cluster.test:2380");
    tls.ready();
}

#[test]
fn invalid_discovery_settings_are_rejected() {
    for (set, cause) in [
        ("cluster.initial=r1=127.0.0.1:1", "cannot be combined with cluster.initial"),
        ("cluster.discovery-srv-name=a b", "is not valid in a DNS name"),
        ("cluster.discovery-srv=http://a.test", "is not a domain name"),
    ] {
        let output =
            run(&["replica", "--check-config", "--set", "cluster.discovery-srv=a.test", "--set", set]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause),
            "{output:?}"
        );
    }
}
