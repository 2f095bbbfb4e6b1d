//! Writes a CA, certificates and a CRL into a temporary directory.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use tempfile::TempDir;
use tls_kit::pki::{Ca, Request, inspect};
use tls_kit::{Connector, Role, Setting, Tls, TlsOptions};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A CA whose files are deleted when it is dropped.
pub struct TestPki {
    dir: TempDir,
    ca: Ca,
    revoked: Mutex<Vec<Vec<u8>>>,
}

/// The files of one certificate.
#[derive(Debug, Clone)]
pub struct TestCert {
    /// The certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

impl Default for TestPki {
    fn default() -> Self {
        Self::new()
    }
}

impl TestPki {
    /// Creates a CA with a unique name and an empty CRL.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let name = format!("test CA {}", dir.path().file_name().unwrap_or_default().display());
        let issued = Ca::generate(&name, 2 * YEAR).expect("a CA");
        let ca = Ca::load(issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).expect("the new CA");
        let pki = Self { dir, ca, revoked: Mutex::default() };
        replace(&pki.ca_file(), &issued.cert_pem);
        replace(&pki.crl_file(), &pki.ca.revocation_list(&[]).expect("a CRL"));
        pki
    }

    /// The CA's certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    /// The CA's revocation list.
    pub fn crl_file(&self) -> PathBuf {
        self.dir.path().join("ca.crl")
    }

    /// A request for a year, for `localhost`, 127.0.0.1 and ::1.
    pub fn request(name: &str, role: Option<Role>) -> Request {
        let mut request = Request::new(name, role, YEAR);
        request.hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
        request
    }

    /// Issues the certificate of [`Self::request`].
    pub fn issue(&self, name: &str, role: Option<Role>) -> TestCert {
        self.issue_request(&Self::request(name, role))
    }

    /// Issues a certificate that expired a day ago. [`Self::connector`] can present it.
    pub fn issue_expired(&self, name: &str, role: Option<Role>) -> TestCert {
        let mut request = Self::request(name, role);
        request.not_after = SystemTime::now() - Duration::from_secs(24 * 3600);
        self.issue_request(&request)
    }

    /// Issues a certificate. It replaces the files of an earlier one with the same name.
    pub fn issue_request(&self, request: &Request) -> TestCert {
        let issued = self.ca.issue(request).expect("a certificate");
        let [cert, key] = ["crt", "key"].map(|kind| self.dir.path().join(format!("{}.{kind}", request.name)));
        replace(&cert, &issued.cert_pem);
        replace(&key, &issued.key_pem);
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("the key's mode can be set");
        TestCert { cert, key }
    }

    /// Adds a certificate to the CRL.
    pub fn revoke(&self, cert: &TestCert) {
        let mut revoked = self.revoked.lock().expect("the list");
        revoked.push(serial(&cert.cert));
        replace(&self.crl_file(), &self.ca.revocation_list(&revoked).expect("a CRL"));
    }

    /// Returns a separate CRL that revokes the certificates in these files.
    pub fn revocation_list(&self, certs: &[PathBuf]) -> String {
        let serials: Vec<_> = certs.iter().map(|cert| serial(cert)).collect();
        self.ca.revocation_list(&serials).expect("a CRL")
    }

    /// Options that trust this CA and present `cert`, which may be another CA's. They have no CRL.
    pub fn options(&self, cert: Option<&TestCert>) -> TlsOptions {
        let mut options = TlsOptions { ca: Setting::new("ca", self.ca_file()), ..Default::default() };
        if let Some(TestCert { cert, key }) = cert {
            (options.cert, options.key) = (Setting::new("cert", cert), Setting::new("key", key));
        }
        options
    }

    /// A connector with [`Self::options`]. It also presents an expired certificate.
    pub fn connector(&self, cert: Option<&TestCert>) -> Connector {
        let mut options = self.options(cert);
        options.allow_expired = true;
        Tls::load(options).expect("valid TLS files").connector()
    }

    /// An HTTP client with [`Self::connector`].
    pub fn http_client(&self, cert: Option<&TestCert>) -> reqwest::Client {
        let builder = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(60));
        builder.tls_backend_preconfigured(self.connector(cert).config(&[])).build().expect("an HTTP client")
    }

    /// The `KEY=VALUE` settings of a process that has `cert`, this CA and its CRL.
    pub fn settings(&self, cert: &TestCert) -> Vec<String> {
        let files =
            [("cert", &cert.cert), ("key", &cert.key), ("ca", &self.ca_file()), ("crl", &self.crl_file())];
        files.iter().map(|(kind, path)| format!("tls.{kind}-file={}", path.display())).collect()
    }

    /// Issues a process's certificate for `hosts`, and returns the settings that secure it like an installed one.
    pub fn secured_settings(&self, name: &str, role: Role, hosts: &[SocketAddr]) -> Vec<String> {
        let mut request = Self::request(name, Some(role));
        request.hosts.extend(hosts.iter().map(|address| address.ip().to_string()));
        let mut settings = self.settings(&self.issue_request(&request));
        settings.extend(["security.enable=true", "security.node-identity=true"].map(str::to_owned));
        settings
    }
}

fn serial(cert: &Path) -> Vec<u8> {
    inspect(&fs::read(cert).expect("the certificate")).expect("a certificate").remove(0).serial
}

fn replace(path: &Path, content: &str) {
    let temporary = path.with_extension("new");
    fs::write(&temporary, content).and_then(|()| fs::rename(&temporary, path)).expect("a written file");
}
