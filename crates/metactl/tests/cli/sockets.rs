//! Tests endpoints and advertised addresses that are Unix sockets.

use std::process::Command;

use crate::lone::replica_with;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_reach_a_replica_that_has_only_a_socket() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("unix://{}/localhost:1", dir.path().display());
    let _replica = replica_with(|options| {
        (options.connections.client_sockets, options.connections.client_tcp) = (vec![url.clone()], false);
    })
    .await;
    for (endpoint, words, code, expected) in [
        (url.as_str(), "put k v", 0, "OK"),
        ("unix:localhost:1", "get k", 0, "v"),
        ("unix://localhost:1", "endpoint health --cluster", 0, url.as_str()),
        ("unix://", "get k", 2, "file name is missing"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.env_clear().current_dir(dir.path()).args(["--command-timeout=30s", "--endpoints", endpoint]);
        let output = command.args(words.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{words}: {text}");
    }
}
