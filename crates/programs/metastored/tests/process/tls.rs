//! Tests TLS in the roles that serve the REST and node ports.

use std::process::Stdio;

use testkit::pki::TestPki;
use tls_kit::Role;

use crate::support::{metastored, ready_line, terminate};

fn flags(settings: &[String]) -> impl Iterator<Item = &str> {
    settings.iter().flat_map(|setting| ["--set", setting])
}

#[tokio::test]
async fn standalone_serves_its_ports_over_tls() {
    let (pki, dir) = (TestPki::new(), tempfile::tempdir().unwrap());
    let mut settings = pki.settings(&pki.issue("standalone", None));
    settings.push(format!("data-dir={}", dir.path().display()));
    let mut command = metastored(&["standalone", "--ports", "free"]);
    let mut child =
        command.args(flags(&settings)).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let ready = ready_line(child.stdout.take().unwrap()).unwrap_or_default();
    // Nothing may panic before the process is terminated, so an error is returned as the body.
    let get = async |ready_field: &str, path: &str| {
        let base = ready.split(' ').find_map(|word| word.strip_prefix(ready_field)).unwrap_or_default();
        let request = pki.http_client(None).get(format!("{base}{path}"));
        let body = async { request.send().await?.text().await };
        body.await.unwrap_or_else(|error| error.to_string())
    };
    let node_record = get("client=", "/kv//node/?prefix=1").await;
    let reconcilers = get("rest=", "/reconcilers").await;
    assert!(terminate(&mut child).success());
    assert_eq!(ready.matches("=https://").count(), 2, "{ready}");
    // The node's record has `rest_scheme` only with TLS, and the dispatcher reaches every process that it queries.
    assert!(node_record.contains("rest_scheme"), "{node_record}");
    assert!(reconcilers.contains(r#""unreachable":[]"#), "{reconcilers}");
}

#[test]
fn check_config_reports_unusable_tls_settings_in_one_line() {
    let pki = TestPki::new();
    let other_key = format!("tls.key-file={}", pki.issue("other", None).key.display());
    let flink = ["engine.flink.rest=https://flink", "engine.flink.tls.ca-file=/no/such/ca"];
    for (process, role) in
        [("dispatcher", Role::Dispatcher), ("jobmaster", Role::Node), ("standalone", Role::Node)]
    {
        // With security enabled, the certificate must cover the advertised host, and this one does not. `standalone`
        // rejects `security.enable` altogether.
        let secured_error = match process {
            "standalone" => "security.enable: standalone has one certificate",
            _ => "not for \"n1.example\"",
        };
        for (extra_settings, expected) in [
            (&[other_key.as_str()][..], "does not match"),
            (&flink, "engine.flink.tls.ca-file \"/no/such/ca\""),
            (&["security.enable=true", "advertise.node=n1.example"], secured_error),
        ] {
            let mut settings = pki.settings(&pki.issue(process, Some(role)));
            // The other key replaces the certificate's own key.
            if extra_settings[0] == other_key {
                settings.retain(|setting| !setting.starts_with("tls.key-file"));
            }
            settings.extend(extra_settings.iter().map(|setting| (*setting).to_owned()));
            let output = metastored(&[process, "--check-config"]).args(flags(&settings)).output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            let is_reported = stderr.contains(expected) && stderr.lines().count() == 1;
            assert!(!output.status.success() && is_reported, "{process} {extra_settings:?}: {stderr}");
        }
    }
}
