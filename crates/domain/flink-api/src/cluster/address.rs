//! Parses the address of a JobManager, and keeps its credentials out of logs and errors.

use std::fmt;

use reqwest::Url;

/// The REST endpoint of one JobManager. `Display` and `Debug` omit the credentials.
#[derive(Clone)]
pub(super) struct Address(Url);

impl Address {
    /// Parses `HOST:PORT` or `http[s]://[USER:PASSWORD@]HOST[:PORT][/PREFIX]`.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let url = syntax::address::url(text.trim(), "http").filter(|url| url.host_str().is_some());
        // An unencoded delimiter in a password ends the authority early, and the rest would be shown as a path.
        let is_plain =
            |url: &Url| !url.path().contains('@') && url.query().is_none() && url.fragment().is_none();
        match url.filter(is_plain) {
            Some(url) if matches!(url.scheme(), "http" | "https") => Ok(Self(url)),
            _ => Err("expected HOST:PORT or http[s]://[USER:PASSWORD@]HOST:PORT[/PREFIX], with special \
                      characters in the password percent-encoded"),
        }
    }

    /// Parses every address. The error identifies the invalid one without its credentials.
    pub(crate) fn parse_all(texts: &[String]) -> Result<Vec<Self>, String> {
        // A comma in a password splits it over several list items, so no item is safe to show.
        let is_secret = texts.iter().any(|text| text.contains('@'));
        let parse = |(index, text): (usize, &String)| {
            Self::parse(text).map_err(|reason| match is_secret {
                true => format!("address {} is invalid: {reason}", index + 1),
                false => format!("address \"{text}\" is invalid: {reason}"),
            })
        };
        texts.iter().enumerate().map(parse).collect()
    }

    /// `HOST:PORT`.
    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.0.host_str().unwrap_or_default(), self.0.port_or_known_default().unwrap_or(80))
    }

    /// The path prefix without a trailing slash; empty if there is none.
    pub(crate) fn prefix(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }

    pub(crate) fn is_https(&self) -> bool {
        self.0.scheme() == "https"
    }

    pub(crate) fn has_origin_of(&self, url: &Url) -> bool {
        url.origin() == self.0.origin()
    }

    pub(crate) fn has_credentials(&self) -> bool {
        !self.0.username().is_empty() || self.0.password().is_some()
    }

    /// The URL of a route, with the credentials. `reqwest` moves them into an `Authorization` header.
    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}{path}", self.0.as_str().trim_end_matches('/'))
    }

    /// The route and query that a URL names, if it is below this address.
    pub(crate) fn route_of(&self, url: &Url) -> Option<String> {
        let path = url.path().strip_prefix(self.prefix()).filter(|_| self.has_origin_of(url))?;
        let path = if path.is_empty() { "/" } else { path };
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        path.starts_with('/').then(|| format!("{path}{query}"))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.0.scheme(), self.authority(), self.prefix())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::Cluster;

    #[test]
    fn an_address_has_a_host_a_port_and_a_prefix() {
        for (text, address, prefix) in [
            ("h1:8081 ", "h1:8081", ""),
            ("https://h1", "h1:443", ""),
            ("http://[::1]:8082/", "[::1]:8082", ""),
            ("http://user:s3cret@h/a/flink/", "h:80", "/a/flink"),
        ] {
            let cluster = Cluster::new(&[text.into()]).unwrap();
            assert_eq!((cluster.address().as_str(), cluster.path_prefix()), (address, prefix));
            assert!(!format!("{cluster:?}").contains("s3cret"));
        }
        assert!(Cluster::new(&["h1:port".into()]).unwrap_err().contains("h1:port"));
        assert!(Cluster::new(&[]).is_err());
    }

    #[test]
    fn an_invalid_address_does_not_reveal_its_password() {
        for list in [
            "http://user:s3cret@h:port",
            "user:s3cret#x@h:1",
            "http://user:12/s3cret@h:1",
            "ftp://user:s3cret@h:1",
            "http://user:s3cret,x@h:1",
        ] {
            let error = Cluster::new(&list.split(',').map(Into::into).collect::<Vec<_>>()).unwrap_err();
            assert!(error.starts_with("address 1 is invalid") && !error.contains("s3cret"), "{error}");
        }
    }
}
