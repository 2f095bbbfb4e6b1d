//! A model-based test of access control. It applies random grants, withdrawals, logins, transfers, adoptions, deletions
//! and restores. After every step, it compares what each credential may do through the REST API with the model in
//! `rules`.
//!
//! A caller such as `"alice/pay"` is the user alice, acting on behalf of the team `pay`.

mod jobs;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_client::Snapshot;
use rand::prelude::*;
use records::record::UserRole::{self, Admin, Submitter, Viewer};
use serde_json::{Value, json};
use server_runtime::serve::Peer;

use self::rules::{Access, Kind, Model, Object, Proof};
use super::provider::{CLIENT, Provider};
use super::secured::{
    SecuredCluster, allow_any_auth_failures, assert_ok, assert_response, assert_status, enable_node,
};
use super::sso::{exchange, session_of, sign_in};
use super::teams::make_adoptable;
use crate::support::TestResponse;

const STEPS: usize = 120;
const TEAMS: [&str; 2] = ["red", "blue"];
const PEOPLE: [&str; 2] = ["ann@example.com", "ben@example.com"];
const GROUPS: [&str; 2] = ["dev", "ops"];
const MEMBERS: [&str; 7] = [PEOPLE[0], PEOPLE[1], "group:dev", "group:ops", "alice", "robot", "ci"];
/// Here and below, a repeated item is picked more often.
const ROLES: [UserRole; 4] = [Viewer, Submitter, Submitter, Admin];
const REPOSITORIES: [&str; 3] = ["a/b", "a/b", "a/c"];
/// The first two callers, a token and a certificate, always exist. Login sessions follow them in the list.
const FIXED_CALLERS: usize = 2;
/// Passed to `World::send` for a request on behalf of no team.
const NO_TEAM: &str = "";
const MAX_CALLERS: usize = 7;
const MAX_OBJECTS: usize = 8;

#[derive(Clone)]
struct Caller {
    name: &'static str,
    /// A token, or a user's name that the fixture resolves to one. Empty for a caller with a certificate in `peer`.
    token: String,
    peer: Peer,
    proof: Proof,
}

/// The cluster under test and its model. Each step changes both.
struct World {
    cluster: SecuredCluster,
    provider: Provider,
    jar: String,
    random: StdRng,
    model: Model,
    callers: Vec<Caller>,
    backup: Option<(Snapshot, Model)>,
}

#[tokio::test]
async fn campaign_every_user_has_the_access_of_the_model_after_every_step() {
    let mut applied = BTreeSet::new();
    for seed in 0..testkit::campaign_size(3, 12) {
        let mut world = World::start(seed).await;
        for number in 0..STEPS {
            let Some(step) = Box::pin(world.step()).await else { continue };
            println!("seed {seed}, step {number}: {step}");
            applied.insert(step);
            Box::pin(world.compare()).await;
        }
        world.cluster.stop().await;
    }
    for step in
        ["login", "exchange", "grant", "withdrawal", "transfer", "adoption", "deletion of a team", "restore"]
    {
        assert!(applied.contains(step), "no seed has a step of the kind {step}");
    }
}

impl World {
    async fn start(seed: u64) -> Self {
        let mut cluster = SecuredCluster::without_dispatchers().await;
        cluster
            .add_dispatcher_with(Arc::new(cluster.kv.clone()), |options| {
                enable_node(options);
                allow_any_auth_failures(options);
            })
            .await;
        cluster.add_state_checker().await;
        let peer = cluster.peer_with("robot", Some(tls_kit::Role::Viewer));
        let callers = vec![
            Caller {
                name: "alice",
                token: "alice".into(),
                peer: Peer::default(),
                proof: Proof::Fixed(Submitter),
            },
            Caller { name: "robot", token: String::new(), peer, proof: Proof::Fixed(Viewer) },
        ];
        let jar = cluster.upload("admin").await;
        let provider = Provider::start().await;
        let random = StdRng::seed_from_u64(seed);
        let mut world =
            Self { cluster, provider, jar, random, model: Model::default(), callers, backup: None };
        world.configure_provider().await;
        world.put_team().await;
        world
    }

    /// Picks a random item, or returns `None` if there is none.
    fn pick<T: Clone>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        Vec::from_iter(items).choose(&mut self.random).cloned()
    }

    fn pick_team(&mut self) -> Option<&'static str> {
        self.pick(self.model.teams.clone().into_keys())
    }

    fn pick_owner(&mut self) -> Option<String> {
        self.pick(self.model.objects.clone().into_values().map(|object| object.owner))
    }

    /// Sends a request as `caller`. If `owner` is a team, the request is on behalf of that team.
    async fn send(&self, caller: &Caller, owner: &str, line: &str, body: Option<&Value>) -> TestResponse {
        let user = format!("{}/{}", caller.token, owner.strip_prefix("team:").unwrap_or_default());
        let request = self.cluster.request(&user, line).extension(caller.peer.clone());
        self.cluster.send(request, body.map(Value::to_string).unwrap_or_default()).await
    }

    async fn as_admin(&self, line: &str, body: &Value) {
        println!("  {line} {body}");
        assert_ok(&self.cluster.send_json("admin", line, body).await);
    }

    fn end_sessions(&mut self, ends: impl Fn(&Caller) -> bool) {
        for caller in self.callers[FIXED_CALLERS..].iter_mut().filter(|caller| ends(caller)) {
            caller.proof = Proof::Ended;
        }
    }

    fn add_session(&mut self, name: &'static str, token: String, proof: Proof) {
        if self.callers.len() == MAX_CALLERS {
            self.callers.remove(FIXED_CALLERS);
        }
        self.callers.push(Caller { name, token, peer: Peer::default(), proof });
    }

    /// Applies a random step and returns its kind, or `None` if the step is not possible in the current state.
    async fn step(&mut self) -> Option<&'static str> {
        if self.model.teams.is_empty() {
            return self.put_team().await;
        }
        // The width of a range is the weight of its step.
        match self.pick(0..50)? {
            0..3 => self.configure_provider().await,
            3..9 => self.log_in().await,
            9..11 => self.put_pipeline_rule().await,
            11..13 => self.exchange().await,
            13..15 => self.end_logins().await,
            15..18 => self.put_team().await,
            18..25 => self.change_member().await,
            25..37 => self.create().await,
            37..42 => self.adopt().await,
            42..46 => self.transfer().await,
            46..48 => self.delete_team().await,
            _ => self.save_or_restore().await,
        }
    }

    /// Configures the identity provider with random roles for its groups.
    async fn configure_provider(&mut self) -> Option<&'static str> {
        let mut roles = BTreeMap::new();
        for group in GROUPS {
            if let Some(role) = self.pick([None, Some(Viewer), Some(Submitter), Some(Admin)])? {
                roles.insert(group.to_owned(), role);
            }
        }
        self.as_admin(
            "PUT /sso/provider",
            &json!({ "issuer": self.provider.url, "client-id": CLIENT, "roles": roles }),
        )
        .await;
        self.model.roles = Some(roles);
        Some("change of the roles")
    }

    async fn log_in(&mut self) -> Option<&'static str> {
        // A login needs a configured provider.
        self.model.roles.as_ref()?;
        // The subject is the account's id at the provider. A name is bound to the subject of its first successful login.
        let (name, subject) = (self.pick(PEOPLE)?, self.pick(["own", "own", "own", "other"])?);
        let groups = self.pick([&GROUPS[..0], &GROUPS[..1], &GROUPS[1..], &GROUPS])?.to_vec();
        let claims = json!({
            "email": name, "email_verified": true, "sub": subject, "groups": groups,
        });
        println!("  {claims}");
        let response = sign_in(&self.cluster, &self.provider, claims).await;
        let proof = Proof::Person { subject };
        if self.model.people.get(name).is_some_and(|(known_subject, _)| *known_subject != subject) {
            assert_response(&response, 403, "another account");
            return Some("login of another account");
        }
        let before = self.model.people.insert(name, (subject, groups));
        if self.model.access(name, proof).is_some() {
            self.add_session(name, session_of(&response), proof);
            return Some("login");
        }
        assert_response(&response, 403, "has no role");
        if before.is_none() {
            self.model.people.remove(name);
        }
        Some("login without a role")
    }

    /// Sets the rule by which the pipeline `ci` may exchange its token.
    async fn put_pipeline_rule(&mut self) -> Option<&'static str> {
        let (repository, role) = (self.pick(REPOSITORIES)?, self.pick(ROLES)?);
        let rule = json!({
            "issuer": self.provider.url, "audience": CLIENT, "claims": { "repository": repository }, "role": role,
        });
        self.as_admin("PUT /sso/rules/ci?inherit=true", &rule).await;
        self.model.rule = Some((repository, role));
        self.end_sessions(|caller| caller.name == "ci" && caller.proof != Proof::Pipeline { repository });
        Some("change of the rule")
    }

    /// Exchanges an ID token of the pipeline `ci` for a session. That succeeds only if the rule trusts its repository.
    async fn exchange(&mut self) -> Option<&'static str> {
        let repository = self.pick(REPOSITORIES)?;
        let response =
            exchange(&self.cluster, "ci", &self.provider.token(&json!({ "repository": repository }))).await;
        let proof = Proof::Pipeline { repository };
        assert_status(&response, if self.model.access("ci", proof).is_some() { 200 } else { 403 });
        self.add_session("ci", response.json["token"].as_str()?.to_owned(), proof);
        Some("exchange")
    }

    /// Deletes the provider, the pipeline's rule or a person's account, if it exists. That ends the affected sessions.
    async fn end_logins(&mut self) -> Option<&'static str> {
        let person = self.pick(PEOPLE)?;
        let (line, names) = match self.pick(0..3)? {
            0 => {
                self.model.roles.take()?;
                ("DELETE /sso/provider".to_owned(), PEOPLE.to_vec())
            }
            1 => {
                self.model.rule.take()?;
                ("DELETE /sso/rules/ci".to_owned(), vec!["ci"])
            }
            _ => {
                self.model.people.remove(person)?;
                (format!("DELETE /sso/people/{person}"), vec![person])
            }
        };
        self.as_admin(&line, &Value::Null).await;
        self.end_sessions(|caller| names.contains(&caller.name));
        Some("end of logins")
    }

    async fn put_team(&mut self) -> Option<&'static str> {
        let (team, is_private) = (self.pick(TEAMS)?, self.pick([true, true, false])?);
        self.as_admin(&format!("PUT /teams/{team}?private={is_private}"), &Value::Null).await;
        self.model.teams.entry(team).or_default().is_private = is_private;
        Some("change of a team")
    }

    /// Removes a random member from a team, or adds the member if absent.
    async fn change_member(&mut self) -> Option<&'static str> {
        let (team, member, role) = (self.pick_team()?, self.pick(MEMBERS)?, self.pick(ROLES)?);
        let members = &mut self.model.teams.get_mut(team)?.members;
        let path = format!("/teams/{team}/members/{member}");
        if members.remove(member).is_some() {
            self.as_admin(&format!("DELETE {path}"), &Value::Null).await;
            return Some("withdrawal");
        }
        members.insert(member.to_owned(), role);
        self.as_admin(&format!("PUT {path}?role={role}"), &Value::Null).await;
        Some("grant")
    }

    async fn create(&mut self) -> Option<&'static str> {
        let mut callers = self.callers.clone();
        callers.retain(|caller| self.model.access(caller.name, caller.proof).is_some());
        let (caller, team) = (self.pick(callers)?, format!("team:{}", self.pick_team()?));
        let access = self.model.access(caller.name, caller.proof)?;
        if self.model.objects.len() >= MAX_OBJECTS {
            return None;
        }
        let owner = self.pick([caller.name, caller.name, &team])?.to_owned();
        let kind = self.pick([Kind::Secret, Kind::Run])?;
        let name = format!("{:032x}", self.random.random::<u128>());
        // A personal secret is shared with the team.
        let mut allowed = BTreeSet::new();
        if kind == Kind::Secret && owner != team {
            allowed.insert(team.clone());
        }
        let line = match kind {
            Kind::Secret => {
                format!("PUT /secrets/{name}?allow={}", allowed.first().map_or("", String::as_str))
            }
            _ => format!("POST /run-async?triggerId={name}&jobId={name}"),
        };
        println!("  {line} for {owner}");
        let response = self.send(&caller, &owner, &line, Some(&self.run())).await;
        if !access.may_change(&owner) {
            assert_response(&response, 403, "requires the role");
            return None;
        }
        assert_ok(&response);
        self.model.objects.insert(name, Object { kind, owner, allowed });
        Some("creation")
    }

    /// Returns the request for an application run. The run stays waiting, because no node with Flink accepts jobs.
    fn run(&self) -> Value {
        json!({ "jarId": self.jar, "mode": "application" })
    }

    /// Creates a deployment of a random team that takes over the job of an existing run.
    async fn adopt(&mut self) -> Option<&'static str> {
        let (job, run) =
            self.pick(self.model.objects.clone().into_iter().filter(|(_, object)| object.kind == Kind::Run))?;
        let (team, name) = (self.pick_team()?, format!("of-{}", &job[..8]));
        let (owner, line) = (format!("team:{team}"), format!("PUT /deployments/{name}?adopt={job}"));
        make_adoptable(&self.cluster, &job).await;
        println!("  {line} for {owner}");
        let response =
            self.cluster.send_json(&format!("admin/{team}"), &line, &json!({ "run": self.run() })).await;
        if run.owner.starts_with("team:") && run.owner != owner {
            assert_response(&response, 409, "belongs to team");
            return Some("adoption from another team");
        }
        assert_ok(&response);
        for (name, kind) in [(job, Kind::AdoptedRun), (name, Kind::Deployment)] {
            self.model.objects.insert(name, Object { kind, owner: owner.clone(), allowed: BTreeSet::new() });
        }
        Some("adoption")
    }

    async fn transfer(&mut self) -> Option<&'static str> {
        let (from, team) = (self.pick_owner()?, self.pick_team()?);
        let to = format!("team:{team}");
        if to == from {
            return None;
        }
        self.as_admin(&format!("POST /teams/{team}/transfer?from={from}"), &Value::Null).await;
        for object in self.model.objects.values_mut().filter(|object| object.owner == from) {
            object.allowed.remove(&to);
            object.owner.clone_from(&to);
        }
        Some("transfer")
    }

    async fn delete_team(&mut self) -> Option<&'static str> {
        let team = self.pick_team()?;
        let (owner, line) = (format!("team:{team}"), format!("DELETE /teams/{team}"));
        if self.model.objects.values().any(|object| object.owner == owner) {
            assert_response(&self.cluster.call("admin", &line).await, 409, "still owns");
            return Some("rejected deletion of a team");
        }
        self.as_admin(&line, &Value::Null).await;
        self.model.teams.remove(team);
        for object in self.model.objects.values_mut() {
            object.allowed.remove(&owner);
        }
        Some("deletion of a team")
    }

    /// Takes a backup if there is none, and otherwise restores it. Only the restore counts as a step.
    async fn save_or_restore(&mut self) -> Option<&'static str> {
        let Some((snapshot, model)) = self.backup.take() else {
            self.backup = Some((self.cluster.kv.snapshot(), self.model.clone()));
            return None;
        };
        Box::pin(self.cluster.restore(&snapshot)).await;
        self.cluster.add_state_checker().await;
        self.model = model;
        self.end_sessions(|_| true);
        Some("restore")
    }

    /// Asserts that the cluster gives every caller and team exactly the access that the model does.
    async fn compare(&self) {
        // A restore prints the rights in its backup. A backup could follow any step, so that list must always match the
        // model.
        let now_ms = 0;
        let mut listed = records::rights::list(&self.cluster.kv.snapshot().into(), now_ms).unwrap();
        // The model has no entries for tokens or for the provider itself. `withdraw` is the command that ends a right.
        listed.retain(|right| !["token revoke", "sso disconnect"].contains(&right.withdraw));
        assert_eq!(listed.len(), self.model.rights().len(), "{listed:#?}");
        for (holder, text) in self.model.rights() {
            assert!(
                listed.iter().any(|entry| entry.holder == holder && entry.right.starts_with(&text)),
                "{holder}: {text}"
            );
        }
        for caller in &self.callers {
            let found = self.send(caller, NO_TEAM, "GET /whoami", None).await;
            let who = (caller.name, caller.proof);
            let Some(access) = self.model.access(caller.name, caller.proof) else {
                assert_eq!(found.status, 401, "{who:?}: {}", found.text);
                continue;
            };
            let teams = found.json.get("teams").cloned().unwrap_or(json!({}));
            assert_eq!(found.json["role"], json!(access.role), "{who:?}: {}", found.text);
            assert_eq!(teams, json!(access.teams), "{who:?}: {}", found.text);
            self.compare_objects(caller, &access).await;
        }
        // A team's run may use a secret only if the team owns it or is on its allow list, even if an admin submits the run.
        for (name, secret) in self.model.objects.iter().filter(|(_, object)| object.kind == Kind::Secret) {
            for team in self.model.teams.keys() {
                let mut run = self.run();
                let owner = format!("team:{team}");
                run["secretEnv"] = json!({ "A": name });
                let status = if secret.owner == owner || secret.allowed.contains(&owner) { 200 } else { 403 };
                assert_status(
                    &self.cluster.send_json(&format!("admin/{team}"), "POST /run-preview", &run).await,
                    status,
                );
            }
        }
    }

    async fn compare_objects(&self, caller: &Caller, access: &Access) {
        let mut lists = String::new();
        for line in ["GET /secrets", "GET /deployments", "GET /records?select=/job/,/run/"] {
            lists += &self.send(caller, NO_TEAM, line, None).await.text;
        }
        for (name, Object { kind, owner, .. }) in &self.model.objects {
            let may_read = self.model.may_read(access, owner);
            let who = (caller.name, caller.proof, owner);
            assert_eq!(lists.contains(name), may_read, "{who:?} lists {kind:?} {name}");
            let paths = match kind {
                Kind::Secret => vec![(None, format!("DELETE /secrets/{name}"))],
                Kind::Deployment => {
                    vec![(Some(format!("/deployments/{name}")), format!("DELETE /deployments/{name}"))]
                }
                Kind::Run | Kind::AdoptedRun => vec![
                    (Some(format!("/run-async/{name}")), format!("DELETE /run-async/{name}")),
                    (Some(format!("/jobs/{name}/creator")), format!("POST /jobs/{name}/snapshots")),
                ],
            };
            for (read, change) in paths {
                if let Some(path) = read {
                    let status = self.send(caller, NO_TEAM, &format!("GET {path}"), None).await.status;
                    assert_eq!(status, if may_read { 200 } else { 403 }, "{who:?} reads {path}");
                }
                // The handler rejects the unknown parameter with 400, so an authorized request changes nothing.
                let status = self.send(caller, NO_TEAM, &format!("{change}?probe=1"), None).await.status;
                assert_eq!(status, if access.may_change(owner) { 400 } else { 403 }, "{who:?}: {change}");
            }
        }
    }
}
