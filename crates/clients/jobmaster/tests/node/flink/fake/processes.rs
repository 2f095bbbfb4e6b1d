//! Fakes the JobManager and TaskManager processes of applications, including metastore's plugin in them.
//!
//! The node starts a script, which connects to the test and lives as long as that connection. The test serves one
//! [`FakeFlink`] for each application. That `FakeFlink` outlives the application's JobManagers, as Flink's
//! high-availability data does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kv_client::{Kv as _, MemKv};
use kv_types::{KeyRange, LeaseId, PutRequest, RangeRequest};
use parking_lot::Mutex;
use records::JobId;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{FakeFlink, Submission};

const POLL: Duration = Duration::from_millis(50);
/// The savepoint path of a JobManager that starts early during an upgrade, and waits for its real savepoint.
const HELD_BACK: &str = "/metastore/held-back";

/// How an application's JobManager reports on main().
struct MainReport {
    /// The file that the plugin writes, and the node reads.
    file: String,
    /// The JobManager's exit code, if a test has chosen one.
    exit_code: Option<&'static str>,
}

pub(crate) struct Processes {
    kv: Arc<MemKv>,
    /// Each application's fake Flink, and its address.
    clusters: tokio::sync::Mutex<BTreeMap<JobId, (Arc<FakeFlink>, String)>>,
    /// The live processes, by application and name (`jobmanager`, `standby` or `taskmanager-N`). Cancelling a token
    /// kills its process.
    live: Mutex<BTreeMap<(JobId, String), CancellationToken>>,
    /// What the next JobManagers report of their job's graph.
    pub graph: Mutex<Value>,
    main_reports: Mutex<BTreeMap<JobId, MainReport>>,
    /// True if the main() of the next JobManagers throws an `Error`.
    pub lacks_class: Mutex<bool>,
    /// How many standbys have taken over.
    pub promotions: Mutex<u32>,
    /// While a test holds this, only `taskmanager-1` registers.
    pub later_task_managers: tokio::sync::Mutex<()>,
}

impl Processes {
    /// Creates an installation of Flink in `home`.
    pub(crate) async fn install(kv: Arc<MemKv>, home: &Path) -> Arc<Self> {
        let listener = TcpListener::bind(testkit::own_port()).await.unwrap();
        // The script connects through bash's `/dev/tcp`, sends its configuration directory and its arguments, and exits
        // with the code that it receives.
        let device = format!("/dev/tcp/{}", listener.local_addr().unwrap()).replace(':', "/");
        let script = format!(
            "#!/bin/bash\nexec 3<> {device}\necho \"$FLINK_CONF_DIR $*\" >&3\nread -r code <&3\nexit \"$code\"\n"
        );
        for (name, text) in [
            ("bin/flink", "#!/bin/sh\n"),
            ("bin/standalone-job.sh", &script),
            ("bin/taskmanager.sh", &script),
            ("conf/config.yaml", ""),
            ("lib/flink-dist-2.3.0.jar", ""),
        ] {
            let path = home.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        crate::common::install_fake_plugin(home);
        let processes = Arc::new(Self {
            kv,
            clusters: Default::default(),
            live: Default::default(),
            graph: json!({}).into(),
            main_reports: Default::default(),
            lacks_class: false.into(),
            promotions: 0.into(),
            later_task_managers: Default::default(),
        });
        let shared = processes.clone();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(shared.clone().run(connection));
            }
        });
        processes
    }

    /// Returns the application's fake Flink and its address, and starts it on first use.
    async fn cluster(&self, application: &JobId) -> (Arc<FakeFlink>, String) {
        let mut clusters = self.clusters.lock().await;
        if !clusters.contains_key(application) {
            clusters.insert(application.clone(), FakeFlink::start().await);
        }
        clusters[application].clone()
    }

    /// Like [`Self::cluster`], without the address.
    pub(crate) async fn flink(&self, application: &JobId) -> Arc<FakeFlink> {
        let (flink, _) = self.cluster(application).await;
        flink
    }

    /// Returns the names of an application's live processes.
    pub(crate) fn of(&self, application: &JobId) -> Vec<String> {
        self.live.lock().keys().filter(|(id, _)| id == application).map(|(_, name)| name.clone()).collect()
    }

    pub(crate) fn kill(&self, application: &JobId, name: &str) {
        self.live.lock()[&(application.clone(), name.to_owned())].cancel();
    }

    /// Writes the plugin's report on the state of main(), such as `running` or `returned`, for the node to read.
    pub(crate) fn report_main(&self, application: &JobId, report: &str) {
        fs::write(&self.main_reports.lock()[application].file, report).unwrap();
    }

    /// Writes a last report on main(), and makes the JobManager exit with `code`.
    pub(crate) fn exit(&self, application: &JobId, report: &str, code: &'static str) {
        self.report_main(application, report);
        self.main_reports.lock().get_mut(application).unwrap().exit_code = Some(code);
        self.kill(application, "jobmanager");
    }

    /// Plays the role of the process that opened `connection`, and finally sends its exit code to the script.
    async fn run(self: Arc<Self>, mut connection: TcpStream) {
        let (reader, mut writer) = connection.split();
        let mut lines = BufReader::new(reader).lines();
        let Ok(Some(line)) = lines.next_line().await else { return };
        let words: Vec<_> = line.split(' ').collect();
        let settings = read_settings(Path::new(words[0]));
        let id: JobId = settings["high-availability.cluster-id"].parse().unwrap();
        // Only a standby has a promotion file, which the node creates to make it the leader. Only a TaskManager has a
        // resource id, which is its name.
        let promotion_file = settings["high-availability.metastore.standby.promotion-file"].clone();
        let role = if promotion_file.is_empty() { "jobmanager" } else { "standby" };
        let mut name = settings.get("taskmanager.resource-id").map_or(role, String::as_str).to_owned();
        let (flink, address) = self.cluster(&id).await;
        let (killed, lease) = (CancellationToken::new(), self.kv.grant(Duration::from_secs(3600)).id);
        self.live.lock().insert((id.clone(), name.clone()), killed.clone());
        let work = async {
            if name == "standby" {
                fs::write(&settings["high-availability.metastore.standby.ready-file"], "").unwrap();
                while !Path::new(&promotion_file).exists() {
                    sleep(POLL).await;
                }
                let mut live = self.live.lock();
                live.remove(&(id.clone(), name.clone()));
                name = "jobmanager".into();
                let predecessor = live.insert((id.clone(), name.clone()), killed.clone());
                assert!(predecessor.is_none(), "two JobManagers lead");
                *self.promotions.lock() += 1;
            }
            if name == "jobmanager" {
                let argument_after =
                    |flag| words.iter().skip_while(|word| **word != flag).nth(1).map(|word| word.to_string());
                let parallelism = settings["parallelism.default"].parse().unwrap();
                let submission = Submission {
                    parallelism,
                    savepoint: argument_after("-s"),
                    control: argument_after("--").unwrap().into(),
                    settings,
                };
                return self.lead(&id, (&flink, &address), lease, submission).await;
            }
            // The process is a TaskManager. All but the first wait here while a test holds the lock.
            if name != "taskmanager-1" {
                drop(self.later_task_managers.lock().await);
            }
            flink
                .memory()
                .task_managers
                .insert(name.clone(), settings["taskmanager.numberOfTaskSlots"].parse().unwrap());
            std::future::pending().await
        };
        let mut exit_code = tokio::select! {
            () = work => Some("0"),
            // The exit code of a process that got SIGKILL.
            () = killed.cancelled() => Some("137"),
            // The node has killed the script, which closes the connection.
            _ = lines.next_line() => None,
        };
        if name == "jobmanager" {
            let report = self.main_reports.lock().remove(&id);
            exit_code = report.and_then(|report| report.exit_code).or(exit_code);
        }
        self.kv.revoke(lease);
        flink.memory().task_managers.remove(&name);
        self.live.lock().remove(&(id, name));
        if let Some(code) = exit_code {
            let _ = writer.write_all(format!("{code}\n").as_bytes()).await;
        }
    }

    /// Starts or recovers the job, and returns when the JobManager is shut down.
    async fn lead(
        &self,
        id: &JobId,
        (flink, address): (&FakeFlink, &str),
        lease: LeaseId,
        mut submission: Submission,
    ) {
        flink.memory().is_hung = false;
        let report_file = submission.settings["high-availability.metastore.main.report-file"].clone();
        self.main_reports.lock().insert(id.clone(), MainReport { file: report_file, exit_code: None });
        // By default, main() has returned after submitting its job. A test can overwrite this report.
        self.report_main(id, "returned");
        // A job that an earlier JobManager has started is recovered, not submitted again.
        let is_recovered = match flink.memory().executions.get_mut(id) {
            Some(execution) => {
                execution.restart();
                true
            }
            None => false,
        };
        let is_held = submission.savepoint.as_deref() == Some(HELD_BACK);
        fs::write(
            &submission.settings["high-availability.metastore.graph.report-file"],
            self.graph.lock().to_string(),
        )
        .unwrap();
        // Publish the leader record, as the plugin does.
        let leader = json!({
            "v": 1, "session": lease.to_string(), "flink": "2.3.0", "since_ms": 1,
            "rest": format!("http://{address}"), "awaits_release": is_held,
        });
        let (key, value) = (format!("/flink-leader/{id}").into(), leader.to_string().into());
        self.kv.put(PutRequest { key, value, lease, ..PutRequest::default() }).await.unwrap();
        if is_held {
            submission.savepoint = self.until_released(id).await;
        }
        if *self.lacks_class.lock() {
            flink.memory().lists_placeholder_job = true;
            flink.set(id, "FAILED");
        } else if !is_recovered {
            flink.submit(id, submission);
        }
        while !flink.memory().is_shut_down {
            sleep(POLL).await;
        }
    }

    /// Waits until a held-back job may start, and returns the path of its savepoint.
    async fn until_released(&self, id: &JobId) -> Option<String> {
        loop {
            let range = KeyRange::one(format!("/flink-ha/{id}/start"));
            let found = self.kv.range(RangeRequest { range, ..RangeRequest::default() }).await.unwrap();
            if let Some(start) = found.value.kvs.first() {
                return serde_json::from_slice::<Value>(&start.value).unwrap()["path"]
                    .as_str()
                    .map(Into::into);
            }
            sleep(POLL).await;
        }
    }
}

/// Parses `config.yaml`, in which the node writes each key and value as a JSON string.
fn read_settings(directory: &Path) -> BTreeMap<String, String> {
    let text = fs::read_to_string(directory.join("config.yaml")).unwrap();
    let setting = |line| serde_json::from_str::<BTreeMap<String, String>>(&format!("{{{line}}}")).ok();
    text.lines().filter_map(setting).flatten().collect()
}
