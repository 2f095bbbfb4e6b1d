//! Tests that a run accepted by one dispatcher is visible on the other at once, however long the queue is.

use raft_tests::{JobCluster, run_request};

const CLIENTS: usize = 16;

#[tokio::test(flavor = "multi_thread")]
async fn campaign_a_post_on_one_dispatcher_is_never_404_on_the_other() {
    let runs = testkit::campaign_size(200, 10_000); // The quick size, and the full size.
    // Three replicas, two dispatchers, and one node that runs one job at a time.
    let world = JobCluster::start(3, 2, 1, |options| options.set("node.slots", "1"));
    let jar = world.upload().await;
    let (writer, reader) = (world.cluster.rest(0), world.cluster.rest(1));
    // This job never ends, so all later runs stay queued.
    let busy = run_request(&jar, "busy", "Forever", &[]);
    assert_eq!(writer.post("/run-async", &busy).await.unwrap().0, 200);
    let job = raft_tests::job_of(&reader, "busy").await;
    raft_tests::job_reaches(&reader, &job, "RUNNING").await;
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (writer, reader, jar) = (writer.clone(), reader.clone(), jar.clone());
        clients.spawn(async move {
            for number in (client..runs).step_by(CLIENTS) {
                let trigger = format!("waits-{number}");
                let posted =
                    writer.post("/run-async", &run_request(&jar, &trigger, "Hello", &[])).await.unwrap();
                assert_eq!(posted.0, 200, "{}", posted.1);
                let (status, body) = reader.get(&format!("/run-async/{trigger}")).await.unwrap();
                assert_eq!(status, 200, "{trigger} right after its 200: {body}");
                assert_eq!(body["status"]["id"], "IN_PROGRESS", "no slot is free: {body}");
            }
        });
    }
    while let Some(result) = clients.join_next().await {
        result.unwrap();
    }
    let listed = reader.get_ok("/run-async").await;
    assert_eq!(listed.as_array().map(Vec::len), Some(runs + 1)); // The queued runs, and `busy`.
}
