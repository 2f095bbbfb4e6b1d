//! Parses the addresses of replicas and dispatchers, and decides which of them use TLS.

use std::net::IpAddr;

use etcd_api::socket_url::SocketUrl;
use reqwest::Url;
use syntax::{address, text};

const HTTPS: &str = "https://";

/// The port of a dispatcher that is given by its host alone.
const REST_PORT: u16 = 8081;

/// Validates an item of a list of store endpoints, and adds the default port. An empty item stays empty.
pub fn store_endpoint(item: &str) -> Result<String, String> {
    let item = list_item(item);
    if item.is_empty() {
        return Ok(String::new());
    }
    if let Some(socket) = SocketUrl::parse(item).map_err(|error| error.to_string())? {
        return Ok(socket.to_string());
    }
    // Output names an endpoint as it was given.
    let endpoint = address::store_url(item).map_err(|error| error.to_string())?;
    Ok(if address::has_scheme(item) && !is_tls(item) { format!("http://{endpoint}") } else { endpoint })
}

/// Trims an item of a list. It may have one stray quote, because a quoted list is split at its commas first.
pub(crate) fn list_item(item: &str) -> &str {
    text::trim(item).trim_matches(['"', '\''])
}

/// Whether an address starts with `https://` or `unixs://`.
pub(crate) fn is_tls(address: &str) -> bool {
    address::strip_https(address).is_some() || SocketUrl::of(address).is_some_and(|socket| socket.is_tls())
}

/// Returns an address without its scheme.
pub fn without_scheme(address: &str) -> &str {
    address::without_scheme(address).trim_end_matches('/')
}

/// Returns an address with the scheme `https`, or `unixs` if it is a socket.
pub(crate) fn with_tls(address: &str) -> String {
    match SocketUrl::of(address) {
        Some(socket) => socket.with_tls().to_string(),
        None => format!("{HTTPS}{}", without_scheme(address)),
    }
}

/// Returns a dispatcher's URL without a trailing slash. `tls` selects the scheme if the item has none.
pub fn dispatcher_url(item: &str, tls: bool) -> Result<String, String> {
    if item.contains(['@', '?', '#']) {
        // The item is not quoted, because it may hold a password.
        return Err(
            "a URL must not have a user name or a query; set METACTL_TOKEN to pass a token".to_owned()
        );
    }
    let url = if address::has_scheme(item) {
        item.to_owned()
    } else {
        let (host, prefix) = item.split_at(item.find('/').unwrap_or(item.len()));
        let host = address::host_port(host, Some(REST_PORT)).map_err(|error| format!("{item}: {error}"))?;
        format!("{}{host}{prefix}", if tls { HTTPS } else { "http://" })
    };
    match Url::parse(&url) {
        Ok(_) if item.contains([' ', ';']) => Err(format!("{item}: separate the URLs of a list with commas")),
        Ok(url) if matches!(url.scheme(), "http" | "https") => {
            Ok(url.as_str().trim_end_matches('/').to_owned())
        }
        Ok(_) => Err(format!("{item}: the scheme must be https or http")),
        Err(error) => Err(format!("{item}: {error}; expected https://HOST:PORT")),
    }
}

/// Whether a token may be sent to this URL: over TLS, or to this host.
pub fn protects_token(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| url.scheme() == "https") || is_loopback(url)
}

/// Whether a URL names this host by a loopback address.
pub fn is_loopback(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the host of a URL or of `HOST:PORT`, in the form in which hosts are compared. A socket has none.
pub fn host_of(address: &str) -> Option<String> {
    if SocketUrl::of(address).is_some() {
        return None;
    }
    let url = Url::parse(&format!("http://{}", without_scheme(address))).ok()?;
    url.host_str().map(|host| if host == "localhost" { "127.0.0.1" } else { host }.to_owned())
}

/// Whether an endpoint or a dispatcher's URL is a socket or a loopback address.
pub fn is_on_this_host(address: &str) -> bool {
    SocketUrl::of(address).is_some() || is_loopback(&format!("http://{}", without_scheme(address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dispatcher_addresses_become_urls() {
        for (item, tls, url) in [
            ("d1", false, "http://d1:8081"),
            ("d1:1/flink/", true, "https://d1:1/flink"),
            ("HTTP://D1:1/", true, "http://d1:1"),
            ("https://[::1]", false, "https://[::1]"),
        ] {
            assert_eq!(dispatcher_url(item, tls).as_deref(), Ok(url));
        }
        for item in ["ftp://d1", "https://", "d1:x", "https://a/ https://b/", "https://u:sesame@d1"] {
            assert!(!dispatcher_url(item, false).unwrap_err().contains("sesame"), "{item}");
        }
    }

    #[test]
    fn an_address_of_any_form_has_its_host() {
        for (address, host, local) in [
            ("https://D1.example:8081/flink", Some("d1.example"), false),
            ("[fd00::2]:2379", Some("[fd00::2]"), false),
            ("localhost:2379", Some("127.0.0.1"), true),
            ("https://[::1]:2379", Some("[::1]"), true),
            ("unix:///run/store.sock", None, true),
        ] {
            assert_eq!((host_of(address).as_deref(), is_on_this_host(address)), (host, local), "{address}");
        }
    }

    #[test]
    fn only_tls_and_loopback_protect_a_token() {
        for url in ["https://d1", "http://localhost:1", "http://127.0.0.2:1/x", "http://[::1]:1"] {
            assert!(protects_token(url), "{url}");
        }
        for url in ["http://d1", "http://10.0.0.1", "http://localhost.example", "http://127.0.0.1@d1", "d1"] {
            assert!(!protects_token(url), "{url}");
        }
    }
}
