//! Tests the errors of commands that find no suitable dispatcher. Each error must name the actual cause.

use serde_json::json;

use crate::exit;
use crate::lone;
use crate::user::{User, closed_port};

/// Writes the node record of a dispatcher that has these capabilities.
fn register_dispatcher(store: &str, name: &str, capabilities: &[&str]) {
    let node = json!({
        "v": 1, "roles": ["dispatcher"], "rest_address": format!("{name}.invalid:8081"), "slots": 0, "version": "",
        "boot": name, "started_at_ms": 0, "capabilities": capabilities,
    });
    let user = User::new();
    let mut put = user.command(&format!("{store} put /node/{name}"));
    assert!(put.arg(node.to_string()).output().unwrap().status.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_is_suggested_only_if_every_live_dispatcher_is_too_old() {
    let (_dir, replica) = lone::replica().await;
    let store = format!("--endpoints {}", replica.client_addr());
    tokio::task::block_in_place(|| {
        let user = User::new();
        for command in
            ["deployment list", "schedule describe nightly", "secret list", "quota list", "team list"]
        {
            let error =
                user.expect(&format!("{store} {command}"), exit::UNAVAILABLE, "no dispatcher is alive");
            assert!(!error.contains("upgrade"), "{error}");
        }

        // This dispatcher lacks the capability `ledgers`.
        let backfill = "schedule backfill nightly --failed";
        register_dispatcher(&store, "old", &[]);
        user.expect(&format!("{store} {backfill}"), exit::UNAVAILABLE, "upgrade one");

        // This one has it. If the user's own `--dispatcher` is unreachable, the error suggests the registered address.
        register_dispatcher(&store, "new", &["ledgers"]);
        let through_closed_port = format!("{store} --dispatcher http://{} {backfill}", closed_port());
        user.expect(&through_closed_port, exit::UNAVAILABLE, "pass --dispatcher http://new.invalid:8081");
    });
    replica.shutdown().await;
}
