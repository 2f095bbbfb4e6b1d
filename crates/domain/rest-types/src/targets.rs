//! Defines the response to Prometheus's HTTP service discovery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One process that Prometheus scrapes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ScrapeTarget {
    /// The one `HOST[:PORT]` to connect to.
    pub targets: Vec<String>,
    /// The labels of its series, and the rest of its URL in `__scheme__` and `__metrics_path__`.
    pub labels: BTreeMap<String, String>,
}

impl ScrapeTarget {
    /// Returns `None` unless `url` is `http[s]://HOST[:PORT]/PATH`. Prometheus percent-encodes the path.
    pub fn new(url: &str, labels: &[(&str, &str)]) -> Option<Self> {
        let (scheme, rest) =
            syntax::address::split_scheme(url).filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let (address, path) = rest.split_at(rest.find('/')?);
        let location = [("__scheme__", scheme), ("__metrics_path__", path)];
        let labels = labels.iter().chain(&location).map(|(name, value)| ((*name).into(), (*value).into()));
        Some(Self { targets: vec![address.to_owned()], labels: labels.collect() })
    }
}
