//! A fake OpenID Connect provider whose tokens a test can forge. The console's browser tests use a real provider.

use std::sync::Arc;

use axum::extract::State;
use axum::response::IntoResponse as _;
use axum::routing::{get, post};
use axum::{Json, Router};
use http::{HeaderMap, StatusCode};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use parking_lot::Mutex;
use serde_json::{Value, json};
use testkit::pki::TestPki;
use tokio_util::sync::CancellationToken;

pub(crate) const CLIENT: &str = "metastore";

/// The provider's responses, which a test can change.
#[derive(Default)]
pub(crate) struct Published {
    pub keys: Vec<Value>,
    /// The ID token that the token endpoint returns.
    pub id_token: String,
    /// The userinfo response: an object is the claims, a string is a signed JWT, and a number is an HTTP status.
    pub userinfo: Value,
    pub metadata: Value,
    /// Where the client must send its secret. `None` requires no secret.
    pub secret_location: Option<SecretLocation>,
    pub key_downloads: usize,
}

#[derive(Clone, Copy)]
pub(crate) enum SecretLocation {
    AuthorizationHeader,
    Body,
}

pub(crate) struct Provider {
    pub url: String,
    pub published: Arc<Mutex<Published>>,
    key: (String, EncodingKey),
    stop: CancellationToken,
}

/// Returns a new key with this id.
pub(crate) fn new_key(id: &str) -> (String, EncodingKey) {
    let pki = TestPki::new();
    (id.to_owned(), EncodingKey::from_ec_pem(&std::fs::read(pki.issue(id, None).key).unwrap()).unwrap())
}

pub(crate) fn sign((id, key): &(String, EncodingKey), claims: &Value) -> String {
    encode(&Header { kid: Some(id.clone()), ..Header::new(Algorithm::ES256) }, claims, key).unwrap()
}

impl Provider {
    pub(crate) async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind((testkit::own_address(), 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let metadata = json!({
            "issuer": url, "jwks_uri": format!("{url}/keys"), "authorization_endpoint": format!("{url}/auth"),
            "token_endpoint": format!("{url}/token"), "userinfo_endpoint": format!("{url}/me"),
            "device_authorization_endpoint": format!("{url}/device"), "end_session_endpoint": null,
            "authorization_response_iss_parameter_supported": true,
        });
        type Shared = State<Arc<Mutex<Published>>>;
        let keys = async |State(published): Shared| {
            let mut published = published.lock();
            published.key_downloads += 1;
            Json(json!({ "keys": published.keys }))
        };
        // Responds in the format of Entra ID's v1 endpoints, which send numbers as strings.
        let token = async |State(published): Shared, headers: HeaderMap, body: String| {
            let published = published.lock();
            let is_authenticated = match published.secret_location {
                None => true,
                Some(SecretLocation::AuthorizationHeader) => headers.contains_key("authorization"),
                Some(SecretLocation::Body) => body.contains("client_secret="),
            };
            if !is_authenticated {
                return (StatusCode::UNAUTHORIZED, json!({ "error": "invalid_client" }).to_string());
            }
            let fields = json!({
                "access_token": "a", "id_token": published.id_token, "expires_in": "600", "scope": ["openid"],
                "device_code": "d", "user_code": "u", "verification_url": "https://login.example/device", "interval": "1",
            });
            (StatusCode::OK, fields.to_string())
        };
        let userinfo = async |State(published): Shared| match &published.lock().userinfo {
            Value::Number(status) => status.to_string().parse::<StatusCode>().unwrap().into_response(),
            Value::String(signed) => signed.clone().into_response(),
            claims => Json(claims).into_response(),
        };
        // Discovery is forbidden if a test has set the metadata to null, or if the client sends no `User-Agent`.
        let discovery = async |State(published): Shared, headers: HeaderMap| match &published.lock().metadata
        {
            metadata if metadata.is_null() || !headers.contains_key("user-agent") => {
                StatusCode::FORBIDDEN.into_response()
            }
            metadata => Json(metadata).into_response(),
        };
        let published = Published { metadata, userinfo: json!({ "sub": "42" }), ..Published::default() };
        let published = Arc::new(Mutex::new(published));
        let stop = CancellationToken::new();
        let router = Router::new()
            .route("/.well-known/openid-configuration", get(discovery))
            .route("/keys", get(keys))
            .route("/token", post(token))
            .route("/device", post(token))
            .route("/me", get(userinfo))
            .with_state(published.clone());
        tokio::spawn(
            axum::serve(listener, router)
                .with_graceful_shutdown(stop.clone().cancelled_owned())
                .into_future(),
        );
        let mut provider = Self { url, published, key: new_key("first"), stop };
        provider.rotate("first");
        provider
    }

    /// Replaces the signing key. The published key set also contains a key of an unknown type, which clients must skip.
    pub(crate) fn rotate(&mut self, id: &str) {
        self.key = new_key(id);
        let (_, signing_key) = &self.key;
        let mut key = json!(Jwk::from_encoding_key(signing_key, Algorithm::ES256).unwrap());
        key["kid"] = json!(id);
        self.published.lock().keys = vec![json!({ "kty": "of-tomorrow" }), key];
    }

    /// Returns valid claims of carol (subject 42, group `dev`), overridden by `changes`. A null removes the claim.
    pub(crate) fn claims(&self, changes: &Value) -> Value {
        let mut claims = json!({
            "iss": self.url, "aud": CLIENT, "sub": "42", "exp": get_current_timestamp() + 300,
            "email": "Carol@example.com", "groups": ["dev"],
        });
        let fields = claims.as_object_mut().unwrap();
        fields.extend(changes.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        claims
    }

    /// Returns a signed ID token with the claims of [`Self::claims`].
    pub(crate) fn token(&self, changes: &Value) -> String {
        sign(&self.key, &self.claims(changes))
    }

    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }
}
