//! Limits how many nodes download a large blob from this node. The others are redirected to those nodes, so a package
//! spreads as a tree.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use axum::http::HeaderMap;
use package_files::Digest;
use package_files::peer::{INSIST_HEADER, NODE_HEADER};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How many nodes are served a large file before further nodes are redirected to them.
const MAX_DOWNLOADERS: usize = 2;
/// How long a node counts as a recent downloader of a file.
const DOWNLOADER_TTL: Duration = Duration::from_secs(60);

/// The nodes that recently downloaded each large file from this node.
#[derive(Debug, Default)]
pub(crate) struct FanOut {
    to: Mutex<HashMap<Digest, BTreeMap<String, Instant>>>,
}

impl FanOut {
    /// Returns the nodes to redirect the caller to, or `None` to serve the file. A caller that does not send its own
    /// node address is always served.
    pub(crate) fn others(&self, digest: Digest, headers: &HeaderMap) -> Option<Vec<String>> {
        let node = headers.get(NODE_HEADER).and_then(|node| node.to_str().ok())?;
        let skips_redirect = headers.contains_key(INSIST_HEADER);
        self.next(digest, node, skips_redirect, Instant::now())
    }

    fn next(&self, digest: Digest, node: &str, skips_redirect: bool, now: Instant) -> Option<Vec<String>> {
        let mut to = self.to.lock();
        to.retain(|_, nodes| {
            nodes.retain(|_, at| now.saturating_duration_since(*at) < DOWNLOADER_TTL);
            !nodes.is_empty()
        });
        let nodes = to.entry(digest).or_default();
        if skips_redirect || nodes.contains_key(node) || nodes.len() < MAX_DOWNLOADERS {
            nodes.insert(node.to_owned(), now);
            return None;
        }
        Some(nodes.keys().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_third_node_is_sent_to_the_first_two_until_they_are_forgotten() {
        let (fan_out, file, now) = (FanOut::default(), Digest::of(b"x"), Instant::now());
        let ask = |node: &str, at| fan_out.next(file, node, false, now + Duration::from_secs(at));
        assert_eq!((ask("a:1", 0), ask("b:1", 1)), (None, None));
        assert_eq!(ask("a:1", 2), None, "a resumed transfer");
        assert_eq!(ask("c:1", 3), Some(vec!["a:1".to_owned(), "b:1".to_owned()]));
        assert_eq!(fan_out.next(Digest::of(b"y"), "c:1", false, now), None, "another file");
        assert_eq!(fan_out.next(file, "d:1", true, now), None, "who insists is given it");
        assert_eq!(ask("e:1", 100), None);
    }
}
