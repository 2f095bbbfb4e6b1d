//! Tests backups in S3 against a real MinIO server.

mod minio;

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use testkit::{Cluster, ClusterOptions, eventually, lacks_program, pki::TestPki};

use self::minio::{BUCKET, Minio};
use crate::{
    backup_encryption::{RECIPIENT, testdata},
    exit,
    test_cluster::TIMEOUT,
    user::User,
};

/// Replaces Java. It prints the lines of its class path's files that start with `content`. If its last argument is
/// `forever`, it keeps running.
const JAVA: &str = r#"#!/bin/bash
[ "$1" = -version ] && { echo 'openjdk version "17.0.0"' >&2; exit 0; }
while [ "$1" != -cp ]; do shift; done
IFS=: read -ra files <<< "$2"
grep -ah ^content "${files[@]}"
[ "${!#}" != forever ] || exec sleep 86400
"#;

/// A MinIO server, and a user who has its credentials and the age identity file `key`.
struct Operator {
    user: User,
    minio: Minio,
}

/// A process that is killed with SIGKILL when it is dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Operator {
    /// With a `pki`, the MinIO server uses TLS.
    fn new(pki: Option<&TestPki>) -> Self {
        let user = User::new();
        user.write("key", fs::read(testdata("backup-v2.key")).unwrap());
        user.write("hello.jar", fs::read(testkit::binaries::root().join("examples/hello.jar")).unwrap());
        Self { user, minio: Minio::start(pki) }
    }

    /// Prepends the server's environment variables to a command line. The line's own variables override them.
    fn line(&self, line: &str) -> String {
        let variables = self.minio.variables.iter().map(|(name, value)| format!("{name}={value} "));
        variables.collect::<String>() + line
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32, text: &str) -> String {
        self.user.expect(&self.line(line), code, text)
    }

    #[track_caller]
    fn succeeds(&self, line: &str) -> String {
        self.user.succeeds(&self.line(line))
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let result = self.user.run(&self.line(&format!("{line} -o json")));
        assert_eq!(result.code, 0, "{line}: {result:?}");
        serde_json::from_str(&result.stdout).unwrap()
    }

    fn spawn(&self, line: &str) -> KillOnDrop {
        KillOnDrop(
            self.user.command(&self.line(line)).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap(),
        )
    }
}

/// Starts one replica, and one dispatcher that stores the packages itself.
fn start_cluster_without_java() -> Cluster {
    let (replicas, dispatchers, nodes) = (1, 1, 0);
    Cluster::start(
        &ClusterOptions::new(replicas, dispatchers, nodes).set("engine.process.java", "/no/such/java"),
    )
}

/// Returns the variables with which `metactl` acts as the administrator.
fn admin_variables(cluster: &Cluster) -> String {
    format!(
        "METACTL_CONTEXT={} METACTL_ENDPOINTS={}",
        cluster.context().display(),
        cluster.endpoints.join(",")
    )
}

/// Kills the processes, and removes their data directories.
fn destroy_disks(cluster: &Cluster, names: &[&str]) {
    for name in names {
        cluster.kill(name);
        let disk = cluster.path().join(name);
        // Move the directory instead of deleting it, because the supervisor processes of a killed node's jobs still write
        // to it.
        let lost = disk.with_extension("lost");
        fs::rename(disk, &lost).unwrap();
        let _ = Command::new("chmod").args(["-R", "u+w"]).arg(lost).status();
    }
}

#[test]
fn a_cluster_that_lost_every_disk_is_restored_from_an_encrypted_backup() {
    if lacks_program("minio") {
        return;
    }
    let operator = Operator::new(None);
    let (user, minio) = (&operator.user, &operator.minio);
    let (replicas, dispatchers, nodes) = (3, 1, 1);
    let mut cluster =
        Cluster::start(&ClusterOptions::new(replicas, dispatchers, nodes).java(JAVA).set("node.slots", "2"));
    let admin = admin_variables(&cluster);
    let ctl = |line: &str, text: &str| operator.expect(&format!("{admin} {line}"), exit::OK, text);

    // Create a package, two jobs and a key. The package is large enough for a multipart upload with two parts
    // (a part is at most 8 MiB). `icp` is the command for packages, and `-C` puts a package on a job's class path.
    user.write("lib.jar", [&b"content of lib\n"[..], &vec![b'\n'; 9 << 20]].concat());
    ctl("icp create lib:1 lib.jar", "READY");
    // A trigger id is the idempotency key of a run. Each job gets its trigger id as its argument, so only the job `forever`
    // keeps running.
    let submit_and_wait = |id: &str| {
        operator.succeeds(&format!("{admin} run submit --trigger-id {id} -C lib:1 --wait hello.jar {id}"))
    };
    submit_and_wait("ended");
    operator.succeeds(&format!("{admin} run submit --trigger-id forever -C lib:1 hello.jar forever"));
    ctl("put password sesame-in-the-store", "OK");
    let job = |id: &str| operator.json(&format!("{admin} run status {id}"))["job"].clone();
    let jobs = ["ended", "forever"].map(job);

    // A save that is killed during its upload leaves no visible backup.
    let url = format!("s3://{BUCKET}/site");
    let save = format!("{admin} backup save {url} --recipient {RECIPIENT}");
    let (proxy, stalled) = minio.stalling_proxy(4 << 20);
    let killed = operator.spawn(&format!("AWS_ENDPOINT_URL={proxy} {save}"));
    let _connection = stalled.recv_timeout(4 * TIMEOUT).unwrap();
    drop(killed);
    assert!(
        minio.list("site").keys().any(|key| key.ends_with("/store.snap.age")),
        "the save was killed before it had uploaded the snapshot"
    );
    assert_eq!(operator.json(&format!("backup list {url}")), serde_json::json!([]));
    operator.expect(&format!("backup verify {url} --identity key"), exit::FAILED, "contains no backup");

    // A complete save contains no plaintext, and a second save uploads no package again.
    let saved = operator.json(&save);
    assert_eq!(saved["encrypted"], true, "{saved}");
    assert!(saved["packages"].as_u64().unwrap() >= 2, "the library and the JAR of a job: {saved}");
    let uploaded = minio.list("site/metastore-packages");
    operator.json(&save);
    assert_eq!(minio.list("site/metastore-packages"), uploaded, "unchanged packages were uploaded again");
    for key in minio.list("site").keys() {
        let content = minio.get(key);
        let start = String::from_utf8_lossy(&content[..content.len().min(1 << 20)]).into_owned();
        assert!(
            !["sesame", "content of", "lib.jar", "\"lib\""].iter().any(|plaintext| start.contains(plaintext)),
            "{key}"
        );
    }

    // Lose every disk, and restore the cluster from S3.
    destroy_disks(&cluster, &["jobmaster-1", "dispatcher-1", "replica-1", "replica-2", "replica-3"]);
    let dir = cluster.path().display();
    let restore =
        format!("backup restore {url} --config {dir}/replica-1.toml --work-dir {dir}/jobmaster-1/work");
    operator.expect(&restore, exit::USAGE, "pass --identity");
    operator.expect(&format!("{restore} --identity key"), exit::OK, "metactl cluster unfreeze");
    cluster.restart_all(&["replica-1", "replica-2", "replica-3"]);
    operator.succeeds(&format!("{admin} cluster unfreeze --resume"));
    cluster.restart_all(&["dispatcher-1", "jobmaster-1"]);

    // The key, the job ids and the package have survived.
    ctl("get password", "sesame-in-the-store");
    // Submitting a known trigger id again must return the old job rather than start a new one.
    submit_and_wait("ended");
    assert_eq!(["ended", "forever"].map(job), jobs);
    submit_and_wait("new");
    for id in ["new", "forever"] {
        eventually(2 * TIMEOUT, "the job reads its package", || {
            match user.run(&format!("{admin} run logs {id}")) {
                result if result.stdout.contains("content of lib") => Ok(()),
                result => Err(format!("{result:?}")),
            }
        });
    }
    ctl("doctor", "0 violations");
}

#[test]
fn retention_deletes_only_unreferenced_objects_and_waits_for_writers() {
    if lacks_program("minio") {
        return;
    }
    let pki = TestPki::new();
    let operator = Operator::new(Some(&pki));
    let (minio, url) = (&operator.minio, format!("s3://{BUCKET}"));
    let cluster = start_cluster_without_java();
    let store = admin_variables(&cluster);
    let file_of = |content: &str| format!("metastore-packages/files/{}", blake3::hash(content.as_bytes()));
    let exists = |key: &str| minio.list("").contains_key(key);
    let wait_until = |what, condition: &dyn Fn() -> bool| {
        eventually(4 * TIMEOUT, what, || {
            if condition() { Ok(()) } else { Err(format!("{:#?}", minio.list(""))) }
        });
    };

    // Fill the bucket with a backup of another cluster, an incomplete backup, the marker of a save in progress, and
    // unrelated objects. The other cluster's backup has a package file with the content "one".
    let copied = operator.json(&format!("backup copy {} {url}", testdata("backup-v1").display()));
    let copied = copied["backup"].as_str().unwrap();
    let (abandoned, writer_marker) = ("backup-20200101T000000.000Z/store.snap", ".metastore-writers/write-0");
    let unrelated = ["notes", "metastore-packages/files/notes", "backup-20200102T000000.000Z/notes"];
    for key in unrelated.iter().chain(&[abandoned, writer_marker]) {
        minio.put(key, b"");
    }
    operator.user.write("old.jar", "old");
    operator.expect(&format!("{store} icp create old:1 old.jar"), exit::OK, "READY");

    // When the last backup with a package expires, the package's file is deleted, but only after the marker is gone.
    let schedule = operator.spawn(&format!("{store} backup schedule {url} --every 1s --keep 1"));
    // Returns the number of packages in each scheduled backup.
    let package_counts = || {
        let listed = operator.json(&format!("backup list {url}"));
        let scheduled = listed.as_array().unwrap().iter().filter(|backup| backup["scheduled"] == true);
        scheduled.map(|backup| backup["packages"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    wait_until("a backup has the package", &|| package_counts().contains(&1));
    operator.succeeds(&format!("{store} icp remove old:1 --wait"));
    wait_until("that backup has expired", &|| package_counts() == [0]);
    assert!(
        exists(&file_of("old")) && exists(abandoned),
        "objects were deleted while a save was in progress"
    );
    minio.delete(writer_marker);
    wait_until("the sweep has run", &|| !exists(&file_of("old")) && !exists(abandoned));
    drop(schedule);
    assert!(unrelated.iter().all(|key| exists(key)));
    operator.expect(&format!("backup verify {copied}"), exit::OK, "1 packages");
    operator.expect(&format!("backup verify {url}"), exit::USAGE, "several clusters");

    // Each error names its cause.
    minio.put(&file_of("one"), b"ONE");
    operator.expect(
        &format!("backup verify {copied}"),
        exit::FAILED,
        &format!("{url}/{}: damaged", file_of("one")),
    );
    operator.expect(&format!("backup copy {copied} local"), exit::FAILED, "checksum mismatch");
    operator.expect(
        &format!("backup copy {} {copied}", testdata("backup-v1").display()),
        exit::FAILED,
        "this is a backup",
    );
    operator.expect(
        &format!("AWS_SECRET_ACCESS_KEY=wrong backup verify {url}"),
        exit::FAILED,
        "SignatureDoesNotMatch",
    );
    operator.expect("backup list s3://absent", exit::FAILED, "NoSuchBucket");
    operator.expect("backup list s3://host:9000/bucket", exit::USAGE, "AWS_ENDPOINT_URL");
    operator.expect("backup list gs://bucket", exit::USAGE, "gs:// is not supported");
}

/// A bucket with S3 Object Lock rejects an upload without a checksum, and some other servers reject an upload with one. A
/// plain TCP listener stands in for the server, and the test reads the head of the first request.
#[test]
fn uploads_have_the_checksum_that_object_lock_requires() {
    let user = User::new();
    for (setting, has_checksum) in [("when_supported", true), ("WHEN_REQUIRED", false)] {
        let server = std::net::TcpListener::bind(testkit::own_port()).unwrap();
        let variables = format!(
            "AWS_ENDPOINT_URL=http://{} AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=key AWS_REQUEST_CHECKSUM_CALCULATION={setting}",
            server.local_addr().unwrap()
        );
        let copy = format!("{variables} backup copy {} s3://locked", testdata("backup-v1").display());
        let _running = KillOnDrop(user.command(&copy).stderr(Stdio::null()).spawn().unwrap());
        let (connection, _) = server.accept().unwrap();
        let lines = BufReader::new(connection).lines();
        let head: Vec<_> = lines.map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        assert!(head[0].starts_with("PUT "), "{head:?}");
        assert_eq!(
            head.iter().any(|line| line.starts_with("x-amz-checksum-sha256")),
            has_checksum,
            "{head:?}"
        );
    }
}

#[test]
fn a_schedule_reloads_rotated_credentials_and_replaces_an_unreadable_object() {
    if lacks_program("minio") {
        return;
    }
    let pki = TestPki::new();
    let operator = Operator::new(Some(&pki));
    let (user, minio, url) = (&operator.user, &operator.minio, format!("s3://{BUCKET}"));
    let cluster = start_cluster_without_java();
    let store = admin_variables(&cluster);
    user.write("lib.jar", "lib");
    operator.expect(&format!("{store} icp create lib:1 lib.jar"), exit::OK, "READY");

    let valid = |name: &str| &minio.variables.iter().find(|(variable, _)| *variable == name).unwrap().1;
    let profile = |key: &str| {
        format!("[default]\naws_access_key_id={}\naws_secret_access_key={key}\n", valid("AWS_ACCESS_KEY_ID"))
    };
    // Backups fail until the credentials file gets the valid key. The schedule must reload that file.
    user.write("keys", profile("expired"));
    let from_file = "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_SHARED_CREDENTIALS_FILE=keys";
    let schedule = operator
        .spawn(&format!("{store} {from_file} backup schedule {url} --every 1s --metrics-file backup.prom"));
    let wait_for_metrics = |what: &str, is_expected: &dyn Fn(&str) -> bool| {
        eventually(4 * TIMEOUT, what, || {
            let metrics = fs::read_to_string(user.path("backup.prom")).map_err(|error| error.to_string())?;
            if is_expected(&metrics) { Ok(()) } else { Err(metrics) }
        });
    };
    let no_success = "metastore_backup_last_success_timestamp_seconds 0\n";
    wait_for_metrics("the metrics show no success", &|metrics| metrics.contains(no_success));
    user.write("keys", profile(valid("AWS_SECRET_ACCESS_KEY")));
    wait_for_metrics("a backup succeeds", &|metrics| !metrics.contains(no_success));
    drop(schedule);

    // The next backup replaces an object that is listed but cannot be read.
    let file = format!("metastore-packages/files/{}", blake3::hash(b"lib"));
    let readable = format!("backup verify --readable {url}");
    operator.expect(&readable, exit::OK, "can be read");
    minio.put_with_lost_key(&file, b"lib");
    operator.expect(&readable, exit::FAILED, &file);
    operator.expect(&format!("backup verify {url}"), exit::FAILED, &file);
    operator.expect(&format!("{store} backup schedule {url} --once"), exit::OK, "saved");
    operator.expect(&readable, exit::OK, "can be read");
    operator.expect(&format!("backup verify {url}"), exit::OK, "is intact");
}
