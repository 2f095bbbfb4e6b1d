//! Issues certificates, and collects the files of one change to a cluster directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

use clap::Args;
use ctl_client::{cli::duration, exit::Failure};
use tls_kit::TlsError;
use tls_kit::pki::{self, Ca, KeyKind, Request};
use tls_kit::secrets::KeyRing;

use super::directory::{Directory, NewFile};
use super::location::Location;
use super::render::{self, KEY_FILE, REMOVED_KEY_FILE};
use super::state::{self, Certificate, Kind, Process, State, User};

const CA_VALIDITY: Duration = Duration::from_secs(3650 * 86_400);

/// The flag for the lifetime of new certificates.
#[derive(Debug, Clone, Copy, Args)]
pub struct Validity {
    /// Lifetime of the new certificates. It is capped by the expiry of the CA, which is valid for ten years.
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = lifetime)]
    valid_for: Duration,
}

impl Default for Validity {
    fn default() -> Self {
        Self { valid_for: Duration::from_secs(365 * 86_400) }
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    Some(duration(text)?)
        .filter(|lifetime| lifetime.as_secs() > 0)
        .ok_or_else(|| "the minimum is 1s".to_owned())
}

/// A change in progress. Nothing is written before [`Issuer::save`].
pub struct Issuer {
    pub(crate) state: State,
    /// The keys that encrypt secrets. Empty if the directory has no key file.
    pub secret_keys: KeyRing,
    /// The keys that dispatchers no longer get.
    pub removed_keys: KeyRing,
    /// The trusted CAs and their certificates, by number.
    authorities: BTreeMap<u32, (Ca, String)>,
    files: Vec<NewFile>,
}

impl Issuer {
    /// Starts a cluster that has no CA yet.
    pub(crate) fn new(state: State) -> Self {
        let (secret_keys, removed_keys, authorities, files) = Default::default();
        Self { state, secret_keys, removed_keys, authorities, files }
    }

    /// Loads a cluster directory with the keys of its CAs.
    pub fn open(location: &Location) -> Result<(Directory, Self), Failure> {
        let (directory, state) = Directory::open(location)?;
        let mut issuer = Self::new(state);
        issuer.secret_keys = read_keys(&directory.path().join(KEY_FILE))?;
        issuer.removed_keys = read_keys(&directory.path().join(REMOVED_KEY_FILE))?;
        for &number in &issuer.state.trusted {
            let (cert, key) = (directory.read(&ca_file(number, "crt"))?, ca_file(number, "key"));
            let ca = Ca::load(cert.as_bytes(), directory.read(&key)?.as_bytes())
                .map_err(|error| Failure::of_file(&directory.path().join(key), error))?;
            issuer.authorities.insert(number, (ca, cert));
        }
        Ok((directory, issuer))
    }

    /// Generates a CA and adds it to the trusted ones.
    pub(crate) fn add_authority(&mut self) -> Result<(), Failure> {
        let number = self.state.trusted.last().map_or(1, |last| last + 1);
        // CRLs identify a CA by its name, so the CAs of two clusters must not share one.
        let name = format!("Metastore CA {number} {:08x}", rand::random::<u32>());
        let issued = Ca::generate(&name, CA_VALIDITY).map_err(failed)?;
        let ca = Ca::load(issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).map_err(failed)?;
        self.write(ca_file(number, "key"), issued.key_pem);
        self.write(ca_file(number, "crt"), issued.cert_pem.clone());
        self.authorities.insert(number, (ca, issued.cert_pem));
        self.state.trusted.push(number);
        Ok(())
    }

    /// Writes the config and the first certificate of a process that is in the state.
    pub(crate) fn add_process(&mut self, process: &Process, validity: Validity) -> Result<(), Failure> {
        self.write(format!("processes/{}/config.toml", process.name), render::config(&self.state, process));
        self.issue(&process.name, validity)
    }

    /// Adds a user, or replaces a revoked one. Returns the path of the context file, or of a Flink cluster's settings.
    pub(crate) fn add_user(&mut self, user: &User, validity: Validity) -> Result<String, Failure> {
        if self.state.is_revoked(&user.name) {
            self.state.users.retain(|other| other.name != user.name);
        }
        self.state.check_new_name(&user.name)?;
        self.state.users.push(user.clone());
        let (context, content) = render::user_file(&self.state, user);
        self.write(context.clone(), content);
        self.issue(&user.name, validity)?;
        Ok(context)
    }

    /// Renews the certificate of every process and user, unless it is revoked. Returns their number.
    pub(crate) fn renew_all(&mut self, validity: Validity) -> Result<usize, Failure> {
        let names: Vec<_> =
            self.state.holders().filter(|name| !self.state.is_revoked(name)).cloned().collect();
        names.iter().try_for_each(|name| self.issue(name, validity))?;
        Ok(names.len())
    }

    /// Issues a new key and certificate to a process or a user.
    pub(crate) fn issue(&mut self, name: &str, validity: Validity) -> Result<(), Failure> {
        let (folder, request) = self.request(name, validity)?;
        let signer =
            self.authorities.get(&self.state.signer).filter(|(ca, _)| ca.not_after() > SystemTime::now());
        let (ca, _) = signer.ok_or_else(|| Failure::failed("the CA has expired: run 'cluster rotate-ca'"))?;
        let issued = ca.issue(&request).map_err(|error| Failure::usage(format!("{name}: {error}")))?;
        let identity = pki::inspect(issued.cert_pem.as_bytes()).map_err(failed)?.swap_remove(0);
        self.state.certificates.push(Certificate {
            name: name.to_owned(),
            role: request.role.map(|role| role.to_string()).unwrap_or_default(),
            serial: hex::encode(identity.serial),
            ca: self.state.signer,
            not_after: identity
                .not_after
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs(),
            revoked: false,
        });
        self.write(format!("{folder}/{name}/tls.key"), issued.key_pem);
        self.write(format!("{folder}/{name}/tls.crt"), issued.cert_pem);
        Ok(())
    }

    fn request(&self, name: &str, validity: Validity) -> Result<(&'static str, Request), Failure> {
        if let Some(user) = self.state.users.iter().find(|user| user.name == name) {
            return Ok(("users", Request::new(name, user.role.role(), validity.valid_for)));
        }
        let process = self.state.processes.iter().find(|process| process.name == name);
        let process = process.ok_or_else(|| unknown_name(name))?;
        let mut request = Request::new(name, Some(process.kind.role()), validity.valid_for);
        request.hosts.push(process.host.clone());
        if render::ip_of(&process.host).is_some_and(|address| address.is_loopback()) {
            request.hosts.push("localhost".to_owned());
        }
        if process.kind == Kind::Replica {
            if self.state.store_names.iter().any(|name| name.eq_ignore_ascii_case(&process.host)) {
                let text = format!(
                    "--store-names has {}, the host of {name}, for which any replica could then pass",
                    process.host
                );
                return Err(Failure::usage(text));
            }
            request.hosts.extend(self.state.store_names.iter().cloned());
        }
        if process.kind == Kind::Dispatcher {
            request.key = KeyKind::Rsa;
            request.hosts.extend(self.state.rest_names.iter().cloned());
        }
        Ok(("processes", request))
    }

    /// Commits the change, with the current CA bundle and CRLs for every process and user, and the keys for dispatchers.
    pub fn save(mut self, directory: &Directory) -> Result<(), Failure> {
        let (mut bundle, mut lists) = (String::new(), String::new());
        for (number, (ca, cert)) in self.authorities.iter().filter(|(it, _)| self.state.trusted.contains(it))
        {
            let revoked = self.state.certificates.iter().filter(|it| it.revoked && it.ca == *number);
            let serials: Result<Vec<_>, _> = revoked.map(|it| hex::decode(&it.serial)).collect();
            let serials = serials.map_err(|error| Failure::failed(format!("{}: {error}", state::FILE)))?;
            lists += &ca.revocation_list(&serials).map_err(failed)?;
            bundle += cert;
        }
        let processes = self.state.processes.iter().map(|process| format!("processes/{}/", process.name));
        let users = self.state.users.iter().map(|user| format!("users/{}/", user.name));
        for folder in processes.chain(users).chain([String::new()]).collect::<Vec<_>>() {
            self.write(format!("{folder}ca.crt"), bundle.clone());
            self.write(format!("{folder}crl.pem"), lists.clone());
        }
        if !self.secret_keys.ids().is_empty() {
            // A revoked dispatcher may be in other hands, so it gets no new key.
            let trusted = self.state.of_kind(Kind::Dispatcher).filter(|it| !self.state.is_revoked(&it.name));
            let copies = trusted.map(|it| format!("processes/{}/{KEY_FILE}", it.name));
            let paths = Vec::from_iter(copies.chain([KEY_FILE.to_owned()]));
            // A dispatcher's copy may be the last one of a key. Such a key goes first, so that it encrypts nothing new.
            let (mut keys, known) =
                (KeyRing::default(), [self.secret_keys.ids(), self.removed_keys.ids()].concat());
            for path in &paths {
                keys.copy_from(&read_keys(&directory.path().join(path))?, |id| !known.contains(id));
            }
            keys.copy_from(&self.secret_keys, |_| true);
            // A host deletes a key only if the new file has its id.
            let removed = self.removed_keys.ids().into_iter().map(|id| format!("# removed: {id}\n"));
            let text = removed.chain([keys.to_file()]).collect::<String>();
            for path in paths {
                self.write(path, text.clone());
            }
        }
        if !self.removed_keys.ids().is_empty() {
            self.write(REMOVED_KEY_FILE.to_owned(), self.removed_keys.to_file());
        }
        self.write("PROCESSES".to_owned(), render::inventory(&self.state));
        let state =
            serde_json::to_string_pretty(&self.state).map_err(|error| Failure::failed(error.to_string()))?;
        self.write(state::FILE.to_owned(), state + "\n");
        directory.commit(&self.files)
    }

    pub(super) fn write(&mut self, path: String, content: String) {
        self.files.retain(|file| file.path != path);
        self.files.push(NewFile { path, content });
    }
}

/// Reads a file with keys for secrets. A missing one has no keys.
pub fn read_keys(path: &Path) -> Result<KeyRing, Failure> {
    match syntax::text::read(path) {
        Ok(text) => KeyRing::parse(&text).map_err(|error| Failure::of_file(path, error)),
        Err(_) if path.try_exists().is_ok_and(|exists| !exists) => Ok(KeyRing::default()),
        Err(error) => Err(Failure::of_file(path, error)),
    }
}

pub(crate) fn unknown_name(name: &str) -> Failure {
    Failure::not_found(format!("there is no process or user {name:?}: see 'cluster cert list'"))
}

fn ca_file(number: u32, extension: &str) -> String {
    format!("ca/ca-{number}.{extension}")
}

fn failed(error: TlsError) -> Failure {
    Failure::failed(error.to_string())
}
