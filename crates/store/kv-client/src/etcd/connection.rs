//! Manages the connections to the endpoints, and implements the retry and failover loop that every call uses.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use connections::dns;
use etcd_api::socket_url::SocketUrl;
use etcd_api::status::{ErrorClass, classify};
use kv_types::Rejection;
use kv_types::seams::Rng;
use retry_policy::{Backoff, Policy};
use tls_kit::Connector;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::activity::Activity;
use super::channel::{channel, uses_tls};
use super::login::{Line, Login, Token};
use super::overlap::Attempts;
use super::rotation::{Rotation, Route};
use crate::kv::KvError;

/// The timeouts and credentials of a client.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// The total timeout of a call, including retries. A response that is still arriving is not cut off.
    pub call_timeout: Duration,
    /// How long one attempt of a repeatable call may receive nothing before another endpoint is tried. It doubles
    /// within a call once every endpoint has exceeded it.
    pub try_timeout: Duration,
    /// The timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// The credentials for a store that requires authentication.
    pub login: Option<Login>,
    /// The interval between HTTP/2 pings on an idle connection. It is also the timeout for the response to a ping.
    pub probe_interval: Duration,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self {
            call_timeout: Duration::from_secs(5),
            try_timeout: Duration::from_millis(1500),
            connect_timeout: Duration::from_millis(1000),
            login: None,
            probe_interval: Duration::from_secs(2),
        }
    }
}

/// The gRPC status code for a store that is out of space.
const RESOURCE_EXHAUSTED: i32 = 8;
/// The maximum number of logins per call. A second one is needed if a password change invalidates the new token.
const MAX_LOGINS: usize = 2;

/// Whether a call may be sent again when its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// The call is read-only or idempotent.
    Always,
    /// The call is idempotent and waits for a commit. An attempt that times out stays in flight.
    Overlapping,
    /// The call is retried only if it is known not to have been applied.
    IfNotSent,
}

/// Draws from the thread's random number generator.
struct ProcessRng;

impl Rng for ProcessRng {
    fn next_u64(&self) -> u64 {
        rand::random()
    }
}

/// Configures an endpoint (`HOST:PORT` or `http://HOST:PORT`) with the client's timeouts, without connecting.
pub fn endpoint(name: &str, options: &EtcdOptions) -> Result<Endpoint, KvError> {
    // tonic would connect in plain text.
    if uses_tls(name) {
        return Err(KvError::NotSent(format!("{name} needs TLS; connect with etcd::channel")));
    }
    let endpoint = Endpoint::from_shared(syntax::address::with_scheme(name, "http"))
        .and_then(|endpoint| endpoint.user_agent(etcd_api::USER_AGENT))
        .map_err(|e| KvError::NotSent(format!("{name} is not a valid endpoint: {e}")))?
        .connect_timeout(options.connect_timeout)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(options.probe_interval)
        .keep_alive_timeout(options.probe_interval)
        .keep_alive_while_idle(true);
    Ok(endpoint)
}

pub(super) struct Connections {
    channels: Vec<(String, Channel)>,
    rotation: Rotation,
    /// True until the endpoints' host names have been looked up once.
    needs_lookup: AtomicBool,
    options: EtcdOptions,
    /// How long a rejected call is repeated, if that is less than its timeout.
    pub overload_timeout: OnceLock<Duration>,
    rng: Arc<dyn Rng>,
    token: Token,
    /// The number of successful logins.
    logins: AtomicU64,
    /// The number of logins in a row that timed out.
    slow_logins: AtomicU32,
    /// Held during a login. Each costs the store a password hash, so concurrent calls share one.
    login_lock: tokio::sync::Mutex<()>,
    /// `None` if the caller supplied the channels, which then cannot be created again.
    connector: Option<Connector>,
}

impl Connections {
    pub(crate) fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: EtcdOptions,
        connector: Connector,
    ) -> Result<Self, KvError> {
        let mut channels = Vec::new();
        for name in endpoints {
            let name = name.as_ref().trim();
            channels.push((name.to_owned(), channel(name, &options, &connector)?));
        }
        let connections = Self::over(channels, options, Arc::new(ProcessRng))?;
        Ok(Self { connector: Some(connector), needs_lookup: AtomicBool::new(true), ..connections })
    }

    /// Creates separate connections to the same endpoints, driven by the current runtime.
    pub(crate) fn apart(&self) -> Option<Self> {
        let names = self.channels.iter().map(|(name, _)| name);
        Self::new(names, self.options.clone(), self.connector.clone()?).ok()
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.channels.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn over(
        channels: Vec<(String, Channel)>,
        options: EtcdOptions,
        rng: Arc<dyn Rng>,
    ) -> Result<Self, KvError> {
        if channels.is_empty() {
            return Err(KvError::NotSent("no endpoint is configured".into()));
        }
        Ok(Self {
            rotation: Rotation::new(channels.len(), &*rng),
            channels,
            needs_lookup: AtomicBool::new(false),
            options,
            rng,
            token: Token::default(),
            logins: AtomicU64::new(0),
            slow_logins: AtomicU32::new(0),
            overload_timeout: OnceLock::new(),
            login_lock: tokio::sync::Mutex::default(),
            connector: None,
        })
    }

    pub(crate) fn options(&self) -> &EtcdOptions {
        &self.options
    }

    pub(crate) fn rng(&self) -> &dyn Rng {
        &*self.rng
    }

    /// Starts a backoff seeded from the client's `Rng`, so that simulations stay deterministic.
    pub(crate) fn backoff(&self) -> Backoff {
        Policy::CLIENT.start_seeded(self.rng.next_u64())
    }

    pub(crate) fn current_name(&self) -> &str {
        &self.channels[self.rotation.current()].0
    }

    /// Returns the index and the channel of the current endpoint.
    pub(crate) fn current(&self) -> (usize, Line) {
        let at = self.rotation.current();
        (at, self.token.on(self.channels[at].1.clone()))
    }

    /// Returns the name and the channel of every endpoint.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, Line)> {
        self.channels.iter().map(|(name, channel)| (name.as_str(), self.token.on(channel.clone())))
    }

    /// Creates a channel to an address that is not one of the endpoints, with the same credentials.
    pub(crate) fn dial(&self, url: &str) -> Result<Line, KvError> {
        // An advertised URL must not downgrade the token to plain text.
        let url = match (uses_tls(&self.channels[0].0), SocketUrl::of(url)) {
            (true, Some(socket)) => socket.with_tls().to_string(),
            (true, None) => url.replacen("http://", "https://", 1),
            (false, _) => url.to_owned(),
        };
        let unknown = || KvError::NotSent(format!("{url} is not one of the client's endpoints"));
        Ok(self.token.on(channel(&url, &self.options, self.connector.as_ref().ok_or_else(unknown)?)?))
    }

    /// Obtains a new token from the endpoint with index `at`, unless another call has done so since there were `seen`
    /// logins. The timeout doubles after each login that exceeds it, also across calls: a password hash takes seconds on
    /// a busy store.
    async fn log_in(&self, at: usize, seen: u64, deadline: Instant) -> Result<(), KvError> {
        let Some(login) = &self.options.login else { return Ok(()) };
        let timed_out = |_| KvError::NotSent("the login timed out".into());
        let _turn = timeout_at(deadline, self.login_lock.lock()).await.map_err(timed_out)?;
        if self.logins.load(Ordering::Relaxed) != seen {
            return Ok(());
        }
        let factor = 2_u32.saturating_pow(self.slow_logins.load(Ordering::Relaxed));
        let began = Instant::now();
        let limit =
            self.options.try_timeout.saturating_mul(factor).min(deadline.saturating_duration_since(began));
        let result = timeout(limit, self.token.renew(login, self.channels[at].1.clone(), limit)).await;
        if began.elapsed() >= limit {
            self.slow_logins.fetch_add(1, Ordering::Relaxed);
        }
        result.map_err(timed_out)?.map_err(|status| match error_of(&status) {
            // The call itself was not executed.
            KvError::Unknown(reason) => KvError::NotSent(reason),
            error => error,
        })?;
        self.slow_logins.store(0, Ordering::Relaxed);
        self.logins.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Logs in before the first call over TLS, where a call without a token would run as the certificate's holder.
    async fn log_in_first(&self, at: usize, deadline: Instant) -> Result<(), KvError> {
        let is_due = self.options.login.is_some() && self.logins.load(Ordering::Relaxed) == 0;
        if is_due && uses_tls(&self.channels[at].0) {
            Box::pin(self.log_in(at, 0, deadline)).await?;
        }
        Ok(())
    }

    /// Looks up the host names before the first call's timeout starts, because a slow lookup takes as long as a call may.
    async fn look_up_first(&self) {
        if self.needs_lookup.load(Ordering::Relaxed) {
            Box::pin(dns::prefetch(self.endpoints())).await;
            self.needs_lookup.store(false, Ordering::Relaxed);
        }
    }

    /// Fails over to the successor of `at`, unless another call has already done so.
    pub(crate) fn fail_over(&self, at: usize) {
        self.rotation.fail_over(at);
    }

    /// Retries `call` until it has a definite result or the deadline passes. `call` gets a channel and its timeout.
    pub(crate) async fn call<T, F>(
        &self,
        repeat: Repeat,
        call: impl FnMut(Line, Duration) -> F + Send,
    ) -> Result<T, KvError>
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        self.call_observed(repeat, &Activity::default(), call).await
    }

    /// Like [`Self::call`], for a response of any size: an attempt continues while it shows `activity`.
    pub(crate) async fn call_observed<T, F>(
        &self,
        repeat: Repeat,
        activity: &Activity,
        mut call: impl FnMut(Line, Duration) -> F + Send,
    ) -> Result<T, KvError>
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        self.look_up_first().await;
        let started = Instant::now();
        let deadline = started + self.options.call_timeout;
        let mut in_flight = Attempts::new();
        let mut route = Route::new(&self.rotation);
        let mut backoff = None;
        let (mut tries, mut timeouts) = (0, 0);
        let mut try_timeout = self.options.try_timeout;
        let mut unknown = None;
        let mut no_space = None;
        let (mut overload, mut overload_backoff) = (None, None);
        let mut logins = if self.options.login.is_some() { MAX_LOGINS } else { 0 };
        loop {
            let at = route.endpoint();
            let channel = self.token.on(self.channels[at].1.clone());
            let left = deadline.saturating_duration_since(Instant::now());
            let limit = if repeat == Repeat::IfNotSent { left } else { left.min(try_timeout) };
            let began = Instant::now();
            let first_login = self.log_in_first(at, deadline).await;
            let seen = self.logins.load(Ordering::Relaxed);
            let attempt = match first_login {
                Ok(()) if repeat == Repeat::Overlapping => {
                    let first = in_flight.add(at, call(channel, left), limit).await;
                    if let Some(Ok((responder, _))) = &first {
                        route.succeed(*responder);
                    }
                    Ok(first.map(|result| result.map(|(_, response)| response)))
                }
                Ok(()) => Ok(activity.unless_silent(limit, call(channel, limit)).await),
                Err(error) => Err(error),
            };
            let error = match attempt {
                Err(error) => error,
                Ok(Some(Ok(response))) => return Ok(response),
                // The store rejected the call before executing it, so it is safe to send again.
                Ok(Some(Err(status))) if logins > 0 && self.token.needs_renewal(&status) => {
                    let Err(error) = Box::pin(self.log_in(at, seen, deadline)).await else {
                        logins -= 1;
                        continue;
                    };
                    error
                }
                Ok(Some(Err(status))) => error_of(&status),
                Ok(None) => KvError::Unknown(format!("no response within {} ms", limit.as_millis())),
            };
            // If every endpoint times out, the response may just take long to prepare.
            if began.elapsed() >= limit {
                timeouts += 1;
                if timeouts % self.channels.len() == 0 {
                    try_timeout = try_timeout.saturating_mul(2);
                }
            }
            let again = match &error {
                KvError::NotSent(_) => true,
                KvError::Unknown(_) => repeat != Repeat::IfNotSent,
                // One replica may have a smaller quota than the others, so a second one is asked.
                KvError::Rejected { code: RESOURCE_EXHAUSTED, message }
                    if no_space.is_none()
                        && self.channels.len() > 1
                        && *message == Rejection::NoSpace.to_string() =>
                {
                    no_space = Some(error.clone());
                    true
                }
                // A full store rejected this attempt, but an earlier one without a response may have been applied.
                KvError::Rejected { code: RESOURCE_EXHAUSTED, .. } => return Err(unknown.unwrap_or(error)),
                KvError::Rejected { .. } | KvError::Compacted { .. } => return Err(error),
            };
            let is_overload = error.is_overload();
            if !is_overload {
                route.advance(at, !in_flight.is_empty());
                tries += 1;
            } else if repeat == Repeat::Always {
                // Another replica may have capacity for a read. A write needs the same leader on any of them.
                route.bypass(at);
            }
            let error = self.named(at, error);
            if matches!(error, KvError::Unknown(_)) {
                unknown = Some(error.clone());
            }
            let wait = if is_overload {
                overload = Some(error.clone());
                let start = || Policy::OVERLOAD.start_seeded(self.rng.next_u64());
                overload_backoff.get_or_insert_with(start).next_delay()
            } else if tries % self.channels.len() == 0 {
                // Every endpoint has failed: the cluster may be electing a leader.
                backoff.get_or_insert_with(|| self.backoff()).next_delay()
            } else {
                Duration::ZERO
            };
            // A try cut short by the deadline would turn "not sent" into "unknown".
            let has_time = Instant::now() + wait + self.options.call_timeout / 10 < deadline;
            let exceeds = |timeout: &Duration| started.elapsed() + wait > *timeout;
            let gives_up =
                is_overload && unknown.is_none() && self.overload_timeout.get().is_some_and(exceeds);
            if !again || !has_time || gives_up {
                route.give_up();
                return Err(unknown.or(no_space).or(overload).unwrap_or(error));
            }
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
        }
    }

    fn named(&self, at: usize, error: KvError) -> KvError {
        let name = &self.channels[at].0;
        match error {
            KvError::NotSent(text) => KvError::NotSent(format!("{name}: {text}")),
            KvError::Unknown(text) => KvError::Unknown(format!("{name}: {text}")),
            other => other,
        }
    }
}

/// Whether a TLS port has rejected a plain connection. It does so with HTTP/2's `INADEQUATE_SECURITY`, which tonic
/// reports like a denied request.
pub fn requires_tls(status: &Status) -> bool {
    status.code() == tonic::Code::PermissionDenied && status.message().starts_with("h2 protocol error")
}

/// Converts a gRPC status to the error for the caller.
pub(super) fn error_of(status: &Status) -> KvError {
    if requires_tls(status) {
        return KvError::NotSent(
            "the port requires TLS; configure a CA and a certificate, or use https://".into(),
        );
    }
    let explained = |message| tls_kit::explain(status).unwrap_or(message);
    match classify(status) {
        ErrorClass::NotSent(message) => KvError::NotSent(explained(message)),
        ErrorClass::Unknown(message) => KvError::Unknown(explained(message)),
        class @ (ErrorClass::Rejected { .. } | ErrorClass::Compacted { .. }) => class.into(),
    }
}

/// Wraps `message` in a request that carries the client's timeout to the server.
pub(super) fn timed<T>(message: T, limit: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

#[cfg(test)]
mod tests {
    use etcd_api::status::TOO_MANY_REQUESTS;

    use super::*;

    fn connections() -> Connections {
        // No call uses these channels.
        let channel =
            |name: &str| (name.to_owned(), Endpoint::from_static("http://127.0.0.1").connect_lazy());
        Connections::over(["a", "b", "c"].map(channel).into(), EtcdOptions::default(), Arc::new(ProcessRng))
            .unwrap()
    }

    fn rejection() -> Status {
        Status::resource_exhausted(TOO_MANY_REQUESTS)
    }

    #[tokio::test(start_paused = true)]
    async fn each_rejection_is_followed_by_a_pause_and_moves_no_other_call() {
        for repeat in [Repeat::Always, Repeat::Overlapping, Repeat::IfNotSent] {
            let (connections, mut sent) = (connections(), Vec::new());
            let current = connections.current().0;
            let call = |_, _| {
                assert_eq!(connections.current().0, current);
                sent.push(Instant::now());
                std::future::ready(Err::<(), _>(rejection()))
            };
            let error = connections.call(repeat, call).await.unwrap_err().to_string();
            assert!(error.starts_with("the store is overloaded, and nothing was applied: "), "{error}");
            assert!(error.ends_with(TOO_MANY_REQUESTS) && (5..10).contains(&sent.len()), "{error}, {sent:?}");
            assert!(sent.windows(2).all(|pair| pair[1] - pair[0] >= Policy::OVERLOAD.first() / 2));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_is_reported_within_the_overload_timeout() {
        let (connections, began) = (connections(), Instant::now());
        connections.overload_timeout.set(Duration::from_secs(1)).unwrap();
        let call = |_, _| std::future::ready(Err::<(), _>(rejection()));
        assert!(connections.call(Repeat::IfNotSent, call).await.unwrap_err().is_overload());
        assert!(began.elapsed() <= Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_passes_an_overloaded_and_a_failed_replica() {
        let connections = connections();
        let current = connections.current().0;
        let mut results = [Err(rejection()), Err(Status::unavailable("down")), Ok(())].into_iter();
        connections.call(Repeat::Always, |_, _| std::future::ready(results.next().unwrap())).await.unwrap();
        assert_eq!(connections.current().0, current);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_does_not_hide_an_unknown_outcome() {
        let mut first = Some(Status::unavailable("connection reset"));
        let call = |_, _| std::future::ready(Err::<(), _>(first.take().unwrap_or_else(rejection)));
        assert!(matches!(connections().call(Repeat::Overlapping, call).await, Err(KvError::Unknown(_))));
    }
}
