//! Fakes the JobManager and TaskManager processes of applications, including metastore's plugin in them.
//!
//! The node starts a script, which connects to the test and lives as long as that connection. The test serves one
//! [`FakeFlink`] for each application. It outlives the application's JobManagers, as Flink's high-availability data
//! does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meta_client::{Kv as _, MemKv};
use meta_types::{KeyRange, LeaseId, PutRequest, RangeRequest};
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

pub struct Processes {
    kv: Arc<MemKv>,
    clusters: tokio::sync::Mutex<BTreeMap<JobId, (Arc<FakeFlink>, String)>>,
    /// The live processes, by application and name (`jobmanager`, `standby` or `taskmanager-N`). Cancelling a token
    /// kills its process.
    live: Mutex<BTreeMap<(JobId, String), CancellationToken>>,
    /// What the next JobManagers report of their job's graph.
    pub graph: Mutex<Value>,
    /// The file in which each application's JobManager reports on main(), and the exit code that ends that process.
    main_reports: Mutex<BTreeMap<JobId, (String, &'static str)>>,
    /// True if the main() of the next JobManagers throws an `Error`.
    pub lacks_class: Mutex<bool>,
    /// How many standbys have taken over.
    pub promotions: Mutex<u32>,
    /// While a test holds this, only `taskmanager-1` registers.
    pub later_task_managers: tokio::sync::Mutex<()>,
}

impl Processes {
    /// Creates an installation of Flink in `home`.
    pub async fn install(kv: Arc<MemKv>, home: &Path) -> Arc<Self> {
        let listener = TcpListener::bind(testkit::own_port()).await.unwrap();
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
            (
                "lib/metastore-flink-ha-2.3.jar",
                "metastore/flink/Hold.class metastore/flink/GraphReport.class metastore/flink/Standby.class \
                 metastore/flink/Program.class metastore/flink/Endpoints.class",
            ),
        ] {
            let path = home.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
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
    pub async fn cluster(&self, application: &JobId) -> (Arc<FakeFlink>, String) {
        let mut clusters = self.clusters.lock().await;
        if !clusters.contains_key(application) {
            clusters.insert(application.clone(), FakeFlink::start().await);
        }
        clusters[application].clone()
    }

    /// Returns the names of an application's live processes.
    pub fn of(&self, application: &JobId) -> Vec<String> {
        self.live.lock().keys().filter(|(id, _)| id == application).map(|(_, name)| name.clone()).collect()
    }

    pub fn kill(&self, application: &JobId, name: &str) {
        self.live.lock()[&(application.clone(), name.to_owned())].cancel();
    }

    pub fn report_main(&self, application: &JobId, report: &str) {
        fs::write(&self.main_reports.lock()[application].0, report).unwrap();
    }

    /// Ends the JobManager after a last report on its main().
    pub fn exit(&self, application: &JobId, report: &str, code: &'static str) {
        self.report_main(application, report);
        self.main_reports.lock().get_mut(application).unwrap().1 = code;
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
        let promotion = settings["high-availability.metastore.standby.promotion-file"].clone();
        let role = if promotion.is_empty() { "jobmanager" } else { "standby" };
        let mut name = settings.get("taskmanager.resource-id").map_or(role, String::as_str).to_owned();
        let (flink, address) = self.cluster(&id).await;
        let (killed, lease) = (CancellationToken::new(), self.kv.grant(Duration::from_secs(3600)).id);
        self.live.lock().insert((id.clone(), name.clone()), killed.clone());
        let work = async {
            if name == "standby" {
                fs::write(&settings["high-availability.metastore.standby.ready-file"], "").unwrap();
                while !Path::new(&promotion).exists() {
                    sleep(POLL).await;
                }
                let mut live = self.live.lock();
                live.remove(&(id.clone(), std::mem::replace(&mut name, "jobmanager".into())));
                let predecessor = live.insert((id.clone(), name.clone()), killed.clone());
                assert!(predecessor.is_none(), "two JobManagers lead");
                *self.promotions.lock() += 1;
            }
            if name == "jobmanager" {
                let after =
                    |flag| words.iter().skip_while(|word| **word != flag).nth(1).map(|word| word.to_string());
                let parallelism = settings["parallelism.default"].parse().unwrap();
                let submission = Submission {
                    parallelism,
                    savepoint: after("-s"),
                    control: after("--").unwrap().into(),
                    settings,
                };
                return self.lead(&id, (&flink, &address), lease, submission).await;
            } else if name != "taskmanager-1" {
                drop(self.later_task_managers.lock().await);
            }
            flink
                .memory()
                .task_managers
                .insert(name.clone(), settings["taskmanager.numberOfTaskSlots"].parse().unwrap());
            std::future::pending().await
        };
        let exit_code = tokio::select! {
            () = work => "0",
            () = killed.cancelled() => "137",
            _ = lines.next_line() => "",
        };
        let main = if name == "jobmanager" { self.main_reports.lock().remove(&id) } else { None };
        let exit_code = main.map(|(_, code)| code).filter(|code| !code.is_empty()).unwrap_or(exit_code);
        let exit_code = if exit_code.is_empty() { String::new() } else { format!("{exit_code}\n") };
        self.kv.revoke(lease);
        flink.memory().task_managers.remove(&name);
        self.live.lock().remove(&(id, name));
        let _ = writer.write_all(exit_code.as_bytes()).await;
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
        self.main_reports.lock().insert(id.clone(), (report_file, ""));
        self.report_main(id, "returned");
        let is_recovered =
            flink.memory().executions.get_mut(id).map(|execution| execution.restart()).is_some();
        let is_held = submission.savepoint.as_deref() == Some(HELD_BACK);
        fs::write(
            &submission.settings["high-availability.metastore.graph.report-file"],
            self.graph.lock().to_string(),
        )
        .unwrap();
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
