//! Tests listing and pruning a state directory on disk, through a real node.
//!
//! The state directory holds Flink's checkpoints and savepoints. An *entry* is the unit of deletion, such as all
//! checkpoints of one job. An *orphan* is an entry that no record accounts for. It is deleted only on request.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::routing::post;
use axum::{Json, Router};
use kv_client::Kv;
use kv_client::mem::MemKv;
use kv_types::{Op, Txn};
use parking_lot::Mutex;
use records::keys::NodeKey;
use records::nodes::{Register, register};
use records::pruning::StateEntry;
use records::record::{Capability, Role};
use records::{Scope, View, commit};
use serde_json::{Value, json};

use crate::support::{Cluster, D1, NO_BODY};

const UNKNOWN_JOB: &str = "ffffffffffffffffffffffffffffffff";
const PRUNE_ALL: &str = "/state/prune?older-than=0s&orphans";

/// Returns the directory of a job of the deployment `app`.
fn job_dir(sequence: u32) -> String {
    // A job id is a hash, the sequence number, and the deployment's id, which is `0000000000000abc` in the test data.
    let hash = blake3::hash(format!("0000000000000abc/{sequence}/0").as_bytes()).to_hex();
    format!("deployments/app/checkpoints/{}{sequence:08x}0000000000000abc", &hash[..8])
}

/// The number of the job whose checkpoint is the deployment's state.
struct ResumesFromJob(u32);

/// Stores the deployment `app` as suspended after three jobs. With `prune_after`, it prunes its old state by itself.
fn store_deployment(kv: &MemKv, ResumesFromJob(sequence): ResumesFromJob, prune_after: Option<&str>) {
    let mut record: Value =
        serde_json::from_str(include_str!("../../../../domain/records/testdata/deployment.json")).unwrap();
    let state = json!({ "at": { "path": format!("/mnt/{}/chk-7", job_dir(sequence)) } });
    let changes = json!({
        "suspended": true, "current": null, "sequence": 3, "savepoints": [], "state": state,
    });
    record.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    record["policy"]["prune-state-after"] = json!(prune_after);
    kv.apply_txn(&Txn {
        success: vec![Op::put("/run-deployment/app", record.to_string())],
        ..Txn::default()
    })
    .unwrap();
}

/// A dispatcher that hosts a node with a state directory.
struct Fixture {
    cluster: Cluster,
    directory: tempfile::TempDir,
}

impl Fixture {
    /// Starts the dispatcher and writes a checkpoint of 10 bytes for each of the three jobs.
    async fn start() -> Self {
        let mut cluster = Cluster::without_dispatchers();
        let directory = cluster.add_hosting_dispatcher_with_state("d1").await;
        let fixture = Self { cluster, directory };
        for sequence in 1..=3 {
            fixture.write(&format!("{}/chk-7/_metadata", job_dir(sequence)), b"meta");
            fixture.write(&format!("{}/shared/sst", job_dir(sequence)), b"shared");
        }
        store_deployment(&fixture.cluster.kv, ResumesFromJob(3), None);
        fixture
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.directory.path().join("state").join(relative)
    }

    fn write(&self, relative: &str, content: &[u8]) {
        fs::create_dir_all(self.path(relative).parent().unwrap()).unwrap();
        fs::write(self.path(relative), content).unwrap();
    }

    fn jobs_on_disk(&self) -> Vec<u32> {
        (1..=3).filter(|sequence| self.path(&job_dir(*sequence)).exists()).collect()
    }

    async fn call(&self, method: &str, path: &str) -> Value {
        let response = self.cluster.send(D1, method, path, &[], vec![]).await;
        assert_eq!(response.status, 200, "{}", response.text);
        response.json
    }
}

fn row<'a>(report: &'a Value, path: &str) -> &'a Value {
    report["entries"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["path"] == path)
        .unwrap_or_else(|| panic!("{report}"))
}

#[tokio::test]
async fn a_new_deployment_is_told_the_newest_state_of_earlier_ones() {
    let fixture = Fixture::start().await;
    let savepoint = "deployments/gone/savepoints/savepoint-ffffff-0123456789ab";
    let checkpoint = format!("deployments/gone@0123456789abcdef/checkpoints/{UNKNOWN_JOB}/chk-3");
    for snapshot in [savepoint, &checkpoint] {
        fixture.write(&format!("{snapshot}/_metadata"), b"x");
    }
    let older = fs::File::open(fixture.path(&format!("{savepoint}/_metadata"))).unwrap();
    older.set_modified(SystemTime::now() - Duration::from_secs(60)).unwrap();
    // This deployment kept its checkpoints elsewhere.
    fixture.write("deployments/elsewhere@0123456789abcdef/index/0123456789abcdef/1", b"x");
    // This one failed before its first checkpoint.
    let entry = br#"{"v":1,"unknown":"has completed no checkpoint"}"#;
    fixture.write("deployments/failed/index/0123456789abcdef/1", entry);
    fixture.write(&format!("deployments/failed/ha/{UNKNOWN_JOB}/result-1"), b"x");
    fs::create_dir_all(fixture.path("deployments/pruned/checkpoints")).unwrap();
    let run = json!({
        "jarId": fixture.cluster.upload().await, "mode": "application", "flinkConfiguration": { "engine": "flink" },
    });
    for (target, status, text) in [
        ("gone", 409, format!("{checkpoint} to continue")),
        ("gone?dry-run=true", 409, checkpoint.clone()),
        ("gone?without-state=", 400, "an empty value".into()),
        ("elsewhere", 409, "--from-savepoint PATH".into()),
        ("elsewhere", 409, "metactl deployment state elsewhere".into()),
        ("failed", 200, "empty state".into()),
        ("go", 200, "empty state".into()),
        ("pruned", 200, "empty state".into()),
        ("gone?without-state=true", 200, "empty state".into()),
        ("gone", 200, r#""is-new":false"#.into()),
    ] {
        let (path, body) = (format!("/deployments/{target}"), json!({ "run": run }).to_string());
        let response = fixture
            .cluster
            .send(D1, "PUT", &path, &[("content-type", "application/json")], body.into())
            .await;
        assert!(response.status == status && response.text.contains(&text), "{target}: {}", response.text);
    }
}

#[tokio::test]
async fn a_prune_deletes_the_entries_listed_as_unused() {
    let fixture = Fixture::start().await;
    // No prune may delete a complete savepoint, even of a deleted deployment, or a file that the cluster did not write.
    let savepoint = "deployments/gone/savepoints/savepoint-ffffff-0123456789ab/_metadata";
    let kept = [savepoint, "backups/store.snap", "deployments/app/notes.txt"];
    kept.iter().for_each(|path| fixture.write(path, b"x"));
    // An orphan.
    fixture.write(&format!("runs/{UNKNOWN_JOB}/checkpoints/{UNKNOWN_JOB}/chk-1/_metadata"), b"x");
    fixture.call("POST", "/state/prune?orphans").await;
    let listed = fixture.call("GET", "/state?older-than=0s").await;
    assert_eq!(fixture.jobs_on_disk(), [1, 2, 3], "entries younger than an hour are kept by default");
    let first = row(&listed, &job_dir(1));
    assert_eq!(first["status"], "unused");
    assert_eq!(first["bytes"], 10);
    assert_eq!(first["files"], 2);
    assert_eq!(first["checkpoint"], format!("{}/chk-7", job_dir(1)));

    // The deployment's prune deletes jobs 1 and 2. Only the prune with `orphans` deletes the orphan.
    let pruned = fixture.call("POST", "/deployments/app/prune-state?older-than=0s").await;
    assert_eq!(row(&pruned, &job_dir(2))["status"], "deleted");
    assert_eq!(fixture.jobs_on_disk(), vec![3]);
    assert!(fixture.path(&format!("runs/{UNKNOWN_JOB}")).exists());
    fixture.call("POST", PRUNE_ALL).await;
    assert!(!fixture.path(&format!("runs/{UNKNOWN_JOB}")).exists());
    assert!(kept.iter().all(|path| fixture.path(path).exists()) && fixture.jobs_on_disk() == [3]);
    for (path, status) in [
        ("/state/prune?older-than=soon", 400),
        ("/state/prune?deployment=..", 400),
        ("/state/prune?deployment=&orphans", 400),
        ("/state/prune?orphans=", 400),
        ("/deployments/gone/prune-state", 404),
    ] {
        assert_eq!(fixture.cluster.post(D1, path, NO_BODY).await.status, status, "{path}");
    }
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_directory_is_kept_if_a_needed_checkpoint_references_a_file_in_it() {
    let fixture = Fixture::start().await;
    // Job 3's checkpoint references a file of job 1. In Flink's metadata, a path follows its two-byte length.
    let shared = format!("\0\x60file:/mnt/{}/shared/sst", job_dir(1));
    // The node reads 256 KiB at a time. The padding makes the job's id span two reads.
    let padding = vec![0xff; (256 << 10) - (shared.len() - 20)];
    fixture.write(&format!("{}/chk-7/_metadata", job_dir(3)), &[&padding, shared.as_bytes()].concat());
    let pruned = fixture.call("POST", PRUNE_ALL).await;
    assert_eq!(row(&pruned, &job_dir(1))["reason"], format!("{} uses files in it", job_dir(3)));
    assert_eq!(fixture.jobs_on_disk(), [1, 3]);
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_symbolic_link_is_not_followed() {
    let fixture = Fixture::start().await;
    let outside = fixture.directory.path().join("outside");
    let file = outside.join(format!("checkpoints/{UNKNOWN_JOB}/file"));
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "x").unwrap();
    // One link stands for a deployment's directory, and the other is inside job 1's directory.
    symlink(&outside, fixture.path("deployments/moved")).unwrap();
    symlink(&outside, fixture.path(&format!("{}/link", job_dir(1)))).unwrap();
    let pruned = fixture.call("POST", PRUNE_ALL).await;
    // Job 1's directory cannot be inspected completely, so job 2's is kept too.
    assert!(
        row(&pruned, &job_dir(2))["reason"].as_str().unwrap().contains("link is a symbolic link"),
        "{pruned}"
    );

    // The node checks each path again, because the storage can change after the listing. Call it directly with paths that
    // it must reject: one behind a link, one that contains a link, one with a new savepoint, and two that are not entries.
    fixture.write(&format!("{}/savepoint-ffffff-0123456789ab/_metadata", job_dir(2)), b"x");
    let linked = format!("deployments/moved/checkpoints/{UNKNOWN_JOB}");
    let paths = [linked, job_dir(1), job_dir(2), "deployments/app".into(), format!("{}/../..", job_dir(3))];
    let request = json!({ "directory": pruned["directory"], "paths": paths, "only_metadata": false });
    let nodes = View::load(&fixture.cluster.kv, Scope::nodes()).await.unwrap().all::<NodeKey>().unwrap();
    let url = format!("http://{}/state/delete", nodes[0].1.node_address.as_ref().unwrap());
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let sent = client.post(url).header("content-type", "application/json").body(request.to_string()).send();
    let failures: Value = serde_json::from_str(&sent.await.unwrap().text().await.unwrap()).unwrap();
    assert!(paths.iter().all(|path| failures[path].is_string()), "{failures}");
    assert!(file.exists() && fixture.jobs_on_disk() == [1, 2, 3]);
    fixture.cluster.stop().await;
}

/// Makes a file or a directory tree two hours old.
fn backdate(path: &Path) {
    fs::read_dir(path).into_iter().flatten().for_each(|child| backdate(&child.unwrap().path()));
    fs::File::open(path).unwrap().set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
}

#[tokio::test]
async fn a_deployment_prunes_its_old_state_automatically() {
    let fixture = Fixture::start().await;
    let orphan = format!("deployments/app/checkpoints/{UNKNOWN_JOB}");
    fixture.write(&format!("{orphan}/shared/sst"), b"x");
    // Only job 1 may be pruned: job 2 is too recent, job 3 is needed, and an automatic prune deletes no orphans.
    [job_dir(1), job_dir(3), orphan.clone()].iter().for_each(|path| backdate(&fixture.path(path)));
    store_deployment(&fixture.cluster.kv, ResumesFromJob(3), Some("1h"));
    fixture.cluster.until_true(|| async { fixture.jobs_on_disk() == [2, 3] }).await;
    assert!(fixture.path(&orphan).exists());
    fixture.cluster.stop().await;
}

/// A prune deletes the `_metadata` files first, reads the records again, and then deletes the entries that are still
/// unused. Here job 1 becomes needed between the two deletions.
#[tokio::test]
async fn an_entry_that_becomes_needed_during_a_prune_keeps_its_files() {
    let cluster = Cluster::with_dispatchers(1).await;
    // No node has a state directory yet.
    assert_eq!(cluster.get(D1, "/state").await.status, 409);
    store_deployment(&cluster.kv, ResumesFromJob(3), None);
    let entries = [1, 2].map(|sequence| StateEntry { path: job_dir(sequence), ..Default::default() });
    let listing = Json(json!({ "directory": "s3://b", "entries": entries }));
    let (kv, requests) = (cluster.kv.clone(), Arc::new(Mutex::new(Vec::new())));
    let seen = requests.clone();
    // The fake node's delete handler makes job 1 the deployment's state, in the middle of the prune.
    let delete = move |Json(request): Json<Value>| async move {
        seen.lock().push(json!({ "only_metadata": request["only_metadata"], "paths": request["paths"] }));
        store_deployment(&kv, ResumesFromJob(1), None);
        Json(json!({}))
    };
    let routes =
        Router::new().route("/state/list", post(|| async { listing })).route("/state/delete", post(delete));
    let listener = tokio::net::TcpListener::bind(testkit::own_port()).await.unwrap();
    // Register the fake node with a modified copy of the dispatcher's registration.
    let mut node =
        View::load(&cluster.kv, Scope::nodes()).await.unwrap().all::<NodeKey>().unwrap().remove(0).1.value;
    node.roles = vec![Role::Jobmaster];
    node.node_address = Some(listener.local_addr().unwrap().to_string());
    node.advertise(Capability::FLINK_APPLICATIONS);
    let request = Register { name: "n".into(), node, lease: cluster.kv.grant(Duration::from_secs(60)).id };
    commit(&cluster.kv as &dyn Kv, &Scope::registration(), |view| register(view, &request)).await.unwrap();
    tokio::spawn(
        cluster.shutdown.token().run_until_cancelled_owned(axum::serve(listener, routes).into_future()),
    );

    let pruned = cluster.post(D1, PRUNE_ALL, NO_BODY).await.json;
    assert_eq!(row(&pruned, &job_dir(1))["status"], "needed");
    assert_eq!(row(&pruned, &job_dir(2))["status"], "deleted");
    assert_eq!(requests.lock().last(), Some(&json!({ "only_metadata": false, "paths": [job_dir(2)] })));
    cluster.stop().await;
}
