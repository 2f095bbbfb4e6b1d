//! Converts etcd's URLs into the addresses that a replica's options hold.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use etcd_api::socket_url::SocketUrl;
use server_runtime::ConfigError;

use super::settings::Settings;

/// Scheme, host and port of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Url<'a> {
    is_https: bool,
    host: &'a str,
    port: u16,
}

/// Parses `http://HOST:PORT` or `https://HOST:PORT`. The error describes the expected form.
fn parse(url: &str) -> Result<Url<'_>, &'static str> {
    let expected = "http://HOST:PORT or https://HOST:PORT, separated by commas";
    let (scheme, rest) = syntax::address::split_scheme(url.trim()).ok_or(expected)?;
    match scheme {
        "http" | "https" => {}
        "unix" | "unixs" => return Err("http://HOST:PORT; peers cannot use Unix sockets"),
        _ => return Err(expected),
    }
    let (host, port) = rest.rsplit_once(':').ok_or(expected)?;
    let host_is_whole = host.starts_with('[') == host.ends_with(']') && !host.contains(['/', '@']);
    if host.is_empty() || !host_is_whole {
        return Err(expected);
    }
    Ok(Url { is_https: scheme == "https", host, port: port.parse().map_err(|_| expected)? })
}

/// Parses a flag's URL if it names a Unix socket, which only the flags of the client and metrics ports may do.
fn socket(flag: &'static str, url: &str) -> Result<Option<SocketUrl>, ConfigError> {
    if flag.contains("-peer-") {
        return Ok(None);
    }
    SocketUrl::parse(url).map_err(|error| ConfigError::invalid(flag, format!("{url:?}: {error}")))
}

/// The Unix sockets that a flag names.
pub(crate) fn sockets(settings: &Settings, flag: &'static str) -> Result<Vec<SocketUrl>, ConfigError> {
    settings.text(flag).split(',').filter_map(|url| socket(flag, url).transpose()).collect()
}

/// Whether a listen flag has a URL with TLS (https or unixs), or one without.
pub(crate) fn has_scheme(settings: &Settings, flag: &'static str, tls: bool) -> Result<bool, ConfigError> {
    let has_socket = sockets(settings, flag)?.iter().any(|socket| socket.is_tls() == tls);
    Ok(has_socket || !listen_with_scheme(settings, flag, tls)?.is_empty())
}

/// The TCP addresses to listen on that a flag names. Host names are not looked up, as in etcd.
pub(crate) fn listen(settings: &Settings, flag: &'static str) -> Result<Vec<SocketAddr>, ConfigError> {
    listen_if(settings, flag, |_| true)
}

/// Like [`listen`], for the URLs of one scheme.
pub(crate) fn listen_with_scheme(
    settings: &Settings,
    flag: &'static str,
    https: bool,
) -> Result<Vec<SocketAddr>, ConfigError> {
    listen_if(settings, flag, |url| url.is_https == https)
}

fn listen_if(
    settings: &Settings,
    flag: &'static str,
    is_wanted: impl Fn(&Url<'_>) -> bool,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let urls = settings.text(flag).split(',').filter(|url| !url.is_empty());
    let mut addresses = Vec::new();
    for url in urls {
        if socket(flag, url)?.is_some() {
            continue;
        }
        let url = parse(url).map_err(|expected| settings.invalid(flag, expected))?;
        let ip = match url.host {
            "localhost" => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            host => host.trim_start_matches('[').trim_end_matches(']').parse().ok(),
        };
        let ip = ip.ok_or_else(|| {
            settings.invalid(flag, "an IP address of this host, or localhost, to listen on")
        })?;
        let address = SocketAddr::new(ip, url.port);
        if is_wanted(&url) && (!addresses.contains(&address) || url.port == 0) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// The advertised addresses: HOST:PORT of each URL, after the scheme if that is https, or the URL of a socket.
pub(crate) fn advertised(settings: &Settings, flag: &'static str) -> Result<Vec<String>, ConfigError> {
    let given = settings.get(flag).map_or("", |given| given.value.as_str());
    let urls = given.split(',').filter(|url| !url.is_empty());
    let address = |url| match socket(flag, url)? {
        Some(socket) => Ok(socket.to_string()),
        None => host_and_port(url).map_err(|expected| settings.invalid(flag, expected)),
    };
    urls.map(address).collect()
}

/// Returns the members of `--initial-cluster` in order, as name and address. Only a member's first URL is used.
pub(crate) fn initial_cluster(settings: &Settings) -> Result<Vec<(String, String)>, ConfigError> {
    const FLAG: &str = "--initial-cluster";
    let given = settings.get(FLAG).map_or("", |given| given.value.as_str());
    let mut members: Vec<(String, String)> = Vec::new();
    for member in given.split(',').map(str::trim).filter(|member| !member.is_empty()) {
        let expected = "NAME=http://HOST:PORT for each member, separated by commas";
        let (name, url) = member.split_once('=').ok_or_else(|| settings.invalid(FLAG, expected))?;
        let address = host_and_port(url).map_err(|expected| settings.invalid(FLAG, expected))?;
        if !members.iter().any(|(known, _)| known == name) {
            members.push((name.to_owned(), address));
        }
    }
    Ok(members)
}

fn host_and_port(url: &str) -> Result<String, &'static str> {
    parse(url).map(|Url { is_https, host, port }| {
        format!("{}{host}:{port}", if is_https { "https://" } else { "" })
    })
}

/// Returns this host's address on its default route, for a member that listens on all addresses. No packet is sent.
pub(crate) fn own_address() -> IpAddr {
    let routed = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        // An address reserved for documentation (TEST-NET-1) stands in for any remote host.
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        socket.local_addr()
    };
    routed().map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address: SocketAddr| address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(flag: &str, value: &str) -> Settings {
        super::super::command_line::read(&[format!("{flag}={value}")]).unwrap()
    }

    #[test]
    fn addresses_to_listen_on() {
        let flag = "--listen-client-urls";
        let all =
            "http://localhost:2379,http://10.0.0.1:2379,http://[::]:1,http://0.0.0.0:0,http://localhost:2379";
        let addresses = listen(&given(flag, all), flag).unwrap();
        let shown: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["127.0.0.1:2379", "10.0.0.1:2379", "[::]:1", "0.0.0.0:0"]);
        assert_eq!(listen(&Settings::default(), flag).unwrap(), [SocketAddr::from(([127, 0, 0, 1], 2379))]);
    }

    #[test]
    fn other_urls_are_rejected_with_the_reason() {
        let flag = "--listen-peer-urls";
        for (url, why) in [
            ("unix:///run/etcd.sock", "Unix sockets"),
            ("unix://localhost:123", "Unix sockets"),
            ("127.0.0.1:2379", "http://HOST:PORT"),
            ("http://127.0.0.1", "http://HOST:PORT"),
            ("http://127.0.0.1:2379/path", "http://HOST:PORT"),
            ("http://:2379", "http://HOST:PORT"),
            ("http://example.org:2379", "an IP address"),
            ("ftp://127.0.0.1:2379", "http://HOST:PORT"),
        ] {
            let error = listen(&given(flag, url), flag).unwrap_err().to_string();
            assert!(error.contains(flag) && error.contains(why), "{url}: {error}");
        }
    }

    #[test]
    fn members_of_the_initial_cluster() {
        let flag = "--initial-cluster";
        let members =
            initial_cluster(&given(flag, "b=https://hb:2,a=http://10.0.0.1:1, b=http://other:3")).unwrap();
        assert_eq!(members, [("b".into(), "https://hb:2".into()), ("a".into(), "10.0.0.1:1".into())]);
        for bad in ["a", "a=10.0.0.1:1", "a=unixs://h:1"] {
            assert!(initial_cluster(&given(flag, bad)).unwrap_err().to_string().contains(flag), "{bad}");
        }
    }
}
