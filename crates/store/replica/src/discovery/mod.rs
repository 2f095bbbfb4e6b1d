//! Finds the initial members in etcd's DNS SRV records, in place of `cluster.initial`.
//!
//! A record has no member name. This replica's entry is the one that resolves to its advertised peer address, and the
//! others stay unnamed until they respond. Every record counts, whether or not its host resolves yet: a shorter list
//! would have a smaller majority, which could form a second cluster.
//!
//! Priorities and weights are ignored. A replica that lacks its own record retries, where etcd exits. Without a peer
//! CA, a peer's certificate is verified for its host, where etcd uses the domain.

mod dns;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use consensus::{HTTPS, InitialMember, MAX_MEMBERS, RaftOptions, without_scheme};
use retry_policy::Policy;

use self::dns::{Resolver, Target};
use crate::config::ReplicaOptions;
use crate::error::StartError;

const KEY: &str = "cluster.discovery-srv";
/// Consecutive attempts in which a failed lookup is an error. Some name servers fail a query for a name that they lack.
const STRICT_ATTEMPTS: u32 = 3;
/// Timeout of the one lookup of a secured member that has data.
const HINT_TIMEOUT: Duration = Duration::from_secs(2);

/// Validates the discovery keys, unless the data directory makes them obsolete.
pub(crate) fn check(options: &ReplicaOptions) -> Result<(), StartError> {
    if options.discovery_srv.is_empty() || options.stored_names().is_some() {
        return Ok(());
    }
    let (key, why) = if !options.initial.is_empty() {
        (KEY, "cannot be combined with cluster.initial; remove one of them".to_owned())
    } else if !dns::is_name(&options.discovery_srv) {
        (KEY, format!("{:?} is not a domain name, such as example.com", options.discovery_srv))
    } else if !dns::is_name(&service(options, true)) {
        ("cluster.discovery-srv-name", format!("{:?} is not valid in a DNS name", options.discovery_srv_name))
    } else {
        return Ok(());
    };
    Err(StartError::Config { key, why })
}

/// Replaces the initial members of `raft` with those in DNS, if discovery applies. Retries until they include this
/// replica, and logs what is missing.
pub(crate) async fn apply(options: &ReplicaOptions, raft: &mut RaftOptions) -> Result<(), StartError> {
    check(options)?;
    if options.discovery_srv.is_empty() {
        return Ok(());
    }
    if options.stored_names().is_some() {
        // A secured member that stopped before it received the membership needs peers to confirm its leader.
        if options.security.enable
            && options.initial.is_empty()
            && let Ok(Ok(members)) =
                tokio::time::timeout(HINT_TIMEOUT, members(options, raft, &mut { STRICT_ATTEMPTS })).await
        {
            raft.initial = members;
        }
        return Ok(());
    }
    let (mut backoff, mut failures) = (Policy::BACKGROUND.start(), 0u32);
    raft.initial = loop {
        match members(options, raft, &mut failures).await {
            Ok(members) => break members,
            Err(cause) => tracing::warn!(cause, "failed to discover the initial members in DNS; retrying"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    };
    let peers: Vec<_> = raft.initial.iter().map(|member| member.peer_addr.as_str()).collect();
    tracing::info!(peers = peers.join(","), "discovered the initial members in DNS");
    Ok(())
}

/// The DNS name of the records of members with or without TLS.
fn service(options: &ReplicaOptions, is_tls: bool) -> String {
    let (name, domain) = (&options.discovery_srv_name, &options.discovery_srv);
    let (ssl, dash) = (if is_tls { "-ssl" } else { "" }, if name.is_empty() { "" } else { "-" });
    format!("_etcd-server{ssl}{dash}{name}._tcp.{domain}")
}

/// Makes one attempt. `failures` counts the consecutive attempts with a failed lookup. After [`STRICT_ATTEMPTS`], such a
/// service counts as having no records.
async fn members(
    options: &ReplicaOptions,
    raft: &RaftOptions,
    failures: &mut u32,
) -> Result<Vec<InitialMember>, String> {
    let resolver = Resolver::load().await;
    let advertises_tls = raft.peer_addr.starts_with(HTTPS);
    let (mut records, mut failure) = (BTreeMap::new(), None);
    // A target that both services list gets this replica's scheme.
    for is_tls in [!advertises_tls, advertises_tls] {
        match resolver.srv(&service(options, is_tls)).await {
            Ok(targets) => records.extend(targets.into_iter().map(|target| (target, is_tls))),
            Err(error) => failure = Some(error),
        }
    }
    let is_strict = *failures < STRICT_ATTEMPTS;
    *failures = if failure.is_some() { failures.saturating_add(1) } else { 0 };
    match failure {
        Some(error) if is_strict || records.is_empty() => return Err(error),
        Some(error) => tracing::warn!(error, "ignoring a DNS service whose lookup fails"),
        None => {}
    }
    if records.is_empty() {
        return Err(format!(
            "{} and {} have no SRV records",
            service(options, true),
            service(options, false)
        ));
    }
    if records.len() > MAX_MEMBERS {
        return Err(format!(
            "there are {} SRV records; a cluster has at most {MAX_MEMBERS} members",
            records.len()
        ));
    }
    let own = own_target(&records, &raft.peer_addr).await?;
    // Elsewhere tls.mode decides for an address without a scheme.
    if options.tls.etcd_compatible && records[own] != advertises_tls {
        return Err(format!(
            "this member advertises {}, so its record must be in {}, not in {}",
            raft.peer_addr,
            service(options, advertises_tls),
            service(options, !advertises_tls)
        ));
    }
    let member = |(target, is_tls): (&Target, &bool)| {
        let peer_addr = format!("{}{}", if *is_tls { HTTPS } else { "" }, address(target));
        match target == own {
            true => InitialMember { name: raft.node_name.clone(), peer_addr },
            false => InitialMember::unnamed(peer_addr),
        }
    };
    Ok(records.iter().map(member).collect())
}

/// Finds the record that has the advertised peer address, or else the one that resolves to the same address.
async fn own_target<'a>(records: &'a BTreeMap<Target, bool>, advertised: &str) -> Result<&'a Target, String> {
    let advertised = without_scheme(advertised);
    if let Some(target) = records.keys().find(|target| address(target).eq_ignore_ascii_case(advertised)) {
        return Ok(target);
    }
    let own =
        resolve(advertised).await.map_err(|error| format!("failed to resolve {advertised}: {error}"))?;
    let (mut found, mut seen) = (Vec::new(), Vec::new());
    for target in records.keys() {
        // The final dot keeps the search domains from being appended, but /etc/hosts matches only without it.
        let addresses = match resolve(&format!("{}.:{}", target.host, target.port)).await {
            Ok(addresses) => addresses,
            Err(_) => resolve(&address(target)).await.unwrap_or_default(),
        };
        if addresses.iter().any(|address| own.contains(address)) {
            found.push(target);
        }
        let ip = addresses.first().map_or("does not resolve".to_owned(), |address| address.ip().to_string());
        seen.push(format!("{} ({ip})", address(target)));
    }
    match found[..] {
        [target] => Ok(target),
        [] => Err(format!(
            "no SRV record resolves to this member's peer address {advertised}: {}",
            seen.join(", ")
        )),
        _ => Err(format!(
            "several SRV records resolve to this member's peer address {advertised}: {}",
            seen.join(", ")
        )),
    }
}

fn address(target: &Target) -> String {
    format!("{}:{}", target.host, target.port)
}

async fn resolve(address: &str) -> std::io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(address).await?.collect())
}
