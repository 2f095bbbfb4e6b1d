//! Implements `metactl member`: lists and changes the store's membership.

use clap::{Args, Subcommand};
use ctl_client::{
    address::without_scheme,
    cli::Globals,
    client::members::Members,
    exit::{CommandResult, Failure, OK},
    show,
};
use etcd_api::pb::etcdserverpb as pb;
use installer::setup::{Location, members};
use serde_json::{Value, json};
use syntax::address::{host_port, strip_https};

const EXAMPLES: &str = "Examples:
  metactl member list
  metactl member add r4 --peer 10.0.0.4:2380     prints how to start it
  metactl member remove r2                       by name or id

A new member joins as a learner, and is promoted to a voter automatically once it has caught up.";

/// Manage the members of the store.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Member {
    /// List the members.
    List,
    /// Add a member, and print the command that starts its replica.
    Add(Add),
    /// Remove a member permanently. Its data directory cannot be used again.
    Remove {
        /// Member name, hexadecimal id, or peer address.
        member: String,
    },
    /// Change a member's peer address. Then start the replica at that address.
    Update {
        /// Member name, hexadecimal id, or peer address.
        member: String,
        /// New peer address.
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
    },
    /// Promote a learner to a voter.
    Promote {
        /// Member name, hexadecimal id, or peer address.
        member: String,
    },
}

/// The flags of `member add`.
#[derive(Debug, Args)]
pub(crate) struct Add {
    /// Name of the new replica (its node.name).
    name: String,
    /// Peer address at which the other replicas will reach it.
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// Keep the member a learner until `member promote`.
    #[arg(long)]
    learner: bool,
}

impl Member {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let members = Members::load(globals).await?;
        let store = &members.store;
        let (message, left) = match self {
            Self::List => return print(&members, globals),
            Self::Add(add) => return add.run(globals, &members).await,
            Self::Remove { member } => {
                let member = find(&members, &member)?;
                let request = pb::MemberRemoveRequest { id: member.id };
                let removed = store.call("member list", store.cluster().member_remove(request)).await?;
                (format!("member {} removed", named(member)), removed.members)
            }
            Self::Update { member, peer } => {
                let member = find(&members, &member)?;
                let request = pb::MemberUpdateRequest { id: member.id, peer_ur_ls: vec![peer_url(&peer)?] };
                let updated = store.call("member list", store.cluster().member_update(request)).await?;
                (format!("member {} updated", named(member)), updated.members)
            }
            Self::Promote { member } => {
                let member = find(&members, &member)?;
                let request = pb::MemberPromoteRequest { id: member.id };
                let promoted = store.call("member list", store.cluster().member_promote(request)).await?;
                (format!("member {} promoted", named(member)), promoted.members)
            }
        };
        let left: Vec<_> = left.iter().map(member_json).collect();
        show::result(globals, &json!({ "members": left }), message)
    }
}

impl Add {
    async fn run(&self, globals: &Globals, members: &Members) -> CommandResult {
        if members.all.iter().any(|member| member.name == self.name) {
            return Err(Failure::usage(format!(
                "a member named {} already exists: choose another name",
                self.name
            )));
        }
        let url = peer_url(&self.peer)?;
        let peer = without_scheme(&url);
        let request = pb::MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: self.learner };
        let added = members.store.call("member list", members.store.cluster().member_add(request)).await?;
        let member = added.member.unwrap_or_default();
        if globals.json() {
            show::json_line(&json!({ "member": member_json(&member) }))?;
            return Ok(OK);
        }
        show::line(format_args!("member {:x} added with peer address {peer}", member.id))?;
        let started = members.all.iter().filter(|member| !member.name.is_empty());
        let peers = started.filter_map(|member| Some(format!("{}={}", member.name, address(member)?)));
        let initial: Vec<_> = peers.chain([format!("{}={peer}", self.name)]).collect();
        eprintln!(
            "start the replica with an empty data directory, the other replicas' configuration and these overrides:\n  \
             metastored replica --config replica.toml --set node.name={} --set advertise.peer={} \\\n    \
             --set 'cluster.initial={}'",
            self.name,
            peer,
            initial.join(",")
        );
        Ok(OK)
    }
}

/// Finds a member by name, by hexadecimal id or by peer address. The store knows no name of a member that has not
/// started, so the cluster directory is asked for its address.
pub(super) fn find<'a>(members: &'a Members, text: &str) -> Result<&'a pb::Member, Failure> {
    // An empty variable must not select a member that has no name yet.
    let by_name = members.all.iter().find(|member| !text.is_empty() && member.name == text);
    let id = u64::from_str_radix(text.trim_start_matches("0x"), 16).ok();
    let at = |peer: &str| members.all.iter().find(|member| address(member) == Some(peer));
    let unstarted = || {
        let listed = members::listed(&Location::of_environment().path().ok()?).ok()?;
        at(&listed.iter().find(|it| it.name == text)?.second_address()?)
            .filter(|member| member.name.is_empty())
    };
    let found = by_name.or_else(|| members.all.iter().find(|member| Some(member.id) == id));
    let found = found.or_else(|| at(without_scheme(text))).or_else(unstarted);
    found.ok_or_else(|| {
        let label = |member: &pb::Member| match address(member).filter(|_| member.name.is_empty()) {
            Some(peer) => format!("{} (unstarted, at {peer})", named(member)),
            None => named(member),
        };
        let names: Vec<_> = members.all.iter().map(label).collect();
        Failure::not_found(format!("there is no member {text}; the members are {}", names.join(", ")))
    })
}

fn print(members: &Members, globals: &Globals) -> CommandResult {
    let objects: Vec<_> = members.all.iter().map(member_json).collect();
    let list = json!({ "header": show::header(members.header.as_ref()), "members": objects });
    let row = |member: &pb::Member| {
        let status = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            status.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    let rows: Vec<_> = members.all.iter().map(row).collect();
    show::rows(globals, &list, &["id", "status", "name", "peer-urls", "client-urls", "learner"], &rows)
}

fn member_json(member: &pb::Member) -> Value {
    json!({
        "ID": member.id, "name": member.name, "peerURLs": member.peer_ur_ls,
        "clientURLs": member.client_ur_ls, "isLearner": member.is_learner,
    })
}

fn named(member: &pb::Member) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id)
    } else {
        format!("{} ({:x})", member.name, member.id)
    }
}

/// Parses `--peer`. Not a clap parser, because scripts expect exit code 1 for a bad address.
fn peer_url(text: &str) -> Result<String, Failure> {
    let (scheme, address) = strip_https(text).map_or(("http", text), |address| ("https", address));
    let address =
        host_port(address, None).map_err(|error| Failure::failed(format!("--peer {text}: {error}")))?;
    Ok(format!("{scheme}://{address}"))
}

fn address(member: &pb::Member) -> Option<&str> {
    member.peer_ur_ls.first().map(|url| without_scheme(url))
}
