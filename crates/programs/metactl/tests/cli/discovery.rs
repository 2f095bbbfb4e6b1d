//! Tests the errors of commands that find no dispatcher. Each error must name the actual cause.

use crate::exit;
use crate::lone;
use crate::user::User;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_a_dispatcher_is_named_as_the_cause() {
    let (_dir, replica) = lone::replica().await;
    let store = format!("--endpoints {}", replica.client_addr());
    tokio::task::block_in_place(|| {
        let user = User::new();
        for command in
            ["deployment list", "schedule describe nightly", "secret list", "quota list", "team list"]
        {
            user.expect(&format!("{store} {command}"), exit::UNAVAILABLE, "no dispatcher is alive");
        }
    });
    replica.shutdown().await;
}
