//! Chooses the dispatchers to call: those that are configured, or else the live ones that the store lists.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::{join_all, select_ok};
use kv_client::{Stored, TypedKey as _};
use kv_types::{Op, OpReply, RangeRequest, Txn};
use records::{
    Reader as _, Scope,
    keys::{FrozenKey, NodeKey, NodeSeenKey},
    record::Node,
};

use super::{Dispatchers, proxy};
use crate::{
    address::{protects_token, without_scheme},
    cli::Globals,
    client::{Client, RawStore, load_from},
    exit::Failure,
    pool::Connections,
    store::Store,
};

/// Timeout for connecting to a dispatcher. It is doubled for TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the registered dispatchers are used before they are read again.
const DISCOVERY_MAX_AGE: Duration = Duration::from_secs(2);

const NO_DISPATCHER: &str = "no dispatcher is alive: start one with systemctl start metastore-dispatcher, or with metastored dispatcher";

impl Client<'_> {
    /// Returns the configured dispatchers, or else the live ones.
    pub async fn dispatchers(self) -> Result<Dispatchers, Failure> {
        let globals = self.globals;
        if !globals.dispatchers.is_empty() {
            return Dispatchers::configured(globals);
        }
        let urls = live(globals).await?;
        if urls.is_empty() {
            return Err(Failure::unavailable(NO_DISPATCHER));
        }
        Dispatchers::new(globals, urls)
    }

    /// Returns the URLs of the dispatchers that a replica has last known. It needs no quorum.
    pub async fn last_known_dispatchers(self) -> Result<Vec<String>, Failure> {
        let read = Op::Range(RangeRequest { serializable: true, ..RangeRequest::prefix(NodeKey::PREFIX) });
        let txn = &Txn { success: vec![read], ..Txn::default() };
        // All at once, because a host that is off takes seconds to fail.
        let reads = self.globals.endpoints.iter().map(|endpoint| {
            Box::pin(
                async move { Store::connect_to(endpoint, self.globals).await?.read_txn(txn.clone()).await },
            )
        });
        let (mut reply, _) = select_ok(reads).await?;
        let Some(OpReply::Range(nodes)) = reply.value.replies.pop() else { return Ok(Vec::new()) };
        Ok(nodes
            .kvs
            .iter()
            .filter_map(|kv| url_of(self.globals, &Stored::<Node>::read(kv).ok()?.value))
            .collect())
    }
}

impl Dispatchers {
    /// Returns the dispatchers of the flags, the variables or the context.
    pub(crate) fn configured(globals: &Globals) -> Result<Self, Failure> {
        let exposed = globals.dispatchers.iter().find(|url| globals.token.is_some() && !protects_token(url));
        if let Some(url) = exposed {
            return Err(Failure::usage(format!(
                "refusing to send a token over plain HTTP to {url}: use https://, or a tunnel on localhost"
            )));
        }
        Self::new(globals, globals.dispatchers.clone())
    }

    /// Uses the connections of the previous call, if that had the same URLs.
    pub(super) fn new(globals: &Globals, urls: Vec<String>) -> Result<Self, Failure> {
        let settings = (urls.clone(), globals.token.is_some());
        let Connections { http, first } =
            globals.pool.rest.get_or_create(settings, || Self::connect(globals, &urls))?;
        let Globals { token, has_session, team, tls, .. } = globals;
        Ok(Self {
            urls,
            first,
            http,
            token: token.clone(),
            has_session: *has_session,
            team: team.clone(),
            tls: tls.clone(),
            staleness: globals.accepts_stale.then(|| globals.staleness.clone()),
            retries: globals.retries,
            command_timeout: globals.command_timeout,
            upload: None,
        })
    }

    fn connect(globals: &Globals, urls: &[String]) -> Result<Connections, Failure> {
        let uses_tls = urls.iter().any(|url| url.starts_with("https://"));
        let http = reqwest::Client::builder()
            .connect_timeout(if uses_tls { 2 * CONNECT_TIMEOUT } else { CONNECT_TIMEOUT })
            .dns_resolver(connections::dns::HttpResolver)
            .no_proxy()
            .redirect(proxy::redirects(globals.token.is_some()))
            .tls_backend_preconfigured(globals.tls.connector().config(&[]))
            .build()
            .map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Connections { http, first: Arc::default() })
    }
}

/// Returns the URLs of the live dispatchers.
async fn live(globals: &Globals) -> Result<Vec<String>, Failure> {
    let mut urls: Vec<String> =
        registered(globals).await?.iter().filter_map(|node| url_of(globals, node)).collect();
    if urls.is_empty()
        && let Some(advice) = globals.client().freeze_advice().await
    {
        urls = Box::pin(of_frozen_cluster(globals)).await.unwrap_or_default();
        if urls.is_empty() {
            return Err(Failure::unavailable(advice));
        }
    }
    Ok(urls)
}

/// Returns the records of the live dispatchers. If there are some, they are up to [`DISCOVERY_MAX_AGE`] old.
async fn registered(globals: &Globals) -> Result<Vec<Node>, Failure> {
    let addresses = [globals.endpoints.as_slice(), globals.dispatchers.as_slice()].concat();
    if let Some((read_at, nodes)) = globals.pool.registered.get(&addresses)
        && !nodes.is_empty()
        && read_at.elapsed() < DISCOVERY_MAX_AGE
    {
        return Ok(nodes);
    }
    let all = globals.client().load(Scope::nodes()).await?.all::<NodeKey>()?;
    let nodes: Vec<Node> =
        all.into_iter().map(|(_, node)| node.value).filter(|node| node.rest_url().is_some()).collect();
    globals.pool.registered.set(addresses, (Instant::now(), nodes.clone()));
    Ok(nodes)
}

/// Returns the dispatchers of a frozen cluster. They serve, so that rights can be withdrawn, but cannot register.
async fn of_frozen_cluster(globals: &Globals) -> Result<Vec<String>, Failure> {
    let marker = Scope::default().and_all::<FrozenKey>();
    let view = globals.client().load(marker.clone().and_all::<NodeSeenKey>()).await?;
    let mut addresses =
        BTreeSet::from_iter(globals.listed_dispatchers.map(|list| list(globals)).unwrap_or_default());
    if addresses.is_empty() {
        addresses
            .extend(view.all::<NodeSeenKey>()?.into_iter().filter_map(|(_, seen)| seen.value.rest_address));
    }
    let scheme = if globals.store_uses_tls() { "https" } else { "http" };
    let own_marker = view.keys::<FrozenKey>()?;
    // An address from the backup may still belong to the old cluster. The marker's key has the id of the new one.
    let verify = async |address: &String| {
        let url = format!("{scheme}://{}", without_scheme(address));
        if globals.token.is_some() && !protects_token(&url) {
            return None;
        }
        let dispatchers = Dispatchers::new(globals, vec![url.clone()]).ok()?;
        let store = RawStore::Rest { dispatchers, timeout: globals.command_timeout };
        let its_marker = load_from(&store, marker.clone()).await.ok()?.keys::<FrozenKey>().ok()?;
        (its_marker == own_marker).then_some(url)
    };
    Ok(join_all(addresses.iter().map(verify)).await.into_iter().flatten().collect())
}

fn url_of(globals: &Globals, node: &Node) -> Option<String> {
    let url = node.rest_url()?;
    // While a cluster moves to TLS, a client that has not moved yet keeps working.
    let stays_plain = node.security.tls.as_deref() == Some("prefer")
        && !globals.tls.is_configured()
        && !globals.store_uses_tls();
    Some(if stays_plain { format!("http://{}", without_scheme(&url)) } else { url })
}
