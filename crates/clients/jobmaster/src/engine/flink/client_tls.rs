//! Gives `bin/flink` the CAs and the client certificate of `engine.flink.tls.*`.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use flink_api::cluster::Cluster;
use tls_kit::{JAVA_STORE_PASSWORD, Tls};

/// Writes key stores into `directory`, and returns the `-D` options that use them. Returns none for a plain cluster.
///
/// A store that is not configured here is left to the installation's own configuration.
pub(super) fn options(cluster: &Cluster, directory: &Path) -> io::Result<Vec<String>> {
    if !cluster.is_https() {
        return Ok(Vec::new());
    }
    let mut settings = vec!["enabled=true".to_owned(), "verify-hostname=true".to_owned()];
    let trust_store = cluster.tls().and_then(Tls::java_trust_store);
    let key_store = cluster.tls().and_then(Tls::java_key_store);
    if key_store.is_some() {
        settings.push("authentication-enabled=true".to_owned());
        settings.push(format!("key-password={JAVA_STORE_PASSWORD}"));
    }
    for (name, content) in [("truststore", trust_store), ("keystore", key_store)] {
        let Some(content) = content else { continue };
        let path = directory.join(format!("{name}.jks"));
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        super::conf::write_private(&path, &content)?;
        settings.push(format!("{name}={}", path.display()));
        settings.push(format!("{name}-type=JKS"));
        settings.push(format!("{name}-password={JAVA_STORE_PASSWORD}"));
    }
    Ok(settings.iter().map(|setting| format!("-Dsecurity.ssl.rest.{setting}")).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::Command;

    use testkit::pki::TestPki;

    use super::*;

    #[test]
    fn a_plain_cluster_gets_no_options_and_no_files() {
        let cluster = Cluster::new(&["flink:8081".into()]).unwrap();
        assert_eq!(options(&cluster, Path::new("/dev/null/absent")).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn java_reads_the_stores_that_the_options_name() {
        let (pki, dir) = (TestPki::new(), tempfile::tempdir().unwrap());
        let tls = Tls::load(pki.options(Some(&pki.issue("flink-client", None)))).unwrap();
        let cluster = Cluster::with_tls(&["https://flink".into()], Some(tls)).unwrap();
        let options = options(&cluster, &dir.path().join("launch")).unwrap();
        let value = |key: &str| {
            let prefix = format!("-Dsecurity.ssl.rest.{key}=");
            options.iter().find_map(|option| option.strip_prefix(&prefix)).expect(key)
        };
        assert_eq!([value("enabled"), value("authentication-enabled")], ["true"; 2]);
        assert_eq!(Path::new(value("keystore")).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        if testkit::lacks_program("keytool") {
            return;
        }
        // A certificate request is signed with the key, so `keytool` must decrypt it.
        for (store, command, expected) in [
            ("truststore", &["-list"][..], "trustedCertEntry"),
            ("keystore", &["-certreq", "-alias", "client", "-keypass", value("key-password")], "REQUEST"),
        ] {
            let access = ["-keystore", value(store), "-storepass", value(&format!("{store}-password"))];
            let output = Command::new("keytool").args(command).args(access).output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
        }
    }
}
