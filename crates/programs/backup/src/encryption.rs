//! Encrypts the files of a backup to age recipients, and decrypts them with an identity.
//!
//! A writer has only public keys. It recognizes a file that it has already stored by its name, which is a keyed hash
//! of the content. The key is derived from the recipients, so another set of recipients gets its own files.
#![expect(deprecated, reason = "the manual promises X25519 keys, which every release of age-keygen writes")]

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
};

use age::{DecryptError, Decryptor, Encryptor, stream::StreamWriter, x25519};
use clap::Args;
use ctl_client::exit::Failure;
use package_files::Digest;

use crate::storage::{Location, failure, of_io};

/// Maximum size of a file of recipients or identities.
const MAX_KEY_FILE_BYTES: u64 = 64 * 1024;
/// The BLAKE3 context of the key for file names. It is part of the format.
const NAME_KEY_CONTEXT: &str = "metastore backup 2 file names";

/// The flags that select the recipients.
#[derive(Debug, Args)]
pub(crate) struct RecipientFlags {
    /// Encrypt to this age public key (age1...). May be repeated; each recipient can decrypt alone.
    #[arg(long = "recipient", value_name = "KEY")]
    recipients: Vec<String>,
    /// Encrypt to the age public keys in this file, one per line. May be repeated.
    #[arg(long = "recipients-file", value_name = "FILE")]
    recipients_files: Vec<PathBuf>,
}

/// The flag that selects the identities.
#[derive(Debug, Args)]
pub(crate) struct IdentityFlags {
    /// File with an age private key, as age-keygen writes it, to decrypt with. May be repeated.
    #[arg(long = "identity", value_name = "FILE")]
    identity_files: Vec<PathBuf>,
}

/// A set of public keys that is not empty.
#[derive(Clone)]
pub(crate) struct Recipients {
    keys: Vec<x25519::Recipient>,
    /// The key of the hash that names files.
    pub name_key: Digest,
}

/// The private keys, if any.
#[derive(Default)]
pub(crate) struct Identities(Vec<x25519::Identity>);

impl RecipientFlags {
    /// Returns `None` if the backup is not to be encrypted.
    pub(crate) fn load(&self) -> Result<Option<Recipients>, Failure> {
        let mut texts: Vec<_> =
            self.recipients.iter().map(|key| ("--recipient".to_owned(), key.clone())).collect();
        for path in &self.recipients_files {
            texts.extend(key_lines(path)?);
        }
        let mut keys = BTreeMap::new();
        for (place, text) in texts {
            // The text is not quoted, because it may be a private key.
            let key: x25519::Recipient = text.trim().parse().map_err(|_| {
                Failure::usage(format!(
                    "{place}: expected an X25519 public key (age1...), as age-keygen -y prints it"
                ))
            })?;
            keys.insert(key.to_string(), key);
        }
        let listed: Vec<_> = keys.keys().map(String::as_str).collect();
        let name_key = Digest(blake3::derive_key(NAME_KEY_CONTEXT, listed.join("\n").as_bytes()));
        Ok((!keys.is_empty()).then(|| Recipients { keys: keys.into_values().collect(), name_key }))
    }
}

impl IdentityFlags {
    pub(crate) fn load(&self) -> Result<Identities, Failure> {
        let mut keys = Vec::new();
        for path in &self.identity_files {
            for (place, text) in key_lines(path)? {
                keys.push(text.parse().map_err(|_| {
                    Failure::usage(format!(
                        "{place}: expected an X25519 private key (AGE-SECRET-KEY-1...) without a passphrase"
                    ))
                })?);
            }
        }
        Ok(Identities(keys))
    }
}

/// Returns the keys in a file, each with its position. An empty file is an error: it would turn encryption off.
fn key_lines(path: &Path) -> Result<Vec<(String, String)>, Failure> {
    if path.to_string_lossy().contains("AGE-SECRET-KEY-") {
        return Err(Failure::usage("expected the name of a key file, not the private key itself"));
    }
    let invalid = |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", path.display()));
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| invalid(&error))? as u64 > MAX_KEY_FILE_BYTES {
        return Err(invalid(&format!("a key file may have at most {MAX_KEY_FILE_BYTES} bytes")));
    }
    let text = syntax::text::decode(&bytes).map_err(|error| invalid(&error))?;
    let lines = (1..).zip(text.lines().map(str::trim));
    let keys: Vec<_> = (lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')))
        .map(|(number, line)| (format!("{}:{number}", path.display()), line.to_owned()))
        .collect();
    if keys.is_empty() { Err(invalid(&"the file has no key")) } else { Ok(keys) }
}

impl Recipients {
    /// Starts an age file in `output`.
    pub(crate) fn encrypt<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let encryptor = Encryptor::with_recipients(self.keys.iter().map(|key| key as _));
        encryptor.map_err(io::Error::other)?.wrap_output(output)
    }
}

impl Identities {
    /// Opens an age file. Reading fails at the first chunk that is damaged or missing.
    pub(crate) fn decrypt(&self, location: &Location) -> Result<Box<dyn Read>, Failure> {
        if self.0.is_empty() {
            return Err(Failure::usage(format!("{location} is encrypted: pass --identity FILE")));
        }
        let decrypted = Decryptor::new_buffered(BufReader::new(location.open()?.0))
            .and_then(|file| file.decrypt(self.0.iter().map(|key| key as _)));
        match decrypted {
            Ok(plain) => Ok(Box::new(plain)),
            Err(DecryptError::NoMatchingKeys) => Err(failure(
                location,
                "no given identity can decrypt it: pass the key of one of its recipients",
            )),
            Err(DecryptError::Io(error)) if error.kind() != io::ErrorKind::UnexpectedEof => {
                Err(of_io(location)(error))
            }
            Err(_) => Err(failure(location, "damaged: its age header is invalid")),
        }
    }
}
