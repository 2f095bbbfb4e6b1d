//! Checks that idle connections to the peer port cannot keep a real peer from connecting.

use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use crate::rig::{ThreeReplicas, get, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_to_the_peer_port_do_not_lock_out_a_restarted_follower() {
    let mut three = ThreeReplicas::start().await;
    let leader = three.leader();
    let follower = (leader + 1) % 3;
    three.kill(follower).await;
    put(&mut three.kv(leader).await, "k", "v").await;
    let flooded_at = Instant::now();
    let mut silent = Vec::new();
    // The peer port accepts at most 256 connections.
    for _ in 0..260 {
        silent.push(TcpStream::connect(three.replica(leader).peer_addr()).await.unwrap());
    }
    three.reopen(&[follower]).await;
    // A linearizable read needs a connection from the follower to the leader.
    assert_eq!(get(&mut three.kv(follower).await, "k").await.count, 1);
    // The leader would close the silent connections after its handshake timeout of 10 s. The follower must get in
    // sooner.
    assert!(flooded_at.elapsed() < Duration::from_secs(10), "the follower waited for the handshake deadline");
}
