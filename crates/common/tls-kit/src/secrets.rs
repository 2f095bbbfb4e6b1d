//! Encrypts secrets: at rest under a [`KeyRing`], and in transit for one [`Recipient`].
//!
//! At rest, a value is AES-256-GCM with a random nonce. For a recipient, it is HPKE (RFC 9180) with X25519, HKDF-SHA256
//! and AES-256-GCM. Both authenticate a `context`, so that a ciphertext cannot be moved to another record. Keys and
//! ciphertexts are Base64.

use std::fmt;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use thiserror::Error;

const KEY_BYTES: usize = 32;
const HPKE_INFO: &[u8] = b"metastore job secrets v1";

/// Why a key file is invalid, or a value cannot be encrypted or decrypted. It never quotes a key or a value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SecretError {
    /// A line of a key file is malformed. Lines count from 1.
    #[error("line {0} is not a key: expected 32 bytes in Base64")]
    Line(usize),
    /// The key ring is empty.
    #[error("there is no key")]
    NoKey,
    /// The key ring lacks the key with this id.
    #[error("key {0} is missing")]
    UnknownKey(String),
    /// The ciphertext was changed, or belongs to another key or context.
    #[error("the ciphertext is damaged, or was made for another key")]
    Damaged,
    /// The crypto library rejected a key, or has no randomness.
    #[error("encryption failed")]
    Failed,
}

/// The keys of a key file: one on each line, oldest first. The last one encrypts, and all of them decrypt.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyRing(Vec<[u8; KEY_BYTES]>);

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

impl KeyRing {
    /// Parses a key file, in which `#` starts a comment. It must have a key.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()).zip(1..);
        let key = |(line, number)| {
            STANDARD.decode(line).ok().and_then(|key| key.try_into().ok()).ok_or(SecretError::Line(number))
        };
        let keys: Vec<_> = lines.filter(|(line, _)| !line.is_empty()).map(key).collect::<Result<_, _>>()?;
        if keys.is_empty() { Err(SecretError::NoKey) } else { Ok(Self(keys)) }
    }

    /// Returns the content of the key file.
    pub fn to_file(&self) -> String {
        self.0
            .iter()
            .map(|key| format!("{} # {}\n", STANDARD.encode(key), id_of(key)))
            .collect::<Vec<_>>()
            .concat()
    }

    /// Replaces the key file atomically and durably. Only its owner can read it, and an existing file keeps its owner.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        atomic_file::replace_as_sole_writer(&path, 0o600, |file| {
            if let Ok(old) = path.metadata() {
                fchown(&*file, Some(old.uid()), None)?;
            }
            file.write_all(self.to_file().as_bytes())
        })
    }

    /// Returns the ids of the keys, oldest first. An id is the start of the key's SHA-256.
    pub fn ids(&self) -> Vec<String> {
        self.0.iter().map(id_of).collect()
    }

    /// Adds a random key, which encrypts from now on, and returns its id.
    pub fn add(&mut self) -> Result<String, SecretError> {
        let mut key = [0; KEY_BYTES];
        aws_lc_rs::rand::fill(&mut key).map_err(|_| SecretError::Failed)?;
        self.0.push(key);
        Ok(id_of(&key))
    }

    /// Appends the keys of `other` whose ids `is_wanted` accepts, unless this ring has them. Returns their ids.
    pub fn copy_from(&mut self, other: &Self, is_wanted: impl Fn(&String) -> bool) -> Vec<String> {
        let mut copied = Vec::new();
        for key in &other.0 {
            if !self.0.contains(key) && is_wanted(&id_of(key)) {
                self.0.push(*key);
                copied.push(id_of(key));
            }
        }
        copied
    }

    /// Removes the key with this id.
    pub fn remove(&mut self, id: &str) {
        self.0.retain(|key| id_of(key) != id);
    }

    /// Returns the id of the newest key, and `value` encrypted under it.
    pub fn encrypt(&self, context: &str, value: &[u8]) -> Result<(String, String), SecretError> {
        let (key, mut data) = (self.0.last().ok_or(SecretError::NoKey)?, value.to_vec());
        let nonce = cipher(key)?.seal_in_place_append_tag(Aad::from(context), &mut data);
        let nonce = nonce.map_err(|_| SecretError::Failed)?;
        Ok((id_of(key), STANDARD.encode([&nonce.as_ref()[..], &data].concat())))
    }

    /// Reverses [`Self::encrypt`].
    pub fn decrypt(&self, context: &str, key_id: &str, ciphertext: &str) -> Result<Vec<u8>, SecretError> {
        let key = self.0.iter().find(|key| id_of(key) == key_id);
        let key = key.ok_or_else(|| SecretError::UnknownKey(key_id.to_owned()))?;
        let (nonce, mut data) = split::<NONCE_LEN>(ciphertext)?;
        let value = cipher(key)?.open_in_place(Nonce::from(&nonce), Aad::from(context), &mut data);
        Ok(value.map_err(|_| SecretError::Damaged)?.to_vec())
    }
}

fn id_of(key: &[u8; KEY_BYTES]) -> String {
    let hash = digest(&SHA256, key);
    format!("{:08x}", hash.as_ref().first_chunk().copied().map_or(0, u32::from_be_bytes))
}

fn cipher(key: &[u8; KEY_BYTES]) -> Result<RandomizedNonceKey, SecretError> {
    RandomizedNonceKey::new(&AES_256_GCM, key).map_err(|_| SecretError::Failed)
}

/// Decodes a ciphertext, and splits off its first `N` bytes.
fn split<const N: usize>(ciphertext: &str) -> Result<([u8; N], Vec<u8>), SecretError> {
    let bytes = STANDARD.decode(ciphertext).map_err(|_| SecretError::Damaged)?;
    let (head, rest) = bytes.split_first_chunk().ok_or(SecretError::Damaged)?;
    Ok((*head, rest.to_vec()))
}

/// A key pair whose private key exists only in the memory of one process.
pub struct Recipient {
    public: HpkePublicKey,
    private: HpkePrivateKey,
}

impl Recipient {
    /// Generates a key pair.
    pub fn generate() -> Result<Self, SecretError> {
        let (public, private) = HPKE.generate_key_pair().map_err(|_| SecretError::Failed)?;
        Ok(Self { public, private })
    }

    /// Returns the key that senders pass to [`seal`].
    pub fn public_key(&self) -> String {
        STANDARD.encode(&self.public.0)
    }

    /// Reverses [`seal`].
    pub fn open(&self, context: &str, ciphertext: &str) -> Result<Vec<u8>, SecretError> {
        let (sender, data) = split::<KEY_BYTES>(ciphertext)?;
        HPKE.open(&EncapsulatedSecret(sender.to_vec()), HPKE_INFO, context.as_bytes(), &data, &self.private)
            .map_err(|_| SecretError::Damaged)
    }
}

/// Encrypts `value` so that only the [`Recipient`] with this public key can read it.
pub fn seal(public_key: &str, context: &str, value: &[u8]) -> Result<String, SecretError> {
    let key = HpkePublicKey(STANDARD.decode(public_key).map_err(|_| SecretError::Failed)?);
    let (sender, data) =
        HPKE.seal(HPKE_INFO, context.as_bytes(), value, &key).map_err(|_| SecretError::Failed)?;
    Ok(STANDARD.encode([sender.0, data].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_key_encrypts_and_every_key_decrypts() {
        let mut ring = KeyRing::default();
        let old = ring.add().unwrap();
        let (id, first) = ring.encrypt("db", b"one").unwrap();
        assert_eq!(id, old);
        assert_ne!(first, ring.encrypt("db", b"one").unwrap().1);
        let new = ring.add().unwrap();
        let mut ring =
            KeyRing::parse(&format!("# keys\r\n\r\n  {}", ring.to_file().replace('\n', "\r\n"))).unwrap();
        assert_eq!(ring.encrypt("db", b"two").unwrap().0, new);
        assert_eq!(ring.decrypt("db", &old, &first).unwrap(), b"one");
        assert_eq!(ring.decrypt("other", &old, &first), Err(SecretError::Damaged));
        assert_eq!(ring.decrypt("db", &new, &first), Err(SecretError::Damaged));
        assert_eq!(ring.decrypt("db", &old, "AAAA"), Err(SecretError::Damaged));
        ring.remove(&old);
        assert_eq!(ring.decrypt("db", &old, &first), Err(SecretError::UnknownKey(old)));
    }

    #[test]
    fn a_malformed_key_file_names_its_line() {
        assert_eq!(KeyRing::parse("# none\n"), Err(SecretError::NoKey));
        assert_eq!(KeyRing::parse("\nc2hvcnQ=\n"), Err(SecretError::Line(2)));
    }

    #[test]
    fn only_the_recipient_opens_a_sealed_value() {
        let (recipient, other) = (Recipient::generate().unwrap(), Recipient::generate().unwrap());
        let sealed = seal(&recipient.public_key(), "job", b"value").unwrap();
        assert_eq!(recipient.open("job", &sealed).unwrap(), b"value");
        assert_eq!(recipient.open("another job", &sealed), Err(SecretError::Damaged));
        assert_eq!(other.open("job", &sealed), Err(SecretError::Damaged));
        assert_eq!(seal("AAAA", "job", b"value"), Err(SecretError::Failed));
    }
}
