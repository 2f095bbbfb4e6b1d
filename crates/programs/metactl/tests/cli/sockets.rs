//! Tests endpoints and advertised addresses that are Unix sockets.

use std::process::Command;

use crate::{exit, lone::replica_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_reach_a_replica_that_has_only_a_socket() {
    let dir = tempfile::tempdir().unwrap();
    // As in etcd, the socket is a file whose name has the form HOST:PORT.
    let url = format!("unix://{}/localhost:1", dir.path().display());
    let _replica = replica_with(|options| {
        options.connections.client_sockets = vec![url.clone()];
        options.connections.client_tcp = false;
    })
    .await;
    // The commands run in the socket's directory, so a relative path reaches it too.
    for (endpoint, words, code, expected) in [
        (url.as_str(), "put k v", exit::OK, "OK"),
        ("unix:localhost:1", "get k", exit::OK, "v"),
        ("unix://localhost:1", "endpoint health --cluster", exit::OK, url.as_str()),
        ("unix://", "get k", exit::USAGE, "file name is missing"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.env_clear().current_dir(dir.path()).args(["--command-timeout=30s", "--endpoints", endpoint]);
        let output = command.args(words.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{words}: {text}");
    }
}
