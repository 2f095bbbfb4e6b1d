//! Verifies that a peer connects from an address that its certificate names.
//!
//! Names are only resolved forward. Unlike in etcd there is no reverse lookup, because the owner of an address controls
//! its PTR record. A wildcard name therefore stands for the members' hosts that it matches.

use std::collections::BTreeSet;
use std::net::IpAddr;

use connections::dns;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use server_runtime::browser::host_of;
use tls_kit::Identity;

/// Maximum number of DNS lookups for one connection.
const MAX_LOOKUPS: usize = 32;

/// `peers` are the members' peer addresses. As in etcd, a certificate without any name or address passes.
pub(super) async fn verify(identity: &Identity, source: IpAddr, peers: &[String]) -> Result<(), String> {
    let source = source.to_canonical();
    if identity.hosts().is_empty() || identity.ip_addresses.contains(&source) {
        return Ok(());
    }
    let members: BTreeSet<_> =
        peers.iter().map(|peer| host_of(peer)).filter(|host| identity.covers(host)).collect();
    let others = identity.dns_names.iter().filter(|name| !name.starts_with('*') && !members.contains(*name));
    let mut lookups = FuturesUnordered::new();
    for name in members.iter().chain(others).take(MAX_LOOKUPS) {
        lookups.push(dns::resolve(name, 0));
    }
    while let Some(addresses) = lookups.next().await {
        if addresses.into_iter().flatten().any(|address| address.ip().to_canonical() == source) {
            return Ok(());
        }
    }
    Err(format!("the certificate is valid for {:?}, but the peer connects from {source}", identity.hosts()))
}
