//! Makes certificates and keys with the `openssl` command, as operators do.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use tls_kit::{Setting, Tls, TlsError, TlsOptions};

/// A directory in which `openssl` runs.
pub(crate) struct Openssl(TempDir);

impl Openssl {
    /// If `openssl` is not installed, reports the calling test as skipped and returns `None`.
    pub(crate) fn or_skip_test() -> Option<Self> {
        if testkit::lacks_program("openssl") {
            return None;
        }
        Some(Self(TempDir::new().unwrap()))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    fn try_run(&self, line: &str) -> Result<String, String> {
        let output =
            Command::new("openssl").args(line.split_whitespace()).current_dir(&self.0).output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Runs `openssl` with the arguments in `line`, and returns its stdout. Panics if it fails.
    pub(crate) fn run(&self, line: &str) -> String {
        self.try_run(line).unwrap_or_else(|error| panic!("openssl {line}: {error}"))
    }

    /// Loads `tls.crt` and `tls.key`, with `ca.crt` as the CA file.
    pub(crate) fn load(&self) -> Result<Tls, TlsError> {
        let mut options = TlsOptions::default();
        let setting = |name| Setting::new(name, self.path(name));
        options.cert = setting("tls.crt");
        options.key = setting("tls.key");
        options.ca = setting("ca.crt");
        options.allow_expired = true;
        Tls::load(options)
    }

    /// Writes the files that [`Self::load`] reads. `chain` lists certificates from the root to the leaf, separated by
    /// `>`. `testdata/chains.txt` explains the words that describe each one.
    pub(crate) fn write_chain(&self, chain: &str) {
        let (mut trusted, mut presented) = (String::new(), String::new());
        let last = chain.matches('>').count();
        for (index, words) in chain.split('>').enumerate() {
            let words: Vec<_> = words.split_whitespace().collect();
            self.issue(index, &words, index == last);
            let pem = self.read(&format!("{index}.crt"));
            // If no certificate is marked as trusted, the root is trusted.
            let is_trusted = if chain.contains("trusted") { words.contains(&"trusted") } else { index == 0 };
            if is_trusted {
                trusted += &pem;
            }
            let is_presented_issuer = !is_trusted && !words.contains(&"omitted");
            if index == last || is_presented_issuer {
                presented.insert_str(0, &pem); // The leaf comes first.
            }
        }
        self.write("ca.crt", trusted);
        self.write("tls.crt", presented);
        self.write("tls.key", self.read(&format!("{last}.key")));
    }

    /// Writes `{index}.crt` and `{index}.key` as `words` describe them. The previous certificate is the default issuer.
    fn issue(&self, index: usize, words: &[&str], is_leaf: bool) {
        // The leaf's common name is a user name: "root" is the administrator, not the root of the chain.
        let mut name = if is_leaf { "root".to_owned() } else { format!("ca{index}") };
        let mut key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256".to_owned();
        let mut mask = "utf8only";
        let mut days = "2";
        let mut flags = String::new();
        let mut extensions = vec!["subjectKeyIdentifier=hash"];
        for &word in words {
            match word.split_once('=').unwrap_or((word, "")) {
                ("ca", _) => extensions.push("basicConstraints=critical,CA:TRUE"),
                ("cn", value) => value.clone_into(&mut name),
                // An elliptic curve, such as P-521 or secp256k1.
                ("key", kind) if kind.starts_with(['P', 's']) => key = key.replace("P-256", kind),
                ("key", kind) => key = format!("-newkey {kind}"),
                ("same-key", _) => key = format!("-key {}.key", index - 1),
                ("mask", value) => mask = value,
                ("days", value) => days = value,
                ("md", digest) => flags += &format!(" -{digest}"),
                ("sigopt", option) => flags += &format!(" -sigopt {option}"),
                ("v1" | "self" | "trusted" | "omitted", _) => {} // Handled below, or in `write_chain`.
                _ => extensions.push(word),
            }
        }
        if is_leaf && !words.iter().any(|word| word.starts_with("subjectAltName")) {
            extensions.push("subjectAltName=DNS:localhost");
        }
        self.write("req.cnf", format!("[req]\ndistinguished_name=dn\nstring_mask={mask}\n[dn]\n"));
        self.write("ext.cnf", extensions.join("\n"));
        self.run(&format!(
            "req -new -config req.cnf -nodes -subj /CN={name} {key} -keyout {index}.key -out csr"
        ));
        let is_self_signed = index == 0 || words.contains(&"self");
        if is_self_signed {
            flags += &format!(" -key {index}.key");
        } else {
            let issuer = index - 1;
            flags += &format!(" -CA {issuer}.crt -CAkey {issuer}.key");
        }
        let flags = format!("-in csr -days {days} -out {index}.crt{flags}");
        if !words.contains(&"v1") {
            self.run(&format!("x509 -req -extfile ext.cnf {flags}"));
        } else if self.try_run(&format!("req -x509v1 -config req.cnf {flags}")).is_err() {
            // Before OpenSSL 3.2, there is no `-x509v1` flag, and v1 is the default.
            self.run(&format!("x509 -req {flags}"));
        }
    }
}
