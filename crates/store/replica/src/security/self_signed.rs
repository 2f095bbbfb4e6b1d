//! Provides self-signed certificates under `fixtures/` in the data directory, where etcd keeps its own.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use etcd_api::socket_url::SocketUrl;
use server_runtime::ConfigError;
use server_runtime::browser::host_of;
use tls_kit::{Setting, TlsOptions, pki};

use crate::config::ReplicaOptions;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// Points `tls` to the certificate of `side` (`client` or `peer`). Generates it if it is missing, damaged or expired.
pub(super) fn provide(
    options: &ReplicaOptions,
    side: &str,
    advertised: &str,
    tls: &mut TlsOptions,
) -> Result<(), ConfigError> {
    let dir = options.data_dir.join("fixtures").join(side);
    let (cert, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    tls.cert = Setting::new("the self-signed certificate", &cert);
    tls.key = Setting::new("the self-signed certificate's key", &key);
    if must_generate(tls) {
        let mut request =
            pki::Request::new(&options.node_name, None, YEAR.saturating_mul(options.tls.auto_years));
        let listening = if side == "peer" { options.peer_addresses() } else { options.client_addresses() };
        request.hosts = listening.iter().map(|address| address.ip().to_string()).collect();
        let advertised = advertised.split(',').filter(|address| SocketUrl::of(address).is_none());
        request.hosts.extend(advertised.chain(["localhost"]).map(host_of));
        request.hosts.sort();
        request.hosts.dedup();
        let issued = request.self_signed()?;
        // The certificate is removed first and written last, so that a crash leaves no mismatched pair.
        let _ = fs::remove_file(&cert);
        let written = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        let written = written.and_then(|()| replace(&key, &issued.key_pem, 0o600));
        written.and_then(|()| replace(&cert, &issued.cert_pem, 0o644)).map_err(|error| {
            ConfigError::invalid("TLS", format!("cannot write a self-signed certificate to {dir:?}: {error}"))
        })?;
        tracing::info!(file = ?cert, "generated a self-signed certificate");
    }
    Ok(())
}

fn must_generate(tls: &TlsOptions) -> bool {
    let cause = match (fs::read(&tls.cert.path), fs::read(&tls.key.path)) {
        (Ok(cert), Ok(key)) => match pki::check_pair(tls, &cert, &key) {
            Ok(()) => return false,
            Err(error) => error.to_string(),
        },
        (Err(error), _) | (_, Err(error)) => match error.kind() {
            io::ErrorKind::NotFound => return true,
            // The files may be intact. Loading them reports the remedy.
            io::ErrorKind::PermissionDenied => return false,
            _ => error.to_string(),
        },
    };
    // The remedy after the semicolon is for files that an operator provides.
    let cause = cause.rsplit_once("; ").map_or(cause.as_str(), |(cause, _)| cause);
    tracing::warn!(cause, "replacing an unusable self-signed certificate");
    true
}

fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    atomic_file::replace_as_sole_writer(path, mode, |file| file.write_all(text.as_bytes()))
}
