//! Holds the loaded certificates, CAs and CRLs, and reloads them when their files change.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, RwLock};

use crate::error::TlsError;
use crate::file;
use crate::identity::{Identity, RevocationId};
use crate::material::{KeyPair, Revoked, Trust, fingerprint};
use crate::options::{Setting, TlsOptions};

/// How often the files are read. Their content is compared, so renames and symbolic links are followed.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Everything that this process has loaded.
static LOADED: Mutex<Vec<Weak<Shared>>> = Mutex::new(Vec::new());

/// The files of one TLS endpoint, validated and kept current. Clones share them.
#[derive(Debug, Clone)]
pub struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: TlsOptions,
    current: RwLock<Material>,
    /// Increases with each change of `current`.
    generation: AtomicU64,
    seen: Mutex<[Seen; Part::ALL.len()]>,
    /// When a replica last reported that this endpoint's certificate is revoked, and the generation at that time.
    reported_revoked: Mutex<Option<(Instant, u64)>>,
}

/// The content of the files at one time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Material {
    pub(crate) own: Option<Arc<KeyPair>>,
    pub(crate) client: Option<Arc<KeyPair>>,
    pub(crate) trust: Option<Arc<Trust>>,
    pub(crate) revoked: Arc<Revoked>,
}

impl Material {
    fn fingerprints(&self) -> Option<Fingerprints> {
        let trusted = self.trust.iter().flat_map(|trust| &trust.certificates);
        Some(Fingerprints {
            certificate: fingerprint(self.own.as_ref()?.key.cert.iter().take(1)),
            ca: fingerprint(trusted),
            crl: self.revoked.fingerprint().to_owned(),
        })
    }
}

/// Short hashes of public content. They ignore a file's formatting, and a CRL's dates and signature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fingerprints {
    /// Of the endpoint's own certificate.
    pub certificate: String,
    /// Of the trusted CAs.
    pub ca: String,
    /// Of the revoked certificates. Empty if there is none.
    pub crl: String,
}

/// Files that are reloaded together. A bad file of one part does not hold back the others.
#[derive(Debug, Clone, Copy)]
enum Part {
    Own,
    Client,
    Ca,
    Crl,
}

#[derive(Debug, Default)]
struct Seen {
    /// Digest of the files that are in service.
    digest: Vec<u8>,
    /// Why the files were rejected, and at how many reloads in a row.
    failure: Option<(TlsError, u64)>,
}

impl Part {
    const ALL: [Self; 4] = [Self::Own, Self::Client, Self::Ca, Self::Crl];

    fn files(self, options: &TlsOptions) -> Vec<&Setting> {
        match self {
            Self::Own => vec![&options.cert, &options.key],
            Self::Client => vec![&options.client_cert, &options.client_key],
            Self::Ca => vec![&options.ca],
            Self::Crl => vec![&options.crl],
        }
    }
}

impl Shared {
    /// Puts the files of `part` into service. Returns false if they are unchanged.
    fn update(&self, part: Part, seen: &mut Seen) -> Result<bool, TlsError> {
        let files = part.files(&self.options);
        let bytes = files.iter().map(|setting| file::read(setting)).collect::<Result<Vec<_>, _>>()?;
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &bytes.concat());
        if digest.as_ref() == seen.digest {
            return Ok(false);
        }
        let pair = || KeyPair::parse((files[0], &bytes[0]), (files[1], &bytes[1]), &self.options);
        let invalid = |why| files[0].error(why);
        let mut next = self.current.read().clone();
        match part {
            Part::Own => next.own = Some(Arc::new(pair()?)),
            Part::Client => next.client = Some(Arc::new(pair()?)),
            Part::Ca => next.trust = Some(Arc::new(Trust::parse(&bytes[0]).map_err(invalid)?)),
            Part::Crl => next.revoked = Arc::new(Revoked::parse(&bytes[0]).map_err(invalid)?),
        }
        let mut current = self.current.write();
        keeps_role(current.own.as_deref(), next.own.as_deref()).map_err(invalid)?;
        *current = next;
        self.generation.fetch_add(1, Ordering::Release);
        seen.digest = digest.as_ref().to_vec();
        Ok(true)
    }
}

/// Another process's certificate, copied by mistake, would cut this process off from its cluster.
fn keeps_role(old: Option<&KeyPair>, new: Option<&KeyPair>) -> Result<(), String> {
    match (old.and_then(|old| old.identity.role), new) {
        (Some(role), Some(new)) => new.identity.require_role(&[role]),
        _ => Ok(()),
    }
}

impl Tls {
    /// Reads and validates the files. They are then reloaded every [`RELOAD_INTERVAL`] until the last clone is dropped.
    pub fn load(options: TlsOptions) -> Result<Self, TlsError> {
        let (current, generation, seen, reported_revoked) = Default::default();
        let shared = Arc::new(Shared { options, current, generation, seen, reported_revoked });
        for (part, seen) in Part::ALL.into_iter().zip(shared.seen.lock().iter_mut()) {
            let files = part.files(&shared.options);
            match (files.iter().find(|file| file.is_set()), files.iter().find(|file| !file.is_set())) {
                (None, _) => {}
                (Some(set), Some(unset)) => return Err(set.error(format!("{} must be set too", unset.name))),
                (Some(_), None) => drop(shared.update(part, seen)?),
            }
        }
        if shared.generation.load(Ordering::Acquire) > 0 {
            let mut loaded = LOADED.lock();
            if loaded.is_empty() {
                let thread = std::thread::Builder::new().name("tls-reload".to_owned()).spawn(watch);
                thread.map_err(|error| TlsError(format!("cannot start the TLS reload thread: {error}")))?;
            }
            loaded.push(Arc::downgrade(&shared));
        }
        Ok(Self(shared))
    }

    /// Has no files: it presents no certificate and trusts the system's CAs.
    pub(crate) fn without_files() -> Self {
        Self::in_memory(Material::default())
    }

    pub(crate) fn in_memory(material: Material) -> Self {
        let (options, generation, seen, reported_revoked) = Default::default();
        Self(Arc::new(Shared { options, current: RwLock::new(material), generation, seen, reported_revoked }))
    }

    /// Reads the files now. A file that is invalid is logged, and its previous content stays in service.
    pub fn reload(&self) {
        for (part, seen) in Part::ALL.into_iter().zip(self.0.seen.lock().iter_mut()) {
            let files = part.files(&self.0.options);
            // A pipe can be read only once.
            let is_special = |file: &&Setting| file.path.metadata().is_ok_and(|meta| !meta.is_file());
            if !files[0].is_set() || files.iter().any(is_special) {
                continue;
            }
            let previous = seen.failure.take();
            match self.0.update(part, seen) {
                Ok(true) => tracing::info!(file = ?files[0].path, "reloaded a TLS file"),
                Ok(false) => {}
                Err(error) => {
                    let count = previous.filter(|(last, _)| *last == error).map_or(1, |(_, count)| count + 1);
                    // A certificate and its key are replaced one after the other, so a single failure is normal.
                    if count == 2 {
                        tracing::error!(%error, "failed to reload a TLS file; keeping the previous content");
                    }
                    seen.failure = Some((error, count));
                }
            }
        }
    }

    /// The settings that were loaded.
    pub fn options(&self) -> &TlsOptions {
        &self.0.options
    }

    /// The holder of the current certificate.
    pub fn identity(&self) -> Option<Identity> {
        self.material().own.map(|own| own.identity.clone())
    }

    /// True if the current CRLs list this certificate.
    pub fn is_revoked(&self, id: &RevocationId) -> bool {
        self.material().revoked.lists(id)
    }

    /// True if a replica has rejected this endpoint's certificate as revoked within `window`, and no file has changed
    /// since. The endpoint's own CRLs may be too old to know.
    pub fn is_reported_revoked(&self, window: Duration) -> bool {
        let reported = *self.0.reported_revoked.lock();
        reported.is_some_and(|(at, generation)| at.elapsed() < window && generation == self.generation())
    }

    pub(crate) fn note_own_revocation(&self) {
        *self.0.reported_revoked.lock() = Some((Instant::now(), self.generation()));
    }

    /// Fails unless the certificate is valid for `host`, a DNS name or an IP address.
    pub fn check_host(&self, host: &str) -> Result<(), TlsError> {
        match self.identity() {
            Some(identity) if !identity.covers(host) => Err(self.0.options.cert.error(format!(
                "the certificate is valid for {:?}, but not for {host:?}; issue it again with that name as a \
                 subjectAltName",
                identity.hosts()
            ))),
            _ => Ok(()),
        }
    }

    /// When the current certificates and their CA expire.
    pub fn expiries(&self) -> Vec<Expiry> {
        let (Material { own, client, trust, .. }, options) = (self.material(), self.options());
        let ends = [
            (&options.cert, false, own.as_ref().map(|own| own.identity.not_after)),
            (&options.client_cert, false, client.map(|client| client.identity.not_after)),
            (&options.ca, true, trust.and_then(|trust| trust.not_after(own.as_deref()))),
        ];
        let expiry = |(file, is_ca, end): (&Setting, _, Option<_>)| {
            Some(Expiry { file: file.path.clone(), is_ca, not_after: end? })
        };
        ends.into_iter().filter_map(expiry).collect()
    }

    /// Identifies the certificate, the CAs and the revocations that are in service. `None` without a certificate. All are
    /// empty while another endpoint of this process has other content of the same files.
    pub fn fingerprints(&self) -> Option<Fingerprints> {
        let paths = |tls: &Self| {
            [&tls.options().cert, &tls.options().ca, &tls.options().crl].map(|it| it.path.clone())
        };
        let own = self.material().fingerprints()?;
        let mut twins = all().into_iter().filter(|other| paths(other) == paths(self));
        let is_settled = twins.all(|twin| twin.material().fingerprints().as_ref() == Some(&own));
        Some(if is_settled { own } else { Fingerprints::default() })
    }

    pub(crate) fn material(&self) -> Material {
        self.0.current.read().clone()
    }

    pub(crate) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }
}

/// Reloads every loaded endpoint, and ends when there is none.
fn watch() {
    loop {
        std::thread::sleep(RELOAD_INTERVAL);
        {
            let mut loaded = LOADED.lock();
            loaded.retain(|shared| shared.strong_count() > 0);
            if loaded.is_empty() {
                return;
            }
        }
        reload_all();
    }
}

/// Reads the files of every endpoint of this process now.
pub fn reload_all() {
    all().iter().for_each(Tls::reload);
}

fn all() -> Vec<Tls> {
    LOADED.lock().iter().filter_map(Weak::upgrade).map(Tls).collect()
}

/// The end of a certificate's validity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The file that holds the certificate.
    pub file: PathBuf,
    /// True for a CA bundle. The time is that of the CA that signed this endpoint's certificate, or else the latest.
    pub is_ca: bool,
    /// When it expires.
    pub not_after: SystemTime,
}

/// When the certificates that this process has loaded expire, with each file once.
pub fn expiries() -> Vec<Expiry> {
    let mut expiries: Vec<_> = all().iter().flat_map(Tls::expiries).collect();
    expiries.sort();
    expiries.dedup_by(|next, first| next.file == first.file && next.is_ca == first.is_ca);
    expiries
}
