//! Verifies a signed token against its issuer's keys.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, Validation, decode, decode_header};
use records::logins::Claims;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::OidcError;
use super::issuer::{Issuer, Published};

/// How far the issuer's clock may be from ours.
const LEEWAY_SECONDS: u64 = 60;

fn rejected(reason: &str) -> OidcError {
    OidcError::Rejected(format!("the token is not valid: {reason}"))
}

impl Issuer {
    /// Returns the claims of a token that this issuer has signed for `audience`, and that has not expired.
    pub async fn verify(&self, token: &str, audience: &str) -> Result<Claims, OidcError> {
        let arrived_at = Instant::now();
        // With HMAC, anyone who knows a public key could use it as the secret.
        let header = decode_header(token).ok().filter(|header| header.alg.family() != AlgorithmFamily::Hmac);
        let header =
            header.ok_or_else(|| rejected("it is not a JWT, or its algorithm is not RSA, ECDSA or EdDSA"))?;
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.url]);
        validation.set_audience(&[audience]);
        validation.set_required_spec_claims(&["iss", "aud", "exp", "sub"]);
        validation.leeway = LEEWAY_SECONDS;
        validation.validate_nbf = true;
        // The issuer may have rotated its keys since they were downloaded.
        for not_before in [None, Some(arrived_at)] {
            let published = self.published(not_before).await?;
            for key in candidates(&published, &header) {
                return Err(
                    match decode::<Claims>(token, &key, &validation).map_err(|error| error.into_kind()) {
                        Ok(verified) => return Ok(verified.claims),
                        Err(ErrorKind::InvalidIssuer) => rejected(&format!("its issuer is not {}", self.url)),
                        Err(ErrorKind::InvalidAudience) => {
                            rejected(&format!("its audience is not {audience:?}"))
                        }
                        Err(ErrorKind::ExpiredSignature) => rejected("it has expired, or a clock is wrong"),
                        Err(ErrorKind::ImmatureSignature) => {
                            rejected("its time has not begun, or a clock is wrong")
                        }
                        Err(ErrorKind::MissingRequiredClaim(name)) => {
                            rejected(&format!("it lacks the claim {name}"))
                        }
                        Err(_) => continue,
                    },
                );
            }
        }
        Err(rejected(&format!("no key of {} has signed it", self.url)))
    }
}

/// Returns the issuer's signing keys that fit a token's key id and algorithm.
fn candidates(published: &Published, header: &Header) -> Vec<DecodingKey> {
    let fits = |key: &&Value| {
        let allows =
            |field: &str, wanted: Value| key[field].is_null() || wanted.is_null() || key[field] == wanted;
        allows("use", json!("sig")) && allows("kid", json!(header.kid)) && allows("alg", json!(header.alg))
    };
    let parse = |key: &Value| DecodingKey::from_jwk(&serde_json::from_value(key.clone()).ok()?).ok();
    published
        .keys
        .iter()
        .filter(fits)
        .filter_map(parse)
        .filter(|key| key.family() == header.alg.family())
        .collect()
}
