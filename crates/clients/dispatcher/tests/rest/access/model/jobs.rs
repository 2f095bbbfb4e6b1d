//! A model-based test of what jobs may access. It randomly updates, restarts and rolls back deployments, starts scheduled
//! runs, transfers ownership, revokes permissions, expires job records and reuses job ids. After every step, no new job may
//! have a secret, package or savepoint that its owner could not request directly.
//!
//! The oracle for what an owner may request is `POST /run-preview`, which the parent module verifies. This test tracks the
//! owners itself.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_client::{Kv as _, TypedKey as _};
use kv_types::{DeleteRangeRequest, KeyRange, Revision};
use rand::prelude::*;
use records::View;
use records::keys::{JobKey, SealedSecretsKey};
use records::ownership::Owned as _;
use records::record::Job;
use serde_json::{Value, json};

use crate::access::start_state::{ALICES_JOB, EXPIRED_JOB, SAVEPOINT, StateFixture};

const STEPS: usize = 120;
const USERS: [&str; 2] = ["alice", "bob"];
const TEAMS: [&str; 2] = ["pay", "ads"];
/// The ids of the jobs that have savepoints.
const JOBS_WITH_STATE: [&str; 2] = [ALICES_JOB, EXPIRED_JOB];
/// Both belong to the private team `pay`.
const SECRET: &str = "db";
const PACKAGE: &str = "models";

/// The owner of each object, and the secrets and packages that each owner may use.
#[derive(Clone, Default)]
struct Model {
    /// Keyed by the path of a deployment or schedule, or by the job id of an application that has state.
    owners: BTreeMap<String, String>,
    rights: BTreeSet<(String, &'static str)>,
}

struct World {
    fixture: StateFixture,
    random: StdRng,
    /// For each owner, a caller who has only that owner's rights.
    callers: BTreeMap<String, String>,
    model: Model,
    /// How many versions of the package have been published.
    versions: u32,
    /// The store's revision at the last `check`. Jobs and sealed secrets with a later revision are new.
    checked_at: Revision,
    /// Each kind of resource that a job has received, and whether the model allowed it.
    received: BTreeSet<(&'static str, bool)>,
}

#[tokio::test]
async fn campaign_no_job_gets_a_resource_that_its_owner_may_not_use() {
    let mut received = BTreeSet::new();
    for seed in 0..testkit::campaign_size(3, 6) {
        let mut world = Box::pin(World::start(seed)).await;
        for number in 0..STEPS {
            println!("seed {seed}, step {number}");
            let before = world.model.clone();
            Box::pin(world.step()).await;
            let view = world.settle().await;
            world.check(&view, &before);
        }
        received.append(&mut world.received);
        world.fixture.secured.stop().await;
    }
    // Jobs have received every kind of resource, and never one that the model forbids.
    let is_allowed = true;
    assert_eq!(received, ["package", "secret", "state"].map(|kind| (kind, is_allowed)).into());
}

impl World {
    async fn start(seed: u64) -> Self {
        let fixture = StateFixture::start().await;
        let mut callers = BTreeMap::from(USERS.map(|user| (user.to_owned(), user.to_owned())));
        // A viewer of the cluster who is a submitter in one team has exactly that team's rights.
        for team in TEAMS {
            let token =
                fixture.secured.create_token(&format!("of-{team}"), "viewer".parse().unwrap(), None).await;
            fixture
                .secured
                .call("admin", &format!("PUT /teams/{team}/members/of-{team}?role=submitter"))
                .await;
            callers.insert(format!("team:{team}"), format!("{token}/{team}"));
        }
        let owners =
            [(ALICES_JOB, "alice"), (EXPIRED_JOB, "a user who has left"), ("deployments/pay", "team:pay")];
        let model = Model {
            owners: owners.map(|(name, owner)| (name.into(), owner.into())).into(),
            ..Model::default()
        };
        let random = StdRng::seed_from_u64(seed);
        let mut world =
            Self { fixture, random, callers, model, versions: 0, checked_at: 0, received: BTreeSet::new() };
        world.publish().await;
        world.change_rights("admin/pay", &format!("PUT /secrets/{SECRET}?allow=alice,bob")).await;
        world
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items.choose(&mut self.random).unwrap().clone()
    }

    /// Sends a request and returns whether it succeeded.
    async fn send(&self, caller: &str, line: &str, body: &Value) -> bool {
        let response = self.fixture.secured.send_json(caller, line, body).await;
        println!("  {caller}: {line} {body}: {}", response.status);
        assert!(response.status < 500, "{}", response.text);
        response.status < 300
    }

    async fn step(&mut self) {
        let (user, team, old_job) = (self.pick(&USERS), self.pick(&TEAMS), self.pick(&JOBS_WITH_STATE));
        let caller = self.pick(&[user, "admin"]);
        let [deployment, schedule] = ["deployments", "schedules"].map(|kind| format!("{kind}/of-{user}"));
        // The width of a range is the weight of its step.
        match self.random.random_range(0..60) {
            0..10 => self.apply(user, caller, &deployment).await,
            10..16 => self.apply(user, caller, &schedule).await,
            16..27 => {
                let action = self.pick(&[
                    "restart",
                    "restart",
                    "restart",
                    "rollback?to=1",
                    "suspend",
                    "resume",
                    "resume",
                ]);
                self.send(caller, &format!("POST /{deployment}/{action}"), &json!({})).await;
            }
            27..30 => _ = self.send(caller, &format!("POST /{schedule}/trigger"), &json!({})).await,
            30..35 => self.make_due(&format!("/run-schedule/of-{user}")).await,
            35..38 => self.cancel_job(&deployment).await,
            38..42 => {
                let allowed = self.pick(&["", "alice", "bob", "alice,bob,team:ads"]);
                self.change_rights("admin/pay", &format!("PUT /secrets/{SECRET}?allow={allowed}")).await;
            }
            42..45 => self.change_rights("admin", &format!("DELETE /teams/pay/members/{user}")).await,
            45..48 => {
                self.change_rights("admin", &format!("PUT /teams/pay/members/{user}?role=submitter")).await
            }
            48..50 => self.publish().await,
            50 => self.transfer(user, team).await,
            51 => self.expire(old_job).await,
            // Try to reuse the id of a job that has state.
            52..55 => {
                let trigger = self.random.random::<u64>().to_string();
                self.fixture
                    .secured
                    .submit(user, &trigger, &self.fixture.jar, json!({ "jobId": old_job }))
                    .await;
            }
            // Try to start from that job's savepoint.
            _ => {
                let run = self.fixture.run(json!({ "savepointPath": savepoint_of(old_job) }));
                self.send(user, "POST /run-async", &run).await;
            }
        }
    }

    /// Creates the object as `user` if it does not exist. Otherwise updates it as `caller`.
    async fn apply(&mut self, user: &str, caller: &str, object: &str) {
        let mut run = self.pick(&[run_using(SECRET), run_using(PACKAGE), run_using(PACKAGE), json!({})]);
        run["programArgsList"] = json!([self.random.random::<u32>().to_string()]);
        let owner = self.model.owners.get(object).cloned();
        let caller = match &owner {
            None => user.to_owned(),
            Some(owner) => match owner.strip_prefix("team:") {
                Some(team) => format!("{caller}/{team}"),
                None => caller.to_owned(),
            },
        };
        let mut body = json!({ "run": self.fixture.run(run) });
        if object.starts_with("schedules") {
            body["cron"] = "@yearly".into();
            body["overlap"] = "replace".into();
            // Only the user sets a savepoint here, because setting one for another owner would grant that owner access to
            // it.
            if caller == user && self.random.random_bool(0.3) {
                body["run"]["savepointPath"] = savepoint_of(self.pick(&JOBS_WITH_STATE)).into();
            }
        }
        if self.send(&caller, &format!("PUT /{object}"), &body).await && owner.is_none() {
            self.model.owners.insert(object.to_owned(), user.to_owned());
        }
    }

    /// Moves a schedule's next run up to 50 s into the past. Does nothing if the schedule does not exist yet.
    async fn make_due(&mut self, key: &str) {
        let Some(stored) = self.fixture.secured.kv.snapshot().get(key.as_bytes()).cloned() else { return };
        let mut record: Value = serde_json::from_slice(&stored.value).unwrap();
        record["next_ms"] =
            ((client_runtime::now_ms() / 1000 - self.random.random_range(0..50)) * 1000).into();
        self.fixture.secured.put(key, &record).await;
    }

    /// Cancels the deployment's job, so that the deployment starts another one without any user's request.
    async fn cancel_job(&self, deployment: &str) {
        let found = self.fixture.secured.call("admin", &format!("GET /{deployment}")).await;
        if let Some(job) = found.json["job"].as_str() {
            self.fixture.secured.call("admin", &format!("PATCH /jobs/{job}?mode=cancel")).await;
        }
    }

    /// Uploads a new version of the package.
    async fn publish(&mut self) {
        self.versions += 1;
        let line = format!("PUT /icp/{PACKAGE}/{}.0.0?nodes=d1", self.versions);
        let response = self.fixture.secured.send_file("admin/pay", &line, "weights", b"1").await;
        assert!(response.status < 300, "{}", response.text);
    }

    async fn transfer(&mut self, user: &str, team: &str) {
        if !self.send("admin", &format!("POST /teams/{team}/transfer?from={user}"), &json!({})).await {
            return;
        }
        self.refresh_rights().await;
        for owner in self.model.owners.values_mut().filter(|owner| *owner == user) {
            *owner = format!("team:{team}");
        }
    }

    /// Cancels a job and deletes its record, as if its retention period had passed.
    async fn expire(&self, id: &str) {
        self.fixture.secured.call("admin", &format!("PATCH /jobs/{id}?mode=cancel")).await;
        let key = JobKey { job: id.parse().unwrap() };
        if self.settle().await.get(&key).unwrap().is_some_and(|job| job.state.is_terminal()) {
            let request = DeleteRangeRequest { range: KeyRange::prefix(key.encode()), ..Default::default() };
            self.fixture.secured.kv.delete_range(request).await.unwrap();
        }
    }

    async fn change_rights(&mut self, caller: &str, line: &str) {
        // The body is the value for `PUT /secrets`. The routes for members do not need one.
        self.send(caller, line, &json!("sesame")).await;
        self.refresh_rights().await;
    }

    /// Updates the model's rights by previewing a run as each owner.
    async fn refresh_rights(&mut self) {
        self.settle().await;
        self.model.rights.clear();
        for (owner, caller) in &self.callers {
            for name in [SECRET, PACKAGE] {
                let run = self.fixture.run(run_using(name));
                if self.fixture.secured.send_json(caller, "POST /run-preview", &run).await.status == 200 {
                    self.model.rights.insert((owner.clone(), name));
                }
            }
        }
    }

    /// Waits until the reconcilers stop writing, and returns a view of the store.
    async fn settle(&self) -> View {
        let kv = &self.fixture.secured.kv;
        for _ in 0..200 {
            let revision = kv.snapshot().revision();
            tokio::time::sleep(Duration::from_millis(20)).await;
            if revision == kv.snapshot().revision() {
                break;
            }
        }
        kv.snapshot().into()
    }

    /// Records which resources the new jobs have received, and whether that was allowed. A job may have started just
    /// before the step, so a right in the earlier model `before` also counts.
    fn check(&mut self, view: &View, before: &Model) {
        for (JobKey { job: id }, job) in view.all::<JobKey>().unwrap() {
            if !job.is_application() {
                continue;
            }
            let mut resources = Vec::new();
            let sealed = view.get(&SealedSecretsKey::new(&id)).unwrap();
            if sealed.is_some_and(|sealed| {
                sealed.mod_revision > self.checked_at && sealed.values.contains_key(SECRET)
            }) {
                resources.push(("secret", SECRET));
            }
            if job.create_revision > self.checked_at {
                resources.extend(job.spec.class_path.iter().map(|_| ("package", PACKAGE)));
                let is_readable = |id: &&str| job.readable_state.iter().any(|path| path.contains(id));
                resources.extend(JOBS_WITH_STATE.into_iter().filter(is_readable).map(|id| ("state", id)));
            }
            for (kind, name) in resources {
                let is_allowed = before.allows(&job, name) || self.model.allows(&job, name);
                println!("  run {} gets {kind} {name}; allowed: {is_allowed}", job.trigger);
                self.received.insert((kind, is_allowed));
            }
        }
        self.checked_at = view.revision();
    }
}

impl Model {
    /// Returns whether the job's owner may use `name`, which is a secret, a package, or the id of a job with state.
    fn allows(&self, job: &Job, name: &'static str) -> bool {
        let labels = job.labels();
        let object = ["deployment", "schedule"]
            .iter()
            .find_map(|kind| Some(format!("{kind}s/{}", labels.get(*kind)?)));
        let owner = match object {
            Some(object) => self.owners.get(&object).cloned(),
            None => job.owned_by().map(str::to_owned),
        };
        owner.is_some_and(|owner| {
            self.owners.get(name) == Some(&owner) || self.rights.contains(&(owner, name))
        })
    }
}

/// Returns the fields of a run that uses the secret or the package.
fn run_using(name: &str) -> Value {
    if name == SECRET { json!({ "secretEnv": { "DB": name } }) } else { json!({ "packages": [name] }) }
}

fn savepoint_of(id: &str) -> String {
    format!("/state/runs/{id}/{SAVEPOINT}")
}
