//! Looks up SRV records with the name servers, search domains and timeout of `/etc/resolv.conf`.
//!
//! The standard library resolves only addresses. A query uses UDP, and TCP if the response is truncated.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use kv_types::seams::Rng as _;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, lookup_host};

use crate::seams::SystemRng;

const CONFIG_FILE: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// The C library's bounds on the `timeout` option, in seconds.
const TIMEOUT_SECONDS: (u32, u32) = (1, 30);

/// The host and port of an SRV record. The host is in lower case, without a final dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
}

/// The system's resolver configuration at one moment.
pub(super) struct Resolver(resolv_conf::Config);

impl Resolver {
    /// Like the C library, this skips invalid lines, and uses the local host if there is no name server.
    pub(super) async fn load() -> Self {
        let text = tokio::fs::read(CONFIG_FILE).await.unwrap_or_default();
        Self(resolv_conf::Config::parse_with_errors(&text).0)
    }

    /// Returns the targets of the SRV records of `name`; none if the name servers report that there are none.
    pub(super) async fn srv(&self, name: &str) -> Result<Vec<Target>, String> {
        let mut failure = None;
        for name in self.candidates(name) {
            match self.ask_servers(&name).await {
                Ok(targets) if targets.is_empty() => {}
                Ok(targets) => return Ok(targets),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    /// The absolute names that `name` may stand for, in the order in which they are tried.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let domains = self.0.get_last_search_or_domain().map(|domain| domain.trim_matches('.'));
        let mut names: Vec<_> =
            domains.filter(|it| !it.is_empty()).map(|it| format!("{name}.{it}")).collect();
        let is_first = name.matches('.').count() >= self.0.ndots as usize;
        names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
        names
    }

    async fn ask_servers(&self, name: &str) -> Result<Vec<Target>, String> {
        let timeout = Duration::from_secs(self.0.timeout.clamp(TIMEOUT_SECONDS.0, TIMEOUT_SECONDS.1).into());
        let mut failures = Vec::new();
        for server in self.0.get_nameservers_or_local() {
            let server = server.to_string();
            let asked = tokio::time::timeout(timeout, ask(&server, name, self.0.use_vc)).await;
            match asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(targets) => return Ok(targets),
                Err(error) => failures.push(format!("name server {server}: {error}")),
            }
        }
        Err(format!("failed to look up {name}: {}", failures.join("; ")))
    }
}

async fn ask(server: &str, name: &str, only_tcp: bool) -> io::Result<Vec<Target>> {
    // This also handles the interface name of a link-local address.
    let server = lookup_host((server, PORT)).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let id = SystemRng.next_u64() as u16;
    let query = query(id, name).map_err(io::Error::other)?;
    if !only_tcp {
        let response = over_udp(server, id, &query).await?;
        if !header_buffer::has_flags(&response, PacketFlag::TRUNCATION).unwrap_or(false) {
            return targets(&response);
        }
    }
    targets(&over_tcp(server, &query).await?)
}

fn query(id: u16, name: &str) -> simple_dns::Result<Vec<u8>> {
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(Name::new(name)?, TYPE::SRV.into(), CLASS::IN.into(), false));
    query.build_bytes_vec()
}

async fn over_udp(server: SocketAddr, id: u16, query: &[u8]) -> io::Result<Vec<u8>> {
    let any = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; u16::MAX.into()];
    loop {
        let length = socket.recv(&mut response).await?;
        if response[..length].starts_with(&id.to_be_bytes()) {
            response.truncate(length);
            return Ok(response);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes()[..], query].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

fn targets(response: &[u8]) -> io::Result<Vec<Target>> {
    let response =
        Packet::parse(response).map_err(|error| io::Error::other(format!("invalid response: {error}")))?;
    if !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("it responded with {:?}", response.rcode())));
    }
    let mut targets = Vec::new();
    for record in &response.answers {
        let RData::SRV(record) = &record.rdata else { continue };
        let host = record.target.to_string().to_ascii_lowercase();
        // The root as a target means that the service is not offered.
        if host.is_empty() {
            continue;
        }
        if !is_name(&host) {
            return Err(io::Error::other(format!("the target {host:?} is not a host name")));
        }
        targets.push(Target { host, port: record.port });
    }
    Ok(targets)
}

/// True if `text` is a DNS name of letters, digits, hyphens and underscores.
pub(super) fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let text = text.strip_suffix('.').unwrap_or(text);
    text.split('.').all(is_label) && Name::new(text).is_ok()
}
