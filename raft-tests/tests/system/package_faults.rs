//! Kills real nodes while a *package* (a versioned set of files for jobs; `icp` in commands and paths) is created or
//! removed. The package must end up READY or deleted, and a deleted package must leave no files on any node.
//! `JobCluster::start(3, 1, 2, ..)` starts three replicas, one dispatcher and two nodes (jobmasters).

use std::path::PathBuf;

use raft_tests::{JobCluster, RECOVERY, job_of, job_reaches, run_request};
use serde_json::json;
use testkit::{Ctl, eventually, eventually_async};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// An upload whose body ends in the middle of its only file.
const PARTIAL_UPLOAD: &str = "PUT /packages/app/1.0.0?nodes=all HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n\
                    Content-Type: multipart/form-data; boundary=x\r\n\r\n--x\r\n\
                    Content-Disposition: form-data; name=\"f\"; filename=\"app.jar\"\r\n\r\nhalf of it";

const EXIT_NOT_FOUND: i32 = 5;

fn icp_status_code(ctl: &Ctl) -> Option<i32> {
    ctl.run(&["icp", "status", "app:1.0.0"]).status.code()
}

/// Lists the package's files and the temporary files on a node. Ignores the blobs, which are garbage-collected later.
fn package_files(world: &JobCluster, node: &str) -> Vec<PathBuf> {
    let work = world.cluster.path().join(node).join("work");
    let list = |dir: &str| {
        std::fs::read_dir(work.join(dir)).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    ["icp/app", "icp-store/staging", "icp-store/trash", "icp-store/descriptors"]
        .iter()
        .flat_map(|dir| list(dir))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_create_is_rolled_back_if_the_receiving_node_is_killed_and_the_next_create_succeeds() {
    // After `icp.grace`, the dispatcher rolls back a create whose node is lost.
    let mut world = JobCluster::start(3, 1, 2, |options| options.set("icp.grace", "1s"));
    let ctl = world.cluster.ctl();
    let nodes = ctl.json(&["node", "list"]);
    let address = address_of(&nodes, "jobmaster-1");
    // Send half an upload straight to the node, with a dispatcher's certificate, because a node rejects users.
    let connector = testkit::rest::connector_of(&world.cluster.files_of("dispatcher-1"), true);
    let socket = TcpStream::connect(&address).await.unwrap();
    let mut socket = connector.connect("127.0.0.1", &[], socket).await.unwrap();
    socket.write_all(PARTIAL_UPLOAD.as_bytes()).await.unwrap();
    socket.flush().await.unwrap();
    eventually(RECOVERY, "the package is CREATING", || match icp_status_code(&ctl) {
        Some(0) => Ok(()),
        other => Err(format!("icp status exits with {other:?}")),
    });
    world.cluster.kill("jobmaster-1");
    drop(socket);
    eventually(RECOVERY, "the create is rolled back", || match icp_status_code(&ctl) {
        Some(EXIT_NOT_FOUND) => Ok(()),
        other => Err(format!("icp status exits with {other:?}")),
    });

    let jar = world.scratch.path().join("app.jar");
    std::fs::write(&jar, "whole").unwrap();
    ctl.ok(&["icp", "create", "app:1.0.0", jar.to_str().unwrap()]);
    assert!(!package_files(&world, "jobmaster-2").is_empty(), "the surviving node has the package");
    ctl.ok(&["icp", "remove", "app:1.0.0", "--wait"]);
    world.cluster.restart("jobmaster-1");
    for node in ["jobmaster-1", "jobmaster-2"] {
        eventually_async(RECOVERY, "the package's files are deleted", || async {
            let leftovers = package_files(&world, node);
            if leftovers.is_empty() { Ok(()) } else { Err(format!("{leftovers:?}")) }
        })
        .await;
    }
    ctl.ok(&["doctor"]);
}

/// `icp remove` runs while the job's node is down. A job *pins* the packages that it uses, so the job restarts with
/// the package, and the removal completes only when the job ends. With `reattach-timeout` 0, a job dies with its node.
#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_package_waits_for_its_job_even_if_the_node_restarts() {
    let mut world = JobCluster::start(3, 1, 2, |options| options.set("node.reattach-timeout", "0s"));
    let ctl = world.cluster.ctl();
    let file = world.scratch.path().join("app.jar");
    std::fs::write(&file, "whole").unwrap();
    ctl.ok(&["icp", "create", "app:1.0.0", file.to_str().unwrap()]);
    let (jar, rest, starts) = (world.upload().await, world.cluster.rest(0), world.starts_file());
    let mut request = run_request(&jar, "pins", "OnceForever", &[&starts]);
    request["packages"] = json!(["app:1.0.0"]);
    assert_eq!(rest.post("/run-async", &request).await.unwrap().0, 200);
    let job = job_of(&rest, "pins").await;
    job_reaches(&rest, &job, "RUNNING").await;
    let owner = rest.get_ok("/run-async/pins").await["run"]["job-node"].as_str().expect("a node").to_owned();

    world.cluster.kill(&owner);
    let removed = ctl.ok(&["icp", "remove", "app:1.0.0"]);
    world.cluster.restart(&owner);
    assert!(removed.contains(&job), "the output names the job that pins the package: {removed}");
    eventually_async(RECOVERY, "a second attempt starts", || async {
        if world.starts().len() == 2 { Ok(()) } else { Err(format!("{:?}", world.starts())) }
    })
    .await;
    job_reaches(&rest, &job, "RUNNING").await;
    let owner = rest.get_ok("/run-async/pins").await["run"]["job-node"].as_str().expect("a node").to_owned();
    let installed_jar = world.cluster.path().join(&owner).join("work/icp/app/1.0.0/app.jar");
    assert!(installed_jar.is_file(), "the job runs on {owner} with its package");
    request["triggerId"] = json!("late");
    let (status, body) = rest.post("/run-async", &request).await.unwrap();
    assert_eq!(status, 409, "a new run on the package is rejected: {body}");

    assert_eq!(rest.patch(&format!("/jobs/{job}?mode=cancel")).await.unwrap().0, 202);
    job_reaches(&rest, &job, "CANCELED").await;
    eventually(RECOVERY, "the package is gone", || match icp_status_code(&ctl) {
        Some(EXIT_NOT_FOUND) => Ok(()),
        other => Err(format!("icp status exits with {other:?}")),
    });
    for node in ["jobmaster-1", "jobmaster-2"] {
        let dir = world.cluster.path().join(node).join("work/icp/app");
        assert!(!dir.exists(), "{} is left", dir.display());
    }
    ctl.ok(&["doctor"]);
}

fn address_of(nodes: &serde_json::Value, name: &str) -> String {
    let nodes = nodes.as_array().expect("a list");
    let node = nodes.iter().find(|node| node.to_string().contains(&format!("\"{name}\"")));
    let address = node.and_then(|node| node["nodeAddress"].as_str());
    address.unwrap_or_else(|| panic!("no address of {name} in {nodes:?}")).to_owned()
}
