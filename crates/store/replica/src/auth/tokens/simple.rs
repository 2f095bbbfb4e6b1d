//! Implements simple tokens, which expire when they are not used.
//!
//! A token is `HEX(user).since.issued.signature`, signed with the cluster's key, where `since` is the version of the
//! user's password. Every replica accepts it for one TTL after it was issued. As in etcd, each use extends that on the
//! replica that served the request.

use std::time::Duration;

use kv_types::Identity;
use parking_lot::Mutex;

use crate::auth::expiring::ExpiringMap;

/// Verifies simple tokens and tracks their use.
pub(crate) struct Simple {
    /// 0 disables expiry.
    ttl_ms: u64,
    /// The signatures of the tokens that were used within the TTL.
    in_use: Mutex<ExpiringMap<[u8; 32], ()>>,
}

impl Simple {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl_ms: ttl.as_millis().try_into().unwrap_or(u64::MAX), in_use: Mutex::default() }
    }

    /// Returns the user of a correctly signed token, and whether the token is still live.
    pub(super) fn verify(&self, key: &[u8; 32], token: &str, now: u64) -> Option<(Identity, bool)> {
        let (payload, signature) = token.rsplit_once('.')?;
        let signature = blake3::Hash::from_hex(signature).ok()?;
        // Hashes are compared in constant time.
        if signature != blake3::keyed_hash(key, payload.as_bytes()) {
            return None;
        }
        let mut fields = payload.split('.');
        let user = String::from_utf8(hex::decode(fields.next()?).ok()?).ok()?;
        let user = Identity { user, since: fields.next()?.parse().ok()? };
        let issued: u64 = fields.next()?.parse().ok()?;
        let is_fresh = now < issued.saturating_add(self.ttl_ms);
        Some((user, self.ttl_ms == 0 || self.refresh(signature.into(), is_fresh, now)))
    }

    /// Extends the life of a token. Returns false if it has already expired.
    fn refresh(&self, signature: [u8; 32], is_fresh: bool, now: u64) -> bool {
        let mut in_use = self.in_use.lock();
        let is_live = is_fresh || in_use.get(&signature, now).is_some();
        if is_live {
            in_use.insert(signature, (), now.saturating_add(self.ttl_ms), now);
        }
        is_live
    }
}

pub(super) fn sign(key: &[u8; 32], user: &Identity, issued: u64) -> String {
    let payload = format!("{}.{}.{issued}", hex::encode(&user.user), user.since);
    let signature = blake3::keyed_hash(key, payload.as_bytes());
    format!("{payload}.{signature}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: [u8; 32] = [7; 32];

    fn user() -> Identity {
        Identity { user: "ü.1".into(), since: 42 }
    }

    fn replica() -> Simple {
        Simple::new(Duration::from_millis(100))
    }

    fn is_live(replica: &Simple, token: &str, now: u64) -> bool {
        replica.verify(&KEY, token, now).unwrap().1
    }

    #[test]
    fn a_modified_token_or_another_key_is_rejected() {
        let token = sign(&KEY, &user(), 1_000);
        let verify = |key, token: &str| replica().verify(key, token, 1_000);
        assert_eq!(verify(&KEY, &token), Some((user(), true)));
        assert_eq!(verify(&[8; 32], &token), None);
        for at in 0..token.len() {
            let mut forged = token.clone().into_bytes();
            forged[at] ^= 1;
            assert_eq!(verify(&KEY, &String::from_utf8_lossy(&forged)), None, "byte {at}");
        }
        for malformed in ["", ".", "..", "bogus.1"] {
            assert_eq!(verify(&KEY, malformed), None);
        }
    }

    #[test]
    fn use_extends_a_token_on_that_replica_only() {
        let (token, busy) = (sign(&KEY, &user(), 1_000), replica());
        assert!((1_099..2_000).step_by(99).all(|now| is_live(&busy, &token, now)));
        assert!(!is_live(&replica(), &token, 1_100));
        assert!(!is_live(&busy, &token, 2_100));
        assert!(!is_live(&busy, &token, 2_101), "a rejected use revived the token");
        assert!(is_live(&Simple::new(Duration::ZERO), &token, u64::MAX));
    }
}
