//! Verifies signatures with the keys of a JSON Web Key Set.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use jsonwebtoken::{DecodingKey, crypto};
use serde::Deserialize;
use serde_json::Value;

use super::lenient;

/// The accepted algorithms, each with its type of key. With HMAC, anyone who knows a public key could use it as the secret.
const ALGORITHMS: [(&str, &str); 10] = [
    ("RS256", "RSA"),
    ("RS384", "RSA"),
    ("RS512", "RSA"),
    ("PS256", "RSA"),
    ("PS384", "RSA"),
    ("PS512", "RSA"),
    ("ES256", "EC"),
    ("ES384", "EC"),
    ("ES512", "EC"),
    ("EdDSA", "OKP"),
];

/// The header of a token.
#[derive(Deserialize)]
pub(super) struct Header {
    alg: String,
    kid: Option<Value>,
    /// Extensions that a verifier must understand. None is known here.
    crit: Option<Value>,
}

impl Header {
    /// Returns `None` unless the token can be verified.
    pub(crate) fn parse(encoded: &str) -> Option<Self> {
        let header: Self = serde_json::from_slice(&decode(encoded)?).ok()?;
        (key_type(&header.alg).is_some() && header.crit.is_none()).then_some(header)
    }
}

fn key_type(algorithm: &str) -> Option<&'static str> {
    ALGORITHMS.iter().find(|(name, _)| *name == algorithm).map(|(_, key_type)| *key_type)
}

/// Decodes Base64 in either alphabet, with or without padding.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

#[derive(Default, Deserialize)]
pub(super) struct KeySet {
    /// They are parsed one by one, so that a key of an unknown type does no harm.
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses the keys that an admin has stated.
    pub(crate) fn stated(text: &str) -> Result<Self, &'static str> {
        let set = lenient::object(text.as_bytes()).and_then(|fields| serde_json::from_value(fields.into()));
        let Self { keys } = set.unwrap_or_default();
        if keys.iter().any(|key| !key["d"].is_null() || !key["k"].is_null()) {
            return Err("keys: the set has a private key; pass only public keys");
        }
        if !keys.iter().any(is_usable) {
            return Err(
                "keys: expected a JSON Web Key Set with an RSA, EC or OKP key whose use is sig, as from kubectl get --raw /openid/v1/jwks",
            );
        }
        Ok(Self { keys })
    }

    /// True if a signing key that fits the header's key id and algorithm has signed the message.
    pub(crate) fn has_signed(&self, header: &Header, message: &str, signature: &[u8]) -> bool {
        let fits = |key: &&Value| {
            signs_with(key, &header.alg) && header.kid.as_ref().is_none_or(|id| allows(key, "kid", id))
        };
        self.keys
            .iter()
            .filter(fits)
            .any(|key| verify(key, &header.alg, message.as_bytes(), signature) == Some(true))
    }
}

fn allows(key: &Value, field: &str, wanted: &Value) -> bool {
    key[field].is_null() || key[field] == *wanted
}

fn signs_with(key: &Value, algorithm: &str) -> bool {
    key["kty"].as_str() == key_type(algorithm)
        && allows(key, "use", &"sig".into())
        && allows(key, "alg", &algorithm.into())
}

fn is_usable(key: &Value) -> bool {
    let numbers: &[&str] = match key["kty"].as_str() {
        Some("RSA") => &["n", "e"],
        Some("EC") => &["x", "y"],
        _ => &["x"],
    };
    ALGORITHMS.iter().any(|(algorithm, _)| signs_with(key, algorithm))
        && numbers.iter().all(|name| number(key, name).is_some_and(|bytes| !bytes.is_empty()))
}

/// Returns a key's integer without leading zeros, which some issuers add and others leave out.
fn number(key: &Value, name: &str) -> Option<Vec<u8>> {
    Some(decode(key[name].as_str()?)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Returns an elliptic curve's point in the uncompressed form of SEC 1.
fn point(key: &Value, coordinate_bytes: usize) -> Option<Vec<u8>> {
    let mut point = vec![4];
    for coordinate in [number(key, "x")?, number(key, "y")?] {
        point.resize(point.len() + coordinate_bytes.checked_sub(coordinate.len())?, 0);
        point.extend(coordinate);
    }
    Some(point)
}

fn verify(key: &Value, algorithm: &str, message: &[u8], signature: &[u8]) -> Option<bool> {
    let key = match algorithm {
        // jsonwebtoken lacks this curve.
        "ES512" => {
            return Some(
                UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point(key, 66)?)
                    .verify(message, signature)
                    .is_ok(),
            );
        }
        "ES384" => DecodingKey::from_ec_der(&point(key, 48)?),
        "ES256" => DecodingKey::from_ec_der(&point(key, 32)?),
        "EdDSA" => DecodingKey::from_ed_components(&BASE64.encode(decode(key["x"].as_str()?)?)).ok()?,
        _ => DecodingKey::from_rsa_raw_components(&number(key, "n")?, &number(key, "e")?),
    };
    crypto::verify(&BASE64.encode(signature), message, &key, algorithm.parse().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stated_set_needs_a_key_that_can_verify() {
        for (field, value, is_usable) in [
            ("use", "sig", true),
            ("use", "enc", false),
            ("alg", "HS256", false),
            ("kty", "EC", false),
            ("n", "", false),
        ] {
            let mut key = json!({ "kty": "RSA", "n": "AQAB", "e": "AQAB" });
            key[field] = value.into();
            assert_eq!(KeySet::stated(&json!({ "keys": [key] }).to_string()).is_ok(), is_usable, "{key}");
        }
    }
}
