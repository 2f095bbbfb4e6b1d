//! Implements `metactl cluster unfreeze`: lists the unfinished work and the rights of a restored snapshot, and lifts
//! the freeze once the operator has decided about each.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CONFLICT, CommandResult, Failure, OK},
    show,
    store::Store,
};
use etcd_api::pb::etcdserverpb as pb;
use kv_client::Kv as _;
use kv_types::auth::ROOT;
use records::{
    Scope, View, commit,
    deployments::mark_restored,
    frozen,
    jobs::{Cancel, job as job_view},
    keys::{DeploymentKey, FrozenKey, JobKey, PackageKey, RunKey},
    record::{Job, PackageState, Phase},
    rights::{self, Right},
    tokens,
};
use serde_json::{Value, json};

use crate::site::{History, Site};

const ABOUT: &str = "\
A run that was accepted after the snapshot is unknown to the restored cluster, so submitting it again starts it again.
A run in the snapshot may have ended since. --resume restarts its job as after a node failure, subject to its restart
strategy. A job with restart strategy none fails, also if it was still queued, because its main() may have run since.
Stop the old cluster's nodes first: without a store, their jobs keep running for up to node.outage-timeout.
All sessions have ended. A token, a member, a role or a rule that was removed after the snapshot is back, and is listed.
Withdraw those again. The rest take effect only with --keep-tokens and --keep-rights. Until then, only admins are served.
A deployment's Flink application continues from the newest checkpoint in its state directory. A stateful deployment on
a session cluster goes on only if its job is still running. Otherwise either waits for you to name its state.
A schedule skips its due times since the snapshot, because they may have run, unless it sets catch-up-after-restore.";

const MISSED_NODES: &str = "a node of the old cluster that was not stopped keeps its jobs running, and this cluster \
    would start them a second time; if you cannot reach a node, stop all old dispatchers or wait for node.outage-timeout";

const REPLACED: &str = "the store was restored, and its deployment starts another job from the newest state";

/// The flags of `cluster unfreeze`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct Unfreeze {
    /// Continue the unfinished runs and jobs. The jobs are placed and started again, unless their restart strategy is none.
    #[arg(long)]
    resume: bool,
    /// Mark the unfinished jobs as FAILED, and fail their runs.
    #[arg(long, conflicts_with = "resume")]
    fail_unfinished: bool,
    /// Accept the snapshot's tokens again, including any that were revoked after it and that you have not revoked again.
    #[arg(long)]
    keep_tokens: bool,
    /// Revoke the snapshot's tokens. Those that were created since the restore stay.
    #[arg(long, conflicts_with = "keep_tokens")]
    revoke_tokens: bool,
    /// Confirm the other rights that --dry-run lists: store users, single sign-on, pipelines, teams and shared secrets.
    #[arg(long)]
    keep_rights: bool,
    /// List the unfinished work and the rights of the snapshot, and change nothing.
    #[arg(long, conflicts_with_all = ["resume", "fail_unfinished", "keep_tokens", "revoke_tokens", "keep_rights"])]
    dry_run: bool,
    /// How long the failed jobs' records are kept; 0 = forever. Pass the cluster's job.retention.
    #[arg(long, default_value = "7d", value_name = "TIME", value_parser = duration)]
    job_retention: Duration,
}

/// A run, job, deployment or package operation that was in progress when the snapshot was taken.
struct Unfinished {
    kind: &'static str,
    id: String,
    state: String,
    note: String,
}

/// The rights that wait for the operator's decision.
#[derive(Default)]
struct Review {
    /// The user and the id of each token of the snapshot.
    tokens: Vec<(String, String)>,
    /// The number of other rights.
    others: usize,
    listed: Vec<Right>,
}

impl Review {
    async fn load(globals: &Globals) -> Result<Self, Failure> {
        let view = globals.client().load(rights::scope().and_all::<FrozenKey>()).await?;
        let restored =
            tokens::list(&view)?.into_iter().filter(|(_, token)| frozen::is_restored(&view, token));
        let users = store_users(globals).await?;
        Ok(Self {
            tokens: restored.map(|(key, token)| (token.value.name, key.id)).collect(),
            others: rights::besides_tokens(&view)?.len() + users.len(),
            listed: [rights::list(&view, show::now_ms())?, users].concat(),
        })
    }
}

/// Lists the users of store authentication. `root` is not among them, because it cannot be deleted.
async fn store_users(globals: &Globals) -> Result<Vec<Right>, Failure> {
    let store = Store::connect(globals).await?;
    if !store.call("", store.auth().auth_status(pb::AuthStatusRequest {})).await?.enabled {
        return Ok(Vec::new());
    }
    let users = store.call("", store.auth().user_list(pb::AuthUserListRequest {})).await?.users;
    let right =
        |holder| Right { holder, right: "is a user of the store".to_owned(), withdraw: "user delete" };
    Ok(users.into_iter().filter(|name| name != ROOT).map(right).collect())
}

impl Unfreeze {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let view = globals
            .client()
            .load_live(
                Scope::default().and_all::<PackageKey>().and_all::<FrozenKey>().and_all::<DeploymentKey>(),
            )
            .await?;
        let Some((marker, frozen)) = frozen::frozen(&view)? else {
            return done(globals, &[], &[], "the cluster is not frozen: nothing to do");
        };
        let found = unfinished(&view)?;
        let mut review = self.review(globals).await?;
        if self.dry_run {
            return print(globals, true, &found, &review.listed).map(|()| OK);
        }
        if found.iter().any(|it| it.kind != "package") && !has_stopped_all_nodes(globals, &marker) {
            eprintln!("warning: {MISSED_NODES}");
        }
        let undecided = self.undecided(&found, &review, frozen.snapshot_revision);
        if !undecided.is_empty() {
            print(globals, true, &found, &review.listed)?;
            return Err(Failure::new(CONFLICT, format!("{}; nothing was changed", undecided.join("; "))));
        }
        if self.revoke_tokens {
            revoke(globals, &review.tokens).await?;
            review = Review::load(globals).await?;
        }
        let kv = globals.client().kv()?;
        globals.client().sync_clock().await;
        let revision = frozen.snapshot_revision;
        let mut reason =
            format!("the job was unfinished at revision {revision}, to which the store was restored");
        if !self.fail_unfinished {
            reason += "; its main() may have run since, and restart-strategy none starts it at most once";
        }
        mark_deployments(&kv).await.map_err(|failure| Failure::of_plan(failure, "cluster status"))?;
        self.fail(&kv, &view, &reason).await?;
        let marked = records::schedules::mark_all_restored(&kv, show::now_ms()).await;
        marked.map_err(|failure| Failure::of_plan(failure, "cluster status"))?;
        let written = commit(&kv, &Scope::default().and_all::<FrozenKey>(), frozen::unfreeze).await;
        written.map_err(|failure| Failure::of_plan(failure, "cluster status"))?;
        done(globals, &found, &review.listed, "the cluster is unfrozen: dispatchers and nodes can register")
    }

    async fn review(&self, globals: &Globals) -> Result<Review, Failure> {
        match Review::load(globals).await {
            // A store user may lack the right to read them.
            Err(failure) if failure.is_about_access() => {
                let is_needed = !(self.dry_run || (self.keep_tokens && self.keep_rights));
                if is_needed {
                    return Err(failure.with_note(
                        "the snapshot's rights cannot be listed: use an admin's credential, or pass --keep-tokens and \
                         --keep-rights",
                    ));
                }
                eprintln!("warning: failed to list the snapshot's tokens, teams and rules: {failure}");
                Ok(Review::default())
            }
            review => review,
        }
    }

    /// Describes each decision for which no flag is given.
    fn undecided(&self, found: &[Unfinished], review: &Review, snapshot_revision: i64) -> Vec<String> {
        let mut undecided = Vec::new();
        let in_flight = found.iter().filter(|it| matches!(it.kind, "run" | "job")).count();
        if in_flight > 0 && !self.resume && !self.fail_unfinished {
            undecided.push(format!(
                "{in_flight} runs and jobs were unfinished at the snapshot's revision {snapshot_revision}: pass --resume \
                 to continue them, or --fail-unfinished to fail them"
            ));
        }
        if !review.tokens.is_empty() && !self.keep_tokens && !self.revoke_tokens {
            undecided.push(format!(
                "the snapshot has {} tokens, which may have been revoked since: pass --keep-tokens to accept them again, \
                 or --revoke-tokens to revoke them",
                review.tokens.len()
            ));
        }
        if review.others > 0 && !self.keep_rights {
            undecided.push(format!(
                "the snapshot grants {} rights through store users, teams, sso or shared secrets, which may have been \
                 withdrawn since: withdraw those again, and pass --keep-rights to confirm the rest",
                review.others
            ));
        }
        undecided
    }

    async fn fail(&self, kv: &kv_client::EtcdKv, view: &View, reason: &str) -> Result<(), Failure> {
        let jobs = view.all::<JobKey>()?;
        let fails = |job: &Job| {
            let is_given_up =
                self.fail_unfinished || frozen::may_have_started(job) || frozen::is_replaced(job);
            is_given_up && !job.state.is_terminal()
        };
        let mut jobs = jobs.into_iter().filter(|(_, job)| fails(job)).peekable();
        if jobs.peek().is_none() {
            return Ok(());
        }
        let check_command = "job list";
        let of_store = |error| Failure::of_plan(records::Failure::Store(error), check_command);
        let retention = match self.job_retention {
            Duration::ZERO => 0,
            keep => kv.lease_grant(0, keep).await.map_err(of_store)?.id,
        };
        let now_ms = show::now_ms();
        for (JobKey { job }, record) in jobs {
            let reason = if frozen::is_replaced(&record) { REPLACED } else { reason };
            let scope = Scope::default().and_job(&job).and_nodes();
            let request = Cancel { job, reason: reason.to_owned(), retention, now_ms };
            let ended = commit(kv, &scope, |view| frozen::give_up(view, &request)).await;
            ended.map_err(|failure| Failure::of_plan(failure, check_command))?;
        }
        Ok(())
    }
}

/// True if the restore that has made this cluster has reached every host of the old one.
fn has_stopped_all_nodes(globals: &Globals, marker: &FrozenKey) -> bool {
    let history = Site::of_context(globals).and_then(|(site, _)| History::read(&site.directory?).ok());
    history.and_then(|history| history.without_old_nodes).is_some_and(|id| FrozenKey::new(&id) == *marker)
}

/// Keeps each deployment from starting a job on the restored state, which may be older than its last savepoint.
async fn mark_deployments(kv: &kv_client::EtcdKv) -> Result<(), records::Failure> {
    let (view, now_ms) = (View::load(kv, Scope::default().and_all::<DeploymentKey>()).await?, show::now_ms());
    for key in view.keys::<DeploymentKey>()? {
        commit(kv, &Scope::default().and_key(&key), |view| mark_restored(view, &key, now_ms)).await?;
    }
    Ok(())
}

/// Revokes tokens while the cluster is still frozen, so that none is accepted in between.
async fn revoke(globals: &Globals, restored: &[(String, String)]) -> Result<(), Failure> {
    let kv = globals.client().kv()?;
    for (name, id) in restored {
        let revoked = commit(&kv, &tokens::scope_of(name), |view| tokens::revoke(view, name, Some(id))).await;
        revoked.map_err(|failure| Failure::of_plan(failure, "token list"))?;
    }
    eprintln!("revoked {} tokens of the snapshot", restored.len());
    Ok(())
}

/// Lists the runs and jobs that have not ended, the deployments, and the packages that are being created or removed.
fn unfinished(view: &View) -> Result<Vec<Unfinished>, Failure> {
    let mut found = Vec::new();
    for (key, run) in view.all::<RunKey>()?.into_iter().filter(|(_, run)| run.phase != Phase::Completed) {
        let state = show::word(&run.phase);
        found.push(Unfinished { kind: "run", id: key.trigger.to_string(), state, note: run.job.to_string() });
    }
    for (key, _) in view
        .all::<JobKey>()?
        .into_iter()
        .filter(|(_, job)| !job.state.is_terminal() && !job.kind.is_auxiliary())
    {
        let Some(seen) = job_view(view, &key.job)? else { continue };
        let at_most_once =
            if seen.job.spec.may_move() { "" } else { "; restart strategy none: never started again" };
        let owner =
            seen.job.membership.as_ref().map(|member| format!(" of deployment {}", member.deployment));
        let owner = owner.unwrap_or_default();
        let note = format!("{}{owner} (attempt {}{at_most_once})", seen.job.spec.name, seen.job.attempt);
        let state = seen.state().as_str().to_owned();
        found.push(Unfinished { kind: "job", id: seen.id.to_string(), state, note });
    }
    for (key, record) in view.all::<DeploymentKey>()? {
        let (state, note) = (record.status().as_str().to_owned(), record.describe_restore().to_owned());
        found.push(Unfinished { kind: "deployment", id: key.name, state, note });
    }
    for (key, package) in
        view.all::<PackageKey>()?.into_iter().filter(|(_, package)| package.state != PackageState::Ready)
    {
        let state = package.state.as_str().to_owned();
        found.push(Unfinished { kind: "package", id: key.package.to_string(), state, note: String::new() });
    }
    Ok(found)
}

fn print(globals: &Globals, frozen: bool, found: &[Unfinished], rights: &[Right]) -> Result<(), Failure> {
    if globals.json() {
        let list = found.iter().map(|it| json!({ "kind": it.kind, "id": it.id, "state": it.state }));
        show::json_line(
            &json!({ "frozen": frozen, "unfinished": list.collect::<Vec<Value>>(), "rights": rights }),
        )?;
        return Ok(());
    }
    if !found.is_empty() {
        let row =
            |it: &Unfinished| vec![it.kind.to_owned(), it.id.clone(), it.state.clone(), it.note.clone()];
        show::table(&["kind", "id", "state", "note"], &found.iter().map(row).collect::<Vec<_>>())?;
    }
    if !rights.is_empty() {
        let row = |it: &Right| vec![it.holder.clone(), it.right.clone(), it.withdraw.to_owned()];
        show::table(&["holder", "right", "withdraw-with"], &rights.iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(())
}

fn done(globals: &Globals, found: &[Unfinished], rights: &[Right], text: &str) -> CommandResult {
    print(globals, false, found, rights)?;
    eprintln!("{text}");
    Ok(OK)
}
