//! Parses network addresses as users type them: `HOST:PORT`, a host alone, an `http://` URL, IPv6 in brackets.
//!
//! [`url()`] parses a text whose parts are needed. The other functions keep the text as it was typed, because addresses are
//! stored and compared as text, and a parsed URL has lost its default port and the case of its host.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use thiserror::Error;
use url::Url;

/// Why a text is not an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AddressError {
    /// The URL has the scheme `https`, but TLS is selected by the config, not by the address.
    #[error("write HOST:PORT without https://; tls.cert-file and tls.mode select TLS")]
    Tls,
    /// The URL has a scheme other than `http`.
    #[error("the URL scheme is not supported; use HOST:PORT or http://HOST:PORT")]
    Scheme,
    /// There is a port, but no host.
    #[error("the host is missing; use HOST:PORT")]
    NoHost,
    /// There is no port, and no default for it.
    #[error("the port is missing; use HOST:PORT")]
    NoPort,
    /// The port is not a 16-bit number.
    #[error("the port must be a number up to 65535")]
    Port,
    /// The last group of an IPv6 address may be a port.
    #[error("an IPv6 address needs brackets, as in [::1]:2379")]
    Ipv6Brackets,
    /// The URL has more than a host and a port.
    #[error("a path, a query or a user name is not supported here; use HOST:PORT")]
    NotOnlyHost,
    /// The host is neither a name nor an IP address.
    #[error("the host is not a name or an IP address; separate the addresses of a list with commas")]
    Host,
    /// A listen address has a host name.
    #[error("host names are not resolved here; use an IP address of this host, localhost or 0.0.0.0")]
    NotAnIp,
}

/// Parses a URL. A text without a scheme, such as `HOST:PORT`, gets `default_scheme`.
pub fn url(text: &str, default_scheme: &str) -> Option<Url> {
    Url::parse(&with_scheme(text, default_scheme)).ok()
}

/// Returns the scheme of a URL and what follows it, or `None` for a bare address or a path.
pub fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once("://")
}

/// True for a URL, and false for a bare address or a path.
pub fn has_scheme(text: &str) -> bool {
    split_scheme(text).is_some()
}

/// Removes the scheme, if there is one.
pub fn without_scheme(text: &str) -> &str {
    split_scheme(text).map_or(text, |(_, rest)| rest)
}

/// Adds `default_scheme` to a text that has none.
pub fn with_scheme(text: &str, default_scheme: &str) -> String {
    if has_scheme(text) { text.to_owned() } else { format!("{default_scheme}://{text}") }
}

/// Returns `text` as `HOST:PORT`. A host alone gets `default_port`.
pub fn host_port(text: &str, default_port: Option<u16>) -> Result<String, AddressError> {
    let (host, port) = split(text)?;
    if host.is_empty() {
        return Err(AddressError::NoHost);
    }
    Ok(format!("{host}:{}", port.or(default_port).ok_or(AddressError::NoPort)?))
}

/// Returns a store endpoint as `HOST:PORT`. A host alone gets etcd's client port; a URL without a port means port 80.
pub fn store_endpoint(text: &str) -> Result<String, AddressError> {
    host_port(text, Some(if has_scheme(text) { 80 } else { 2379 }))
}

/// Like [`store_endpoint`], and returns an `https` URL as `https://HOST:PORT`. Its default port is 443.
pub fn store_url(text: &str) -> Result<String, AddressError> {
    match strip_https(text) {
        Some(rest) => Ok(format!("https://{}", host_port(rest, Some(443))?)),
        None => store_endpoint(text),
    }
}

/// Returns what follows the scheme of an `https` URL.
pub fn strip_https(text: &str) -> Option<&str> {
    let (scheme, rest) = split_scheme(crate::text::trim(text))?;
    scheme.eq_ignore_ascii_case("https").then_some(rest)
}

/// Parses an address to listen on. `localhost` is 127.0.0.1, and `:PORT` is every IPv4 address.
pub fn listen(text: &str) -> Result<SocketAddr, AddressError> {
    let (host, port) = split(text)?;
    let port = port.ok_or(AddressError::NoPort)?;
    match host.to_ascii_lowercase().as_str() {
        "" => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        "localhost" => Ok((Ipv4Addr::LOCALHOST, port).into()),
        _ => format!("{host}:{port}").parse().or(Err(AddressError::NotAnIp)),
    }
}

/// True if `text` starts with an IPv6 address in brackets.
pub fn starts_with_ipv6(text: &str) -> bool {
    text.strip_prefix('[').and_then(|rest| rest.split_once(']')).is_some_and(|(host, _)| is_ipv6(host))
}

fn is_ipv6(text: &str) -> bool {
    text.split_once('%').map_or(text, |(address, _zone)| address).parse::<Ipv6Addr>().is_ok()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Splits into the host, which may be empty and has brackets if it is IPv6, and the port.
fn split(text: &str) -> Result<(String, Option<u16>), AddressError> {
    let text = crate::text::trim(text);
    let text = match split_scheme(text) {
        None => text,
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => return Err(AddressError::Tls),
        Some(_) => return Err(AddressError::Scheme),
    };
    let text = text.trim_end_matches('/');
    if text.contains(['/', '?', '#', '@']) {
        return Err(AddressError::NotOnlyHost);
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) && is_number(port) => return Err(AddressError::Ipv6Brackets),
        _ if is_ipv6(text) => return Ok((format!("[{text}]"), None)),
        None if is_number(text) => return Err(AddressError::NoHost),
        Some((host, port)) if !text.ends_with(']') => (host.trim(), Some(port.trim())),
        _ => (text, None),
    };
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if !(is_name || starts_with_ipv6(host) && host.find(']') == Some(host.len() - 1)) {
        return Err(AddressError::Host);
    }
    Ok((host.to_owned(), port.map(str::parse).transpose().or(Err(AddressError::Port))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_normalized() {
        for (text, clean) in [
            (" r1:3379\r", "r1:3379"),
            ("r1", "r1:2379"),
            ("HTTP://my_host.example:1/", "my_host.example:1"),
            ("http://r1", "r1:80"),
            ("[::1]:1", "[::1]:1"),
            ("[::1]", "[::1]:2379"),
            ("fd00::2", "[fd00::2]:2379"),
            ("http://[fe80::1%2]:1", "[fe80::1%2]:1"),
        ] {
            assert_eq!(store_endpoint(text).as_deref(), Ok(clean), "{text:?}");
        }
    }

    #[test]
    fn a_bare_address_is_a_url_with_the_default_scheme() {
        assert_eq!(url("flink:8081/ui", "https").unwrap().as_str(), "https://flink:8081/ui");
        assert_eq!(url("http://flink:8081", "https").unwrap().as_str(), "http://flink:8081/");
        assert_eq!(url("flink:port", "http"), None);
        assert_eq!(with_scheme("Flink:80", "http"), "http://Flink:80");
        assert_eq!(without_scheme("http://Flink:80"), "Flink:80");
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, error) in [
            ("https://r1:2379", AddressError::Tls),
            ("unix:///run/store", AddressError::Scheme),
            ("2379", AddressError::NoHost),
            (":2379", AddressError::NoHost),
            ("", AddressError::NoHost),
            ("r1", AddressError::NoPort),
            ("r1:", AddressError::Port),
            ("r1:70000", AddressError::Port),
            ("::1:2379", AddressError::Ipv6Brackets),
            ("r1:2379/v3", AddressError::NotOnlyHost),
            ("root@r1:2379", AddressError::NotOnlyHost),
            ("r1:2379 r2:2379", AddressError::Host),
            ("r1:2379;r2:2379", AddressError::Host),
            ("[::1]:1 [::2]:1", AddressError::Host),
        ] {
            assert_eq!(host_port(text, None), Err(error), "{text:?}");
        }
    }
}
