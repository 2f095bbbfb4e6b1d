//! Resolves host names so that slow or failing DNS delays a first connection, but no reconnection.
//!
//! A lookup takes 5 s if one name server is silent, which is longer than any connect timeout. So a lookup runs on its own
//! thread, and its result is kept even if the caller has given up. While lookups are slow or fail, a name has its last
//! addresses. A name that DNS says does not exist loses them, because another cluster may get them next.
//!
//! The cache belongs to the process, and the system's resolver does the lookups.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long the result of a lookup is used without another one. Retries would otherwise send 20 queries a second.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// A lookup that takes longer is slow, and callers use the last addresses instead.
const SLOW_AFTER: Duration = Duration::from_millis(100);
/// After this time without a lookup, the name may have moved, and a connection to its old address would stay there.
const OLD_AFTER: Duration = Duration::from_secs(5);
/// Takes the place of [`SLOW_AFTER`] for such a name.
const OLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a caller waits for a name that has no last addresses.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an address may be silent before the next one is tried beside it, as in RFC 8305.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// Above this number of names, the one with the oldest result is dropped.
const MAX_NAMES: usize = 4096;

static SYSTEM: Resolver = Resolver::new();

/// Returns the addresses of a host, which may also be an IP address.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = host.trim_matches(['[', ']']);
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let lookup = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
    let mut addresses = SYSTEM.resolve(host, lookup).await?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

/// True for a definite response that the name has no address. The standard library reports `EAI_NONAME` and `EAI_NODATA`
/// only as the texts of glibc and musl.
fn is_deleted(error: &io::Error) -> bool {
    let texts =
        ["Name or service not known", "No address associated", "Name does not resolve", "no usable address"];
    texts.iter().any(|text| error.to_string().contains(text))
}

/// Looks up the hosts of equivalent endpoints at the same time, and waits until one has an address or all have failed. This
/// keeps a first lookup out of the timeout that follows. An endpoint is `HOST:PORT` or a URL.
pub async fn prefetch(endpoints: impl IntoIterator<Item = impl AsRef<str>>) {
    let mut lookups = JoinSet::new();
    for host in endpoints.into_iter().map(|endpoint| host_of(endpoint.as_ref())) {
        let Some(host) = host else { return };
        lookups.spawn(async move { resolve(&host, 0).await.is_ok() });
    }
    while let Some(Ok(false)) = lookups.join_next().await {}
}

/// Returns `None` if the endpoint needs no lookup.
fn host_of(endpoint: &str) -> Option<String> {
    let uri: http::Uri = endpoint.parse().ok()?;
    let host = uri.host()?;
    let is_socket = matches!(uri.scheme_str().unwrap_or(host), "unix" | "unixs");
    (!is_socket && !host.starts_with('[') && host.parse::<IpAddr>().is_err()).then(|| host.to_owned())
}

/// Connects to `HOST:PORT`, at the first of the host's addresses that accepts.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) =
        parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address"))?;
    connect_any(&resolve(host, port).await?).await
}

async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if let [only] = addresses {
        return TcpStream::connect(only).await;
    }
    let (mut untried, mut attempts) = (addresses.iter().copied(), JoinSet::new());
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        match tokio::time::timeout(NEXT_ADDRESS_AFTER, attempts.join_next()).await {
            Ok(Some(ended)) => match ended? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Resolves the host names of an HTTP client with [`resolve`].
#[cfg(feature = "reqwest")]
#[derive(Debug)]
pub struct HttpResolver;

#[cfg(feature = "reqwest")]
impl reqwest::dns::Resolve for HttpResolver {
    fn resolve(&self, name: reqwest::dns::Name) -> reqwest::dns::Resolving {
        Box::pin(
            async move { Ok(Box::new(resolve(name.as_str(), 0).await?.into_iter()) as reqwest::dns::Addrs) },
        )
    }
}

struct Resolver {
    names: Mutex<BTreeMap<String, Arc<watch::Sender<Name>>>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    error: Option<io::Error>,
    /// When the last lookup ended.
    ended: Option<Instant>,
    was_slow: bool,
    /// When the lookup in progress began.
    running_since: Option<Instant>,
}

impl Name {
    /// Returns how long a caller waits for the lookup in progress.
    fn timeout(&self) -> Duration {
        match self.running_since {
            Some(_) if self.addresses.is_empty() => FIRST_LOOKUP_TIMEOUT,
            Some(since) if self.ended.is_some_and(|ended| since.duration_since(ended) >= OLD_AFTER) => {
                OLD_TIMEOUT.saturating_sub(since.elapsed())
            }
            Some(since) if !self.was_slow => SLOW_AFTER.saturating_sub(since.elapsed()),
            _ => Duration::ZERO,
        }
    }

    fn finish(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.was_slow = self.running_since.take().is_some_and(|since| since.elapsed() > SLOW_AFTER);
        self.ended = Some(Instant::now());
        self.error = result.map(|addresses| self.addresses = addresses).err();
        if self.error.as_ref().is_some_and(is_deleted) {
            self.addresses.clear();
        }
    }

    fn result(&self) -> io::Result<Vec<SocketAddr>> {
        if !self.addresses.is_empty() {
            return Ok(self.addresses.clone());
        }
        Err(match &self.error {
            Some(error) => io::Error::new(error.kind(), error.to_string()),
            None => io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out"),
        })
    }
}

impl Resolver {
    const fn new() -> Self {
        Self { names: Mutex::new(BTreeMap::new()) }
    }

    async fn resolve(
        &self,
        host: &str,
        lookup: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let name = self.name(host);
        let is_due = name.send_if_modified(|name| {
            let is_due =
                name.running_since.is_none() && name.ended.is_none_or(|at| at.elapsed() >= FRESH_FOR);
            if is_due {
                name.running_since = Some(Instant::now());
            }
            is_due
        });
        let timeout = name.borrow().timeout();
        if is_due {
            start(host.to_owned(), &name, lookup);
        }
        if !timeout.is_zero() {
            let mut changes = name.subscribe();
            let ended = async { changes.wait_for(|name| name.running_since.is_none()).await.is_ok() };
            let _ = tokio::time::timeout(timeout, ended).await;
        }
        name.borrow().result()
    }

    fn name(&self, host: &str) -> Arc<watch::Sender<Name>> {
        let mut names = self.names.lock();
        if names.len() >= MAX_NAMES && !names.contains_key(host) {
            let oldest =
                names.iter().min_by_key(|(_, name)| name.borrow().ended).map(|(host, _)| host.clone());
            names.retain(|host, _| Some(host) != oldest.as_ref());
        }
        names.entry(host.to_owned()).or_default().clone()
    }
}

/// Runs a lookup on a thread that no runtime owns, so that the process does not wait for it when it exits.
fn start(
    host: String,
    name: &Arc<watch::Sender<Name>>,
    lookup: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) {
    let shared = name.clone();
    let run = move || {
        let result = lookup(&host);
        if let Err(error) = &result
            && !shared.borrow().addresses.is_empty()
        {
            if is_deleted(error) {
                tracing::warn!(host, %error, "the name was deleted from DNS; dropping its addresses");
            } else if shared.borrow().error.is_none() {
                tracing::warn!(host, %error, "DNS lookup failed; using the last addresses");
            }
        }
        shared.send_modify(|name| name.finish(result));
    };
    if let Err(error) = std::thread::Builder::new().name("dns".into()).spawn(run) {
        name.send_modify(|name| name.finish(Err(error)));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 0))]
    }

    /// Waits for the lookup in progress, and then lets its result expire.
    async fn expire(resolver: &Resolver) {
        let name = resolver.name("a");
        name.subscribe().wait_for(|name| name.running_since.is_none()).await.unwrap();
        name.send_modify(|name| name.ended = None);
    }

    #[tokio::test]
    async fn a_lookup_outlives_its_caller() {
        let (resolver, (respond, response)) = (Resolver::new(), mpsc::channel());
        let slow = resolver.resolve("a", move |_| Ok(response.recv().unwrap()));
        tokio::time::timeout(Duration::from_millis(1), slow).await.unwrap_err();
        respond.send(at(1)).unwrap();
        assert_eq!(resolver.resolve("a", |_| Err(io::Error::other("again"))).await.unwrap(), at(1));
    }

    #[tokio::test]
    async fn the_last_addresses_stand_in_for_a_slow_or_failed_lookup() {
        let (resolver, (respond, response)) = (Resolver::new(), mpsc::channel());
        let failing = |_: &str| Err(io::Error::other("no name server"));
        assert_eq!(resolver.resolve("a", failing).await.unwrap_err().to_string(), "no name server");
        expire(&resolver).await;
        assert_eq!(resolver.resolve("a", |_| Ok(at(1))).await.unwrap(), at(1));
        expire(&resolver).await;
        assert_eq!(resolver.resolve("a", move |_| Ok(response.recv().unwrap())).await.unwrap(), at(1));
        respond.send(at(2)).unwrap();
        expire(&resolver).await;
        assert_eq!(
            resolver.resolve("a", failing).await.unwrap(),
            at(2),
            "the slow lookup has found the new address"
        );
        expire(&resolver).await;
        assert_eq!(resolver.resolve("a", failing).await.unwrap(), at(2));
    }

    #[test]
    fn only_a_definite_response_deletes_the_addresses() {
        for (text, addresses) in
            [("Name or service not known", None), ("Temporary failure in name resolution", Some(at(1)))]
        {
            let mut name = Name { addresses: at(1), ..Name::default() };
            name.finish(Err(io::Error::other(format!("failed to lookup address information: {text}"))));
            assert_eq!(name.result().ok(), addresses);
        }
    }

    #[test]
    fn after_a_slow_lookup_only_an_old_result_makes_a_caller_wait() {
        let now = Instant::now();
        let timeout = |ended, running_since| {
            Name { addresses: at(1), was_slow: true, ended, running_since, error: None }.timeout()
        };
        assert_eq!(timeout(Some(now), Some(now)), Duration::ZERO);
        assert!(timeout(now.checked_sub(OLD_AFTER), Some(Instant::now())) > SLOW_AFTER);
        assert_eq!(timeout(now.checked_sub(OLD_AFTER * 2), now.checked_sub(OLD_TIMEOUT)), Duration::ZERO);
    }

    #[test]
    fn only_an_endpoint_with_a_name_is_prefetched() {
        for endpoint in ["a.test:1", "https://a.test", "http://user:secret@a.test:1/b:c"] {
            assert_eq!(host_of(endpoint).as_deref(), Some("a.test"));
        }
        for endpoint in ["10.0.0.1:1", "https://[::1]:1", "unix://a.test:1", "unixs:a.sock"] {
            assert_eq!(host_of(endpoint), None);
        }
    }

    #[tokio::test]
    async fn the_next_address_is_tried_after_a_failure() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (open, closed) = (listener.local_addr().unwrap(), at(1)[0]);
        assert_eq!(connect_any(&[closed, open]).await.unwrap().peer_addr().unwrap(), open);
        assert_eq!(
            connect_any(&[closed, closed]).await.unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
    }

    #[tokio::test]
    async fn an_ip_address_needs_no_lookup() {
        assert_eq!(resolve("[::1]", 7).await.unwrap(), ["[::1]:7".parse().unwrap()]);
        assert_eq!(connect("no-port").await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
