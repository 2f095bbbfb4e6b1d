//! Reads `secrets.key-file`. It is read for each use, so a rotation needs no restart.

use std::path::Path;

use records::record::Encrypted;
use records::secrets::{Cipher, original_name};
use syntax::text;
use tls_kit::secrets::{self, KeyRing};

/// A dispatcher's keys, or why it has none.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SecretKeys(Result<KeyRing, String>);

impl SecretKeys {
    pub(crate) fn read(file: &Path) -> Self {
        if file.as_os_str().is_empty() {
            return Self(Err(
                "the dispatcher has no secrets.key-file: create one with metactl secret key add".to_owned(),
            ));
        }
        let text = text::read(file).map_err(|error| error.to_string());
        let ring = text.and_then(|text| KeyRing::parse(&text).map_err(|error| error.to_string()));
        Self(ring.map_err(|reason| format!("secrets.key-file {}: {reason}", file.display())))
    }

    pub(crate) fn ring(&self) -> Result<&KeyRing, String> {
        self.0.as_ref().map_err(Clone::clone)
    }

    /// Encrypts the value of the secret with this name, under the newest key.
    pub(crate) fn encrypt(&self, name: &str, value: &[u8]) -> Result<Encrypted, String> {
        let (key_id, ciphertext) =
            self.ring()?.encrypt(original_name(name), value).map_err(|error| error.to_string())?;
        Ok(Encrypted { key_id, ciphertext, extra: Default::default() })
    }
}

impl Cipher for SecretKeys {
    fn decrypt(&self, name: &str, value: &Encrypted) -> Result<Vec<u8>, String> {
        let decrypted = self.ring()?.decrypt(original_name(name), &value.key_id, &value.ciphertext);
        decrypted.map_err(|error| {
            format!("{error}; check secrets.key-file on the dispatchers, or put the secret again")
        })
    }

    fn seal(&self, public_key: &str, context: &str, value: &[u8]) -> Result<String, String> {
        secrets::seal(public_key, context, value).map_err(|error| error.to_string())
    }
}
