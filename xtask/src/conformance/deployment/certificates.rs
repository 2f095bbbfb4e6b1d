//! Creates the Helm chart's TLS Secrets, either with OpenSSL in place of cert-manager or with `deploy/helm/secrets.sh`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use super::manifests::{NAMESPACE, find, parse};
use super::{items, text};
use crate::tools;

/// Issues each `Certificate` among the chart's rendered `objects`, unless `secrets` has its directory already.
pub(crate) fn issue(objects: &[Value], secrets: &Path) -> anyhow::Result<()> {
    let mut specs: Vec<_> =
        objects.iter().filter(|obj| obj["kind"] == "Certificate").map(|obj| &obj["spec"]).collect();
    specs.sort_by_key(|spec| spec["isCA"] != true); // CAs first, because they sign the others.
    for spec in specs {
        let dir = secrets.join(text(&spec["secretName"]));
        if dir.exists() {
            continue;
        }
        fs::create_dir_all(&dir)?;
        let units = items(&spec["subject"]["organizationalUnits"]).map(|unit| ["/OU=", text(unit)].concat());
        let subject = format!("{}/CN={}", units.collect::<String>(), text(&spec["commonName"]));
        let mut openssl = tools::program("openssl", &["req", "-x509", "-config", "/dev/null", "-noenc"]);
        openssl
            .current_dir(&dir)
            .args(["-subj", &subject, "-days", "365", "-keyout", "tls.key", "-out", "tls.crt"]);
        let bits = &spec["privateKey"]["size"];
        match text(&spec["privateKey"]["algorithm"]) {
            "RSA" => openssl.args(["-newkey", &format!("rsa:{bits}")]),
            "ECDSA" => openssl.args(["-newkey", "ec", "-pkeyopt", &format!("ec_paramgen_curve:P-{bits}")]),
            other => bail!("unknown key algorithm {other:?}"),
        };
        for extension in extensions(spec) {
            openssl.args(["-addext", &extension]);
        }
        let issuer = find(objects, "Issuer", &spec["issuerRef"]["name"])?; // Without a CA, it self-signs.
        let ca = issuer["spec"]["ca"]["secretName"].as_str().map_or(dir.clone(), |name| secrets.join(name));
        if ca != dir {
            openssl.arg("-CA").arg(ca.join("tls.crt")).arg("-CAkey").arg(ca.join("tls.key"));
        }
        tools::output(&mut openssl)?;
        fs::copy(ca.join("tls.crt"), dir.join("ca.crt"))?;
    }
    Ok(())
}

fn extensions(spec: &Value) -> Vec<String> {
    if spec["isCA"] == true {
        return vec!["basicConstraints=critical,CA:TRUE".into(), "keyUsage=critical,keyCertSign".into()];
    }
    // Translates the requested usages. Each pair is cert-manager's name and OpenSSL's.
    let usages = |mapping: &[(&str, &str)]| {
        let requested = mapping.iter().filter(|(name, _)| items(&spec["usages"]).any(|usage| usage == name));
        requested.map(|(_, name)| *name).collect::<Vec<_>>().join(",")
    };
    let names: Vec<_> = items(&spec["dnsNames"]).map(|name| format!("DNS:{}", text(name))).collect();
    let all = [
        ("basicConstraints", "critical,CA:FALSE".to_owned()),
        ("keyUsage", usages(&[("digital signature", "digitalSignature")])),
        ("extendedKeyUsage", usages(&[("client auth", "clientAuth"), ("server auth", "serverAuth")])),
        ("subjectAltName", names.join(",")),
    ];
    all.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("{name}={value}")).collect()
}

/// Runs `secrets.sh`, which creates a CA and certificates in the directory `cluster`. Returns the Secrets' manifest.
pub(crate) fn run_secrets_script(binaries: &Path, cluster: &Path, replicas: u32) -> anyhow::Result<String> {
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH")?);
    let args =
        ["deploy/helm/secrets.sh", "--namespace", NAMESPACE, "--replicas", &replicas.to_string(), "--dir"];
    tools::output(tools::program("bash", &args).arg(cluster).env("PATH", path))
}

pub(crate) fn write_secrets(manifest: &str, secrets: &Path) -> anyhow::Result<()> {
    for secret in parse(manifest)? {
        let dir = secrets.join(text(&secret["metadata"]["name"]));
        fs::create_dir_all(&dir)?;
        for (key, value) in secret["data"].as_object().context("a Secret has no data")? {
            fs::write(dir.join(key), BASE64_STANDARD.decode(text(value))?)?;
        }
    }
    Ok(())
}
