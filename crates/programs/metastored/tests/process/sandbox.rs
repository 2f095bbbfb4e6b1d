//! Tests that every role that runs jobs hides its own config and secrets from the jobs' sandbox.

use crate::support::run;

#[test]
fn the_config_file_and_the_files_that_it_names_are_hidden_from_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    // Only the config file's content matters. `open` is a file that no setting names.
    for name in ["config.toml", "secret", "open"] {
        std::fs::write(path(name), "job.sandbox.mode = \"required\"\n").unwrap();
    }
    // Each case: the role, a config key whose path must be hidden, and a setting with which that role uses the key or
    // runs jobs.
    for (role, secret_key, extra_setting) in [
        ("jobmaster", "store.password-file", "store.user=node"),
        ("dispatcher", "web.tmpdir", "jobmanager.jobmaster.single.enable=false"),
        ("standalone", "data-dir", "dispatcher.slots=1"),
    ] {
        // The jobmaster's key names a file. The other two keys name a directory.
        let whole_dir = path("");
        let secret = if role == "jobmaster" { path("secret") } else { whole_dir };
        // The config check must reject a sandbox read path that would expose a hidden file.
        for (shared, is_hidden) in
            [(path("config.toml"), true), (secret.clone(), true), (path("open"), false)]
        {
            let config = path("config.toml");
            let secret = format!("{secret_key}={secret}");
            let shared = format!("job.sandbox.read-paths={shared}");
            let output = run(&[
                role,
                "--check-config",
                "--config",
                &config,
                "--set",
                &secret,
                "--set",
                extra_setting,
                "--set",
                &shared,
            ]);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.success(), !is_hidden, "{role} {shared}: {stderr}");
            assert_eq!(stderr.contains("hidden from jobs"), is_hidden, "{role} {shared}: {stderr}");
        }
    }
}
