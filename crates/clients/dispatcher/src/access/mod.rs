//! Authenticates and authorizes REST requests when `security.enable` is set. docs/reference/rest.md has the rules.
//!
//! [`enforce`] runs after routing and before any handler. It identifies the caller, checks the route's role and the
//! object's owner and team, and hands the handler an [`Actor`] for the checks inside transactions.

mod audit;
mod caller;
mod certificate_names;
pub(crate) mod cookie;
mod denial;
pub(crate) mod document;
mod in_flight;
mod owners;
mod policy;
mod target;
mod teams;
mod throttle;
mod tickets;
mod token_logins;
mod tokens;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use flink_api::RestError;
use http::header::{CACHE_CONTROL, COOKIE};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use records::keys::SessionKey;
use records::ownership::Actor;
use records::record::UserRole;
use records::tokens::Secret;
use server_runtime::Shutdown;
use server_runtime::serve::Peer;
use tls_kit::Tls;
use tokio::time::Instant;

use self::audit::{AuditedRequest, PendingChange};
use self::caller::{Caller, CallerKind, take_token, token_of};
use self::certificate_names::CertificateNames;
use self::denial::Denial;
pub(crate) use self::in_flight::RECHECK_INTERVAL;
use self::in_flight::{Bearer, InFlight};
use self::policy::{Access, Rule};
use self::target::{Target, route_of};
use self::throttle::Throttle;
use self::token_logins::TokenLogins;
use self::tokens::TokenCache;
use crate::error::{ApiError, bad_request, unavailable};
use crate::flink_proxy;
use crate::services::logins::LoggedIn;
use crate::state::AppState;

/// The delay of a failed authentication from an address that is over its limit.
const THROTTLE_DELAY: Duration = Duration::from_millis(500);

/// The state of access control. Clones share it.
#[derive(Clone)]
pub(crate) struct Gate {
    app: AppState,
    tokens: Arc<TokenCache>,
    logins: Arc<TokenLogins>,
    throttle: Arc<Throttle>,
    certificate_names: Arc<CertificateNames>,
    /// The files of the REST port, whose CRLs also end tickets.
    tls: Option<Tls>,
}

/// The authenticated user of a request, in its extensions.
#[derive(Debug, Clone)]
pub(crate) struct User {
    pub name: String,
    pub role: UserRole,
    /// True if the user logged in to the console, and so can log out.
    pub has_cookie: bool,
    /// True if a token authenticated the user, and false if a certificate did.
    pub has_token: bool,
    /// When the token expires, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The record of the token, if a login has created it.
    pub session: Option<SessionKey>,
}

/// Enforces access control as a middleware. Without a gate, it only keeps Metastore tokens from being forwarded.
pub(crate) async fn enforce(State(gate): State<Option<Gate>>, mut request: Request, next: Next) -> Response {
    let Some(gate) = gate else {
        caller::drop_token(request.headers_mut());
        cookie::take(request.headers_mut());
        return next.run(request).await;
    };
    match gate.serve(request, next).await {
        Ok(response) => response,
        Err(denial) => throttled(denial).await.into_response(),
    }
}

/// Delays a 429. Call it after the audit line is written, because a disconnect during the delay would suppress that.
async fn throttled(denial: Denial) -> RestError {
    if denial.error.status() == StatusCode::TOO_MANY_REQUESTS {
        tokio::time::sleep(THROTTLE_DELAY).await;
    }
    denial.error
}

impl Gate {
    /// Creates the gate, and starts expiring the owners of finished Flink jobs.
    pub(crate) fn start(app: AppState, tls: Option<Tls>, shutdown: &Shutdown) -> Self {
        if let Some(flink) = app.flink.clone() {
            let expiring = flink_proxy::owners::expire_finished(app.clone(), flink);
            shutdown.spawn("owners of Flink jobs", shutdown.token().run_until_cancelled_owned(expiring));
        }
        let logins = Arc::new(TokenLogins::new());
        Self {
            tokens: Arc::new(TokenCache::new(app.kv.clone(), logins.clone())),
            logins,
            throttle: Arc::new(Throttle::new(app.options.auth_max_failures)),
            certificate_names: Arc::default(),
            tls,
            app,
        }
    }

    /// Returns the gate of the routes that read the last known records. `tokens` has the tokens of the same time.
    pub(crate) fn for_outage(&self, app: AppState, tokens: Arc<dyn kv_client::Kv>) -> Self {
        Self { app, tokens: Arc::new(TokenCache::new(tokens, self.logins.clone())), ..self.clone() }
    }

    /// Exchanges a token for a session of the console. Failures are audited and throttled like those of any request.
    pub(crate) async fn log_in(&self, head: &Parts, token: &str) -> Result<Secret, RestError> {
        let peer: Peer = head.extensions.get().cloned().unwrap_or_default();
        let mut audit = AuditedRequest::new(head, peer.address);
        let verified = async {
            cookie::check_same_origin(&head.headers)?;
            let (caller, secret) = self
                .authenticate(Some(Secret::parse(token).ok_or_else(Denial::invalid_token)), &peer)
                .await?;
            // A login with the value of a cookie would make a chain of sessions, which every request has to read.
            let secret = secret.filter(|_| !caller.is_token_login).ok_or_else(Denial::invalid_token)?;
            Ok((caller, secret))
        };
        match verified.await {
            Ok((caller, secret)) => {
                audit.caller = Some(caller.clone());
                audit.allowed("logged in to the console");
                Ok(Box::pin(self.logins.create(&self.app, &secret.key(), &caller)).await)
            }
            Err(denial) => {
                audit.denied(&denial);
                Err(throttled(denial).await)
            }
        }
    }

    async fn serve(&self, request: Request, next: Next) -> Result<Response, Denial> {
        let (mut head, body) = request.into_parts();
        let rule = policy::rule(&head.method, route_of(&head), head.uri.path());
        if rule.access == Access::Open {
            return Ok(next.run(Request::from_parts(head, body)).await);
        }
        if rule.access == Access::Ticket {
            return Ok(Box::pin(self.serve_with_ticket(Request::from_parts(head, body), rule, next)).await);
        }
        let peer: Peer = head.extensions.get().cloned().unwrap_or_default();
        let mut audit = AuditedRequest::new(&head, peer.address);
        if rule.access == Access::Login {
            let mut response = next.run(Request::from_parts(head, body)).await;
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            // Even a login that is rejected replaces the user's groups.
            if response.extensions().get::<LoggedIn>().is_some() || response.status() == StatusCode::FORBIDDEN
            {
                self.tokens.clear();
            }
            return self.audit_login(response, audit, &peer);
        }
        let admitted = self.admit(&mut head, &peer, rule, &mut audit).await;
        let in_flight = admitted.inspect_err(|denial| audit.denied(denial))?;
        let is_about_logins = route_of(&head).is_some_and(|route| route.starts_with("/sso/"));
        let request = Request::from_parts(head, body);
        if rule.is_change {
            let pending = PendingChange::new(audit);
            let outcome = match in_flight {
                Some(in_flight) => Box::pin(in_flight.change(request, next)).await,
                None => Ok(next.run(request).await),
            };
            pending.finish(&outcome);
            if is_about_logins {
                self.tokens.clear();
            }
            return outcome;
        }
        let Some(in_flight) = in_flight else { return Ok(next.run(request).await) };
        let streaming = audit.clone();
        let outcome = in_flight.read(request, next, move |denial| streaming.denied(&denial)).await;
        match &outcome {
            Err(denial) => audit.denied(denial),
            Ok(response) if response.status() == StatusCode::FORBIDDEN => audit.denied_by_handler(response),
            Ok(_) => {}
        }
        outcome
    }

    /// Returns the actor of a plain query of a run's status, which has not been routed. For a request that is denied or has a
    /// cookie it returns `None`, and records nothing.
    pub(crate) async fn reader_of_status(&self, head: &Parts) -> Option<Actor> {
        let caller = match token_of(&head.headers) {
            Some(secret) => self.tokens.verify(&secret.ok()?).await.ok()?,
            None if head.headers.contains_key(COOKIE) => return None,
            None => {
                let identity = head.extensions.get::<Peer>()?.identity.as_deref()?;
                Caller::of_certificate(&identity.common_name, identity.role).into()
            }
        };
        let (actor, _) = teams::authorize(&self.app, &caller, &Target::of_run_status(head)).await.ok()?;
        Some(actor)
    }

    /// Logs who has logged in, or why a login was rejected.
    fn audit_login(
        &self,
        response: Response,
        audit: AuditedRequest,
        peer: &Peer,
    ) -> Result<Response, Denial> {
        if let Some(LoggedIn { identity, issuer }) = response.extensions().get() {
            let detail = format!("logged in as subject {:?} of {issuer}", identity.attested.subject);
            audit.allowed_for(&identity.user, identity.role.as_str(), &detail);
        } else if let Some(error) = response.extensions().get::<RestError>() {
            let denial = self.count_failure(error.clone().into(), peer);
            audit.denied(&denial);
            if denial.error.status() == StatusCode::TOO_MANY_REQUESTS {
                return Err(denial);
            }
        }
        Ok(response)
    }

    /// Authenticates and authorizes a request before its body is read. Returns `None` for the certificate of an admin or
    /// a process, whose rights end only with the connection.
    async fn admit(
        &self,
        head: &mut Parts,
        peer: &Peer,
        rule: Rule,
        audit: &mut AuditedRequest,
    ) -> Result<Option<InFlight>, Denial> {
        let (Rule { access, is_change }, checked_at) = (rule, Instant::now());
        let (header, cookie) = (take_token(&mut head.headers), cookie::take(&mut head.headers));
        let has_cookie = header.is_none() && cookie.is_some();
        let (caller, secret) = self.authenticate(header.or(cookie), peer).await?;
        audit.caller = Some(caller.clone());
        let is_admin_certificate = secret.is_none() && caller.user_role() == Some(UserRole::Admin);
        if self.app.online.is_some() && !is_admin_certificate {
            self.check_stale_rights(head, is_change)?;
        }
        if has_cookie && is_change {
            cookie::check_same_origin(&head.headers)?;
        }
        if policy::is_ambiguous(route_of(head), head.uri.path()) {
            let text = "the path has an empty or dot segment, or a reserved character in a segment";
            return Err(bad_request(text).into());
        }
        let target = Target::of(head, rule).await;
        let (mut actor, visibility) = teams::authorize(&self.app, &caller, &target).await?;
        if let (Access::Owner(object), true) = (access, actor.is_restricted()) {
            Box::pin(owners::check(&self.app, &actor, object, head)).await.map_err(RestError::from)?;
        }
        if target.creates {
            actor = Box::pin(teams::choose(&self.app, actor, head)).await.map_err(RestError::from)?;
        }
        if caller.kind == CallerKind::Certificate && (target.creates || actor.teams().next().is_some()) {
            Box::pin(self.certificate_names.reserve(&self.app, &caller.name)).await;
        }
        head.extensions.insert(actor.clone());
        if route_of(head) == Some("/flink-clusters/{jobid}")
            && let Some(holder) = tickets::holder(secret.as_ref(), peer)
        {
            head.extensions.insert(holder);
        }
        if let Some(role) = caller.user_role() {
            let (has_token, expires_at_ms) = (secret.is_some(), caller.expires_at_ms);
            let session = secret
                .as_ref()
                .filter(|_| caller.kind == CallerKind::Session)
                .map(|it| SessionKey { id: it.key().id });
            head.extensions.insert(User {
                name: caller.name.clone(),
                role,
                has_cookie,
                has_token,
                expires_at_ms,
                session,
            });
        }
        let role = caller.user_role();
        let bearer = match (secret, role) {
            (Some(secret), _) => Bearer::Token(self.tokens.clone(), secret.key()),
            (None, None | Some(UserRole::Admin)) => return Ok(None),
            (None, Some(_)) => Bearer::Connection(caller),
        };
        Ok(Some(InFlight { app: self.app.clone(), bearer, target, role, actor, visibility, checked_at }))
    }

    /// A token or a membership may have been withdrawn since the store was last read, so it allows only the status of
    /// that time. A dispatcher that has never read the teams cannot tell how old a replica's are.
    fn check_stale_rights(&self, head: &Parts, is_change: bool) -> Result<(), RestError> {
        if is_change || !policy::shows_only_status(route_of(head)) || self.app.cached_teams().is_none() {
            return Err(unavailable(
                "while the store is unavailable, this request needs an admin's client certificate",
            ));
        }
        Ok(())
    }

    /// A token takes precedence over a certificate, which may be a proxy's. A bad token does not fall back to it.
    async fn authenticate(
        &self,
        token: Option<Result<Secret, Denial>>,
        peer: &Peer,
    ) -> Result<(Arc<Caller>, Option<Secret>), Denial> {
        let denial = match token {
            None => {
                let identity = peer.identity.as_deref().ok_or_else(Denial::no_credential)?;
                return Ok((Caller::of_certificate(&identity.common_name, identity.role).into(), None));
            }
            Some(Ok(secret)) => match self.tokens.verify(&secret).await {
                Ok(caller) => return Ok((caller, Some(secret))),
                Err(denial) => denial,
            },
            Some(Err(denial)) => denial,
        };
        if denial.error.status() != StatusCode::UNAUTHORIZED {
            return Err(denial);
        }
        Err(self.count_failure(denial, peer))
    }

    /// Turns the denial into a 429 if its address is over the limit.
    fn count_failure(&self, denial: Denial, peer: &Peer) -> Denial {
        let address = peer.address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        match self.throttle.count_failure(address) {
            Some(remaining) => denial.throttled(address, remaining.as_secs() + 1),
            None => denial,
        }
    }

    /// Ends the session in a request's cookie, if it has one. The token that the user has logged in with stays valid.
    pub(crate) async fn log_out(&self, headers: &mut http::HeaderMap) -> Result<(), ApiError> {
        let Some(Ok(secret)) = cookie::take(headers) else { return Ok(()) };
        self.logins.end(&self.app, &SessionKey { id: secret.key().id }).await?;
        self.tokens.clear();
        Ok(())
    }
}
