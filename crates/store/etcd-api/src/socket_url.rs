//! Parses etcd's URLs of Unix sockets, which appear in listen addresses, endpoints and the member list.

use std::fmt;
use std::path::Path;

use thiserror::Error;

/// Linux's `sun_path` holds 108 bytes, including the terminating NUL.
const MAX_PATH_BYTES: usize = 107;

/// `unix://PATH`, or `unixs://PATH` for TLS. The path is everything after the scheme, so `unix://localhost:2379` is
/// the file `localhost:2379` in the working directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SocketUrl {
    path: String,
    is_tls: bool,
}

/// Why a `unix:` or `unixs:` URL names no socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SocketUrlError {
    /// The path is empty or ends with a slash.
    #[error("the socket's file name is missing; use unix:///DIRECTORY/NAME")]
    NoName,
    /// The path has this many bytes, which is above the kernel's limit.
    #[error(
        "the socket path has {0} bytes, but the limit is {MAX_PATH_BYTES}; use a shorter or a relative path"
    )]
    TooLong(usize),
    /// The path has a character that clients would decode or cut off, or that separates URLs.
    #[error("a socket path must not contain {0:?}")]
    Character(char),
}

impl SocketUrl {
    /// Returns `None` for an address of any other kind. The two slashes after the scheme are optional.
    pub fn parse(text: &str) -> Result<Option<Self>, SocketUrlError> {
        let Some((scheme, rest)) = text.trim().split_once(':') else { return Ok(None) };
        let is_tls = scheme.eq_ignore_ascii_case("unixs");
        // `unix:2379` is a port of the host `unix`.
        if !(is_tls || scheme.eq_ignore_ascii_case("unix")) || rest.parse::<u16>().is_ok() {
            return Ok(None);
        }
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if let Some(character) = path.chars().find(|c| c.is_control() || "?#%,".contains(*c)) {
            return Err(SocketUrlError::Character(character));
        }
        if path.is_empty() || path.ends_with('/') {
            return Err(SocketUrlError::NoName);
        }
        if path.len() > MAX_PATH_BYTES {
            return Err(SocketUrlError::TooLong(path.len()));
        }
        Ok(Some(Self { path: path.to_owned(), is_tls }))
    }

    /// Like [`Self::parse`], for an address that is already validated or is only classified.
    pub fn of(text: &str) -> Option<Self> {
        Self::parse(text).ok().flatten()
    }

    /// The socket file, relative to the working directory unless it is absolute.
    pub fn path(&self) -> &Path {
        Path::new(&self.path)
    }

    /// Whether the scheme is `unixs`.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns the same socket with the scheme `unixs`.
    #[must_use]
    pub fn with_tls(self) -> Self {
        Self { is_tls: true, ..self }
    }

    /// The name that the server's certificate must have. As in etcd's client, it is the file name without a `:PORT`.
    pub fn server_name(&self) -> &str {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        name.rsplit_once(':').map_or(name, |(host, _)| host)
    }
}

impl fmt::Display for SocketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_tls { "unixs" } else { "unix" }, self.path)
    }
}

/// Selects one of a member's client URLs. A socket is the last choice, because only the member's host can reach it.
pub fn preferred_url(urls: &[String]) -> Option<&String> {
    urls.iter().find(|url| SocketUrl::of(url).is_none()).or(urls.first())
}

/// Fails if a socket URL of the member with `id` was answered by another member. That happens when members on several
/// hosts advertise the same path. The error is a reason for users.
pub fn check_responder(url: &str, id: u64, responder: Option<u64>) -> Result<(), String> {
    match responder.filter(|responder| *responder != id && SocketUrl::of(url).is_some()) {
        Some(other) => {
            Err(format!("on this host, {url} belongs to member {other:x}; advertise a TCP address too"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_names_a_path_and_a_server() {
        for (text, url, name) in [
            ("unix:///run/etcd.sock", "unix:///run/etcd.sock", "etcd.sock"),
            (" UNIXS:/run/localhost:0", "unixs:///run/localhost:0", "localhost"),
            ("unix://localhost:2379", "unix://localhost:2379", "localhost"),
            ("unixs:127.0.0.1:2379", "unixs://127.0.0.1:2379", "127.0.0.1"),
        ] {
            let socket = SocketUrl::of(text).unwrap();
            assert_eq!((socket.to_string().as_str(), socket.server_name()), (url, name));
        }
        for text in ["unix:2379", "unix", "http://unix:1", "unixes://a"] {
            assert_eq!(SocketUrl::parse(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn invalid_paths_are_rejected() {
        let of_length = |bytes| SocketUrl::parse(&format!("unix://{}", "a".repeat(bytes)));
        assert!(of_length(107).is_ok());
        assert_eq!(of_length(108), Err(SocketUrlError::TooLong(108)));
        assert_eq!(of_length(0), Err(SocketUrlError::NoName));
        assert_eq!(SocketUrl::parse("unix:///run/"), Err(SocketUrlError::NoName));
        assert_eq!(SocketUrl::parse("unix:///a%20b"), Err(SocketUrlError::Character('%')));
    }

    #[test]
    fn an_advertised_socket_is_the_last_choice_and_must_be_the_members_own() {
        let urls = ["unix:///a", "http://b:1"].map(str::to_owned);
        assert_eq!((preferred_url(&urls), preferred_url(&urls[..1])), (Some(&urls[1]), Some(&urls[0])));
        assert!(check_responder(&urls[0], 1, Some(1)).and(check_responder(&urls[1], 1, Some(2))).is_ok());
        assert!(check_responder(&urls[0], 1, Some(2)).unwrap_err().contains("member 2"));
    }
}
