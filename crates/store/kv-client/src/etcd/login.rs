//! Authenticates a client: attaches its token to every call, and obtains a new token when the store rejects it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::pb::etcdserverpb::AuthenticateRequest;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::status::TOKEN;
use kv_types::AuthRejection;
use parking_lot::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::connection::timed;

/// A channel that attaches the client's token to every call.
pub type Line = InterceptedService<Channel, Token>;

/// A user name and a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The user's password.
    pub password: String,
}

impl Login {
    /// Reads `NAME:PASSWORD`.
    pub fn parse(text: &str) -> Option<Self> {
        let (user, password) = text.split_once(':')?;
        Some(Self { user: user.to_owned(), password: password.to_owned() })
    }

    /// The passwords to try, in order: as given, without what an editor adds to a line, and without outer whitespace.
    /// The given one is first because a user may have been created from the same file.
    fn spellings(&self) -> Vec<String> {
        let line = self.password.trim_start_matches('\u{FEFF}').trim_end_matches(['\r', '\n']);
        let mut spellings = vec![self.password.clone(), line.to_owned(), line.trim().to_owned()];
        spellings.dedup();
        spellings
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The client's current authentication token. Clones share it.
#[derive(Clone, Default)]
pub struct Token(Arc<Mutex<Option<AsciiMetadataValue>>>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &*self.0.lock() {
            request.metadata_mut().insert(TOKEN, token.clone());
        }
        Ok(request)
    }
}

impl Token {
    /// Wraps `channel` so that its calls carry this token.
    pub fn on(&self, channel: Channel) -> Line {
        InterceptedService::new(channel, self.clone())
    }

    /// True if `status` rejects a call that may succeed after a login. A store that takes the client's certificate for
    /// its credential denies the call instead of asking for a token.
    pub(super) fn needs_renewal(&self, status: &Status) -> bool {
        wants_login(status) || (status.code() == Code::PermissionDenied && self.0.lock().is_none())
    }

    /// Obtains and stores a new token. If authentication is disabled, the token is cleared.
    ///
    /// A rejected password is tried again without a byte order mark and whitespace around it, if it has any.
    pub async fn renew(&self, login: &Login, channel: Channel, limit: Duration) -> Result<(), Status> {
        let mut result = Ok(());
        for password in login.spellings() {
            let request = AuthenticateRequest { name: login.user.clone(), password };
            result = self.authenticate(request, channel.clone(), limit).await;
            if !result.as_ref().is_err_and(|status| status.message() == AuthRejection::Failed.to_string()) {
                break;
            }
        }
        result
    }

    async fn authenticate(
        &self,
        request: AuthenticateRequest,
        channel: Channel,
        limit: Duration,
    ) -> Result<(), Status> {
        let token =
            match AuthClient::new(channel).authenticate(timed(request, limit)).await {
                Ok(response) => {
                    let token = response.into_inner().token.parse();
                    Some(token.map_err(|_| {
                        Status::unauthenticated("the store's token is not a valid header value")
                    })?)
                }
                Err(status) if status.message() == AuthRejection::NotEnabled.to_string() => None,
                Err(status) => return Err(status),
            };
        *self.0.lock() = token;
        Ok(())
    }
}

/// True if the store rejected the call for a missing or invalid token.
fn wants_login(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || status.message() == AuthRejection::NoUser.to_string()
}

/// Recognizes an authentication error in a watch's cancel reason, which has no status code.
pub(super) fn watch_rejection(reason: &str) -> Option<Status> {
    let of = |code, rejection: AuthRejection| {
        reason.ends_with(&rejection.to_string()).then(|| Status::new(code, rejection.to_string()))
    };
    of(Code::Unauthenticated, AuthRejection::InvalidToken)
        .or_else(|| of(Code::InvalidArgument, AuthRejection::NoUser))
        .or_else(|| of(Code::PermissionDenied, AuthRejection::Denied))
}
