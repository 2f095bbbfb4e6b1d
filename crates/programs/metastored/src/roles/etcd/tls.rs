//! Maps etcd's TLS and browser flags, and the schemes of its listen URLs, to the options of a replica.

use std::net::SocketAddr;
use std::path::PathBuf;

use replica::ReplicaOptions;
use server_runtime::ConfigError;

use super::settings::Settings;
use super::urls;

const CLIENT_URLS: &[&str] = &["--listen-client-urls", "--listen-client-http-urls"];
const METRICS_URLS: &[&str] = &["--listen-metrics-urls"];
const PEER_URLS: &[&str] = &["--listen-peer-urls"];

/// The flags that the client side and the peer side both have.
struct Side {
    urls: &'static [&'static [&'static str]],
    cert: &'static str,
    key: &'static str,
    auto: &'static str,
    ca: &'static str,
    crl: &'static str,
    cert_auth: &'static str,
    names: &'static str,
    hosts: &'static str,
}

const CLIENT: Side = Side {
    urls: &[CLIENT_URLS, METRICS_URLS],
    cert: "--cert-file",
    key: "--key-file",
    auto: "--auto-tls",
    ca: "--trusted-ca-file",
    crl: "--client-crl-file",
    cert_auth: "--client-cert-auth",
    names: "--client-cert-allowed-cn",
    hosts: "--client-cert-allowed-hostname",
};

const PEER: Side = Side {
    urls: &[PEER_URLS],
    cert: "--peer-cert-file",
    key: "--peer-key-file",
    auto: "--peer-auto-tls",
    ca: "--peer-trusted-ca-file",
    crl: "--peer-crl-file",
    cert_auth: "--peer-client-cert-auth",
    names: "--peer-cert-allowed-cn",
    hosts: "--peer-cert-allowed-hostname",
};

impl Side {
    fn verifying_flags(&self) -> [&'static str; 5] {
        [self.ca, self.crl, self.cert_auth, self.names, self.hosts]
    }

    fn is_configured(&self, settings: &Settings) -> bool {
        [self.cert, self.key, self.auto]
            .into_iter()
            .chain(self.verifying_flags())
            .any(|flag| is_set(settings, flag))
    }

    fn is_auto(&self, settings: &Settings) -> bool {
        settings.switch(self.auto) && !is_set(settings, self.cert) && !is_set(settings, self.key)
    }

    /// Fails if an https or unixs URL cannot be served as the flags ask.
    fn check(&self, settings: &Settings) -> Result<(), ConfigError> {
        for flag in self.urls.concat() {
            if !urls::has_scheme(settings, flag, true)? {
                continue;
            }
            if !is_set(settings, self.cert) && !is_set(settings, self.key) && !settings.switch(self.auto) {
                let why =
                    format!("an https or unixs URL needs {} and {}, or {}", self.cert, self.key, self.auto);
                return Err(ConfigError::invalid(flag, why));
            }
            // etcd would accept every certificate of a public CA, or ignore the list.
            let mut verifying = [self.cert_auth, self.names, self.hosts].into_iter();
            if let Some(flag) = verifying.find(|flag| is_set(settings, flag) && !is_set(settings, self.ca)) {
                return Err(ConfigError::invalid(flag, format!("needs {}", self.ca)));
            }
        }
        Ok(())
    }
}

fn is_set(settings: &Settings, flag: &str) -> bool {
    if flag.ends_with("-auth") || flag.ends_with("-tls") {
        settings.switch(flag)
    } else {
        !settings.text(flag).is_empty()
    }
}

/// Removes the flags that etcd ignores, and notes those whose effect would surprise.
pub(crate) fn drop_ignored(settings: &mut Settings) {
    for side in [CLIENT, PEER] {
        if side.is_auto(settings) {
            for flag in side.verifying_flags() {
                if settings.remove(flag) {
                    let note = format!("ignoring {flag}: as in etcd, {} verifies no certificate", side.auto);
                    settings.notes.push(note);
                }
            }
        }
        for flag in side.urls[0].iter().copied().filter(|_| side.is_configured(settings)).collect::<Vec<_>>()
        {
            if urls::has_scheme(settings, flag, false).unwrap_or(false) {
                settings.notes.push(format!(
                    "{flag} has an http or unix URL, which is served without TLS and certificates"
                ));
            }
        }
    }
    if list(settings, "--cors").iter().any(|origin| origin == "*") {
        settings.notes.push("--cors=* lets every web page call this member through a browser".to_owned());
    }
}

/// Returns the items of a list flag. An unset flag has none, even if etcd's default is `*`.
fn list(settings: &Settings, flag: &str) -> Vec<String> {
    let items = settings.get(flag).map_or("", |given| given.value.as_str()).split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Sets the `tls.*` and `http.*` keys.
pub(crate) fn apply(settings: &Settings, options: &mut ReplicaOptions) -> Result<(), ConfigError> {
    CLIENT.check(settings)?;
    PEER.check(settings)?;
    let path = |flag| PathBuf::from(settings.text(flag));
    let (security, tls) = (&mut options.security, &mut options.tls);
    (security.allowed_origins, security.allowed_hosts) =
        (list(settings, "--cors"), list(settings, "--host-whitelist"));
    (security.cert_file, security.key_file) = (path(CLIENT.cert), path(CLIENT.key));
    (security.ca_file, security.crl_file) = (path(CLIENT.ca), path(CLIENT.crl));
    options.client_cert_auth = settings.switch(CLIENT.cert_auth);
    tls.etcd_compatible = true;
    tls.auto_years = settings.text("--self-signed-cert-validity").parse().unwrap_or(u32::MAX);
    (tls.client_auto, tls.peer_auto) = (CLIENT.is_auto(settings), PEER.is_auto(settings));
    tls.require_client_cert = is_set(settings, CLIENT.ca);
    (tls.client_names, tls.client_hosts) = (list(settings, CLIENT.names), list(settings, CLIENT.hosts));
    (tls.peer_cert_file, tls.peer_key_file) = (path(PEER.cert), path(PEER.key));
    tls.peer_client_cert_file = path("--peer-client-cert-file");
    tls.peer_client_key_file = path("--peer-client-key-file");
    (tls.peer_ca_file, tls.peer_crl_file) = (path(PEER.ca), path(PEER.crl));
    (tls.peer_names, tls.peer_hosts) = (list(settings, PEER.names), list(settings, PEER.hosts));
    tls.verify_peer_address = !settings.switch("--peer-skip-client-san-verification");
    // Without TLS the remaining flags have no effect, so their values cannot keep a member from starting.
    if !CLIENT.is_configured(settings) && !PEER.is_configured(settings) {
        return Ok(());
    }
    let secure = addresses(settings, CLIENT_URLS, true)?;
    (tls.client_mixed, tls.client_plaintext) =
        addresses(settings, CLIENT_URLS, false)?.into_iter().partition(|plain| secure.contains(plain));
    tls.metrics_plaintext = only_plain(settings, METRICS_URLS)?;
    tls.peer_plaintext = only_plain(settings, PEER_URLS)?;
    security.cipher_suites = list(settings, "--cipher-suites");
    security.min_version = list(settings, "--tls-min-version").pop().unwrap_or(security.min_version.clone());
    security.max_version = list(settings, "--tls-max-version").pop().unwrap_or(security.max_version.clone());
    Ok(())
}

fn addresses(
    settings: &Settings,
    flags: &[&'static str],
    https: bool,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let each = flags.iter().map(|flag| urls::listen_with_scheme(settings, flag, https));
    Ok(each.collect::<Result<Vec<_>, _>>()?.concat())
}

/// The http addresses of a port that cannot serve both schemes on one address.
fn only_plain(settings: &Settings, flags: &[&'static str]) -> Result<Vec<SocketAddr>, ConfigError> {
    let (plain, secure) = (addresses(settings, flags, false)?, addresses(settings, flags, true)?);
    match plain.iter().find(|address| secure.contains(address)) {
        Some(address) => {
            Err(ConfigError::invalid(flags[0], format!("{address} has both http and https; use two ports")))
        }
        None => Ok(plain),
    }
}

#[cfg(test)]
mod tests {
    use server_runtime::config::Config as _;

    use super::super::flags::{Class, find};
    use super::super::{command_line, mapping};
    use super::*;

    fn read(words: &str) -> Result<ReplicaOptions, String> {
        let words: Vec<_> = words.split_whitespace().map(str::to_owned).collect();
        let mut settings = command_line::read(&words).unwrap();
        drop_ignored(&mut settings);
        mapping::options(&settings).map_err(|error| error.to_string())
    }

    #[test]
    fn each_flag_sets_the_key_that_the_table_names() {
        let flags = "--cert-file=/a --key-file=/b --trusted-ca-file=/c --client-crl-file=/d --client-cert-auth=true \
                     --client-cert-allowed-cn=e --client-cert-allowed-hostname=f --peer-cert-file=/g --peer-key-file=/h \
                     --peer-client-cert-file=/i --peer-client-key-file=/j --peer-trusted-ca-file=/k --peer-crl-file=/l \
                     --peer-cert-allowed-cn=m --peer-cert-allowed-hostname=n --cipher-suites=o --tls-min-version=TLS1.3 \
                     --tls-max-version=TLS1.2 --cors=http://p --host-whitelist=q --self-signed-cert-validity=7";
        for flags in [flags, "--auto-tls=true --peer-auto-tls=true"] {
            let settings = read(flags).unwrap().settings();
            for (flag, value) in flags.split_whitespace().filter_map(|word| word.split_once('=')) {
                let Class::Honoured(key) = find(&flag[2..]).unwrap().class else {
                    panic!("{flag} is not honoured")
                };
                let (_, set) = settings.iter().find(|(name, _)| *name == key).unwrap();
                assert_eq!(set.trim_matches(['[', '"', ']']), value, "{flag}");
            }
        }
    }

    #[test]
    fn defaults_and_implied_settings_are_etcds_except_for_browsers() {
        let plain = read("").unwrap();
        assert!(plain.security.allowed_origins.is_empty() && plain.security.allowed_hosts.is_empty());
        assert!(plain.tls.verify_peer_address);
        assert!(!read("--peer-skip-client-san-verification").unwrap().tls.verify_peer_address);
        assert_eq!(read("--cors=*").unwrap().security.allowed_origins, ["*"]);
        let ca_alone = read("--trusted-ca-file=/ca").unwrap();
        assert!(ca_alone.tls.require_client_cert && !ca_alone.client_cert_auth);
        assert!(
            !read("--auto-tls --trusted-ca-file=/ca --client-cert-auth").unwrap().tls.require_client_cert
        );
        assert!(!read("--auto-tls --cert-file=/a").unwrap().tls.client_auto);
    }

    #[test]
    fn each_listen_url_has_its_own_scheme() {
        let urls = "https://127.0.0.1:1,http://127.0.0.1:2,http://127.0.0.1:3,https://127.0.0.1:3";
        let options = read(&format!("--auto-tls --listen-client-urls={urls}")).unwrap();
        let ports = |addresses: &[SocketAddr]| addresses.iter().map(SocketAddr::port).collect::<Vec<_>>();
        assert_eq!(ports(&options.listen_client_also), [2, 3]);
        assert_eq!(
            (ports(&options.tls.client_plaintext), ports(&options.tls.client_mixed)),
            (vec![2], vec![3])
        );
        assert_eq!(ports(&options.tls.peer_plaintext), [2380]);
    }

    #[test]
    fn an_https_url_that_cannot_be_served_as_asked_is_rejected() {
        let peer = "--listen-peer-urls=https://127.0.0.1:1";
        for (words, error) in [
            (
                "--listen-metrics-urls=https://127.0.0.1:1".to_owned(),
                "needs --cert-file and --key-file, or --auto-tls",
            ),
            (format!("{peer} --cert-file=/a --key-file=/b"), "needs --peer-cert-file"),
            (format!("{peer} --peer-cert-file=/a --peer-client-cert-auth"), "needs --peer-trusted-ca-file"),
            (format!("{peer} --peer-cert-file=/a --peer-cert-allowed-cn=a"), "needs --peer-trusted-ca-file"),
            (format!("{peer},http://127.0.0.1:1 --peer-auto-tls"), "both http and https"),
        ] {
            assert!(read(&words).unwrap_err().contains(error), "{words}");
        }
    }
}
