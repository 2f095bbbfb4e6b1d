//! Implements JSON Web Tokens with etcd's claims. They expire at a fixed time, whether or not they are used.

use std::path::Path;
use std::time::Duration;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::auth::expiring::ExpiringMap;

const METHODS: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 or HS512";
/// etcd's error for a login at a member that has only the public key.
const VERIFY_ONLY: &str = "auth: token signing attempted with verify-only key";

/// The setting that is invalid, with the cause and the remedy.
#[derive(Debug)]
pub(crate) enum JwtError {
    Method(String),
    PrivateKey(String),
    PublicKey(String),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Claims {
    pub(super) username: String,
    /// The auth revision at the login.
    pub(super) revision: u64,
    /// Expiry, in seconds since the Unix epoch.
    exp: u64,
}

/// Signs and verifies JWTs.
pub(crate) struct Jwt {
    algorithm: Algorithm,
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
    validation: Validation,
    ttl: Duration,
    /// Valid tokens by their hash. Verifying a signature costs more than a put.
    verified: Mutex<ExpiringMap<[u8; 32], Claims>>,
}

impl Jwt {
    /// Loads the keys. An empty path omits a key: the public key is derived from the private one, and without a private
    /// key the replica only verifies tokens.
    pub(crate) fn load(method: &str, private: &Path, public: &Path, ttl: Duration) -> Result<Self, JwtError> {
        let unsupported = |_| JwtError::Method(format!("{method:?} is not supported: use {METHODS}"));
        let algorithm: Algorithm = method.parse().map_err(unsupported)?;
        let signing = read_key(private, method, "private", |bytes| signing_key(algorithm, bytes));
        let signing = signing.map_err(JwtError::PrivateKey)?;
        let unusable = || JwtError::PrivateKey(format!("{} cannot sign with {method}", private.display()));
        // As in etcd, HMAC ignores the public key.
        let public = if algorithm.family() == AlgorithmFamily::Hmac { Path::new("") } else { public };
        let verifying = read_key(public, method, "public", |bytes| verifying_key(algorithm, bytes));
        let verifying = match (verifying.map_err(JwtError::PublicKey)?, &signing) {
            (Some(key), _) => key,
            (None, Some(key)) => Jwk::from_encoding_key(key, algorithm)
                .and_then(|jwk| DecodingKey::from_jwk(&jwk))
                .map_err(|_| unusable())?,
            (None, None) => return Err(JwtError::PrivateKey(format!("{method} needs a key file"))),
        };
        let mut validation = Validation::new(algorithm);
        // `verify` checks the expiry itself, and etcd ignores the audience.
        (validation.validate_exp, validation.validate_aud) = (false, false);
        (validation.validate_nbf, validation.leeway) = (true, 0);
        let jwt = Self { algorithm, signing, verifying, validation, ttl, verified: Mutex::default() };
        if jwt.signing.is_some() && jwt.decode(&jwt.sign("", 0, 0).map_err(|_| unusable())?).is_none() {
            let (public, private) = (public.display(), private.display());
            let why =
                format!("{public} does not match the private key {private}: use the two keys of one pair");
            return Err(JwtError::PublicKey(why));
        }
        Ok(jwt)
    }

    pub(super) fn sign(&self, user: &str, revision: u64, now_ms: u64) -> Result<String, Status> {
        let key = self.signing.as_ref().ok_or_else(|| Status::unknown(VERIFY_ONLY))?;
        // Rounded up, so that a token is valid for at least the TTL.
        let expires = Duration::from_millis(now_ms).saturating_add(self.ttl);
        let exp = expires.as_secs().saturating_add(u64::from(expires.subsec_nanos() > 0));
        let claims = Claims { username: user.to_owned(), revision, exp };
        jsonwebtoken::encode(&Header::new(self.algorithm), &claims, key)
            .map_err(|error| Status::internal(format!("metastore: failed to sign the token: {error}")))
    }

    /// Returns the claims of a correctly signed token, and whether the token is still live.
    pub(super) fn verify(&self, token: &str, now_ms: u64) -> Option<(Claims, bool)> {
        let hash = blake3::hash(token.as_bytes()).into();
        if let Some((claims, _)) = self.verified.lock().get(&hash, now_ms) {
            return Some((claims.clone(), true));
        }
        let claims = self.decode(token)?;
        let expires = claims.exp.saturating_mul(1_000);
        let is_live = now_ms < expires;
        if is_live {
            self.verified.lock().insert(hash, claims.clone(), expires, now_ms);
        }
        Some((claims, is_live))
    }

    fn decode(&self, token: &str) -> Option<Claims> {
        jsonwebtoken::decode(token, &self.verifying, &self.validation).ok().map(|data| data.claims)
    }
}

fn read_key<K>(
    path: &Path,
    method: &str,
    kind: &str,
    parse: impl FnOnce(&[u8]) -> Option<K>,
) -> Result<Option<K>, String> {
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let invalid =
        || format!("{} holds no {kind} key for {method}: use an unencrypted PEM file", path.display());
    parse(&bytes).map(Some).ok_or_else(invalid)
}

fn signing_key(algorithm: Algorithm, bytes: &[u8]) -> Option<EncodingKey> {
    match algorithm.family() {
        AlgorithmFamily::Hmac => EncodingKey::from_secret(bytes).ok(),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(bytes).ok(),
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(bytes).ok(),
        // `openssl ecparam -genkey` writes SEC1, and jsonwebtoken reads only PKCS #8.
        AlgorithmFamily::Ec => {
            let curve = match algorithm {
                Algorithm::ES256 => &ECDSA_P256_SHA256_FIXED_SIGNING,
                _ => &ECDSA_P384_SHA384_FIXED_SIGNING,
            };
            let der = tls_kit::pki::private_key_der(bytes).ok()?;
            let pair = EcdsaKeyPair::from_private_key_der(curve, &der).ok()?;
            Some(EncodingKey::from_ec_der(pair.to_pkcs8v1().ok()?.as_ref()))
        }
    }
}

fn verifying_key(algorithm: Algorithm, bytes: &[u8]) -> Option<DecodingKey> {
    match algorithm.family() {
        AlgorithmFamily::Hmac => None,
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(bytes).ok(),
        AlgorithmFamily::Ec => DecodingKey::from_ec_pem(bytes).ok(),
        AlgorithmFamily::Ed => DecodingKey::from_ed_pem(bytes).ok(),
    }
}
