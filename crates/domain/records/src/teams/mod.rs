//! Creates and changes teams, and says what they allow a user.
//!
//! A team owns a record by a field of that record ([`crate::ownership`]). Its own record has only its members, so a
//! change of membership rewrites nothing else.

mod transfer;

use std::collections::{BTreeMap, BTreeSet};

pub use self::transfer::{Transfer, disallow, find};
use crate::audience::Audience;
use crate::keys::{QuotaKey, TeamKey};
use crate::ownership::{TeamRights, team_owner};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{GROUP_PREFIX, Team, UserRole};
use crate::rejection::Rejection;
use crate::tokens::check_user_name;
use crate::view::{Scope, View};

pub use crate::tokens::check_team_name as check_name;

/// Every request of a user is compared with all teams.
const MAX_TEAMS: usize = 1000;
const MAX_MEMBERS: usize = 500;
const MAX_GROUP_BYTES: usize = 256;

/// Selects the input of every function in this module.
pub fn scope() -> Scope {
    Scope::default().and_all::<TeamKey>()
}

/// Validates the name of a provider's group.
pub(crate) fn check_group(group: &str) -> Result<(), Rejection> {
    if (1..=MAX_GROUP_BYTES).contains(&group.len())
        && group == group.trim()
        && !group.contains(char::is_control)
    {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "a group's name has 1 to {MAX_GROUP_BYTES} bytes, without control characters or spaces at its ends"
    )))
}

/// Returns why no provider has a group of this name. `spell` writes a group as the user must.
pub(crate) fn group_mistake(group: &str, spell: impl Fn(&str) -> String) -> Option<String> {
    if group.ends_with('*') {
        return Some(format!("{group:?} is not matched as a wildcard: name each group"));
    }
    // The names from LDAP and the display names of groups can have commas too.
    let is_list = group.contains(',') && !group.contains(['=', ' ']);
    let meant =
        group.split(|it| is_list && it == ',').map(|name| spell(name.trim_start_matches(GROUP_PREFIX)));
    (is_list || group.starts_with(GROUP_PREFIX)).then(|| {
        format!(
            "{group:?} is taken as the name of one group: write {}",
            meant.collect::<Vec<_>>().join(" and ")
        )
    })
}

/// Like [`group_mistake`], for a member of a team.
pub(crate) fn member_mistake(member: &str) -> Option<String> {
    group_mistake(member.strip_prefix(GROUP_PREFIX)?, |group| format!("{GROUP_PREFIX}{group}"))
}

/// The error for a team that does not exist.
pub fn missing(name: &str) -> Rejection {
    Rejection::not_found(format!("there is no team {name}; see metactl team list"))
}

/// Creates a team, or changes whether it is private. It also repairs a damaged record, which loses its members.
pub fn put(view: &View, name: &str, private: Option<bool>) -> Result<Plan<()>, Rejection> {
    check_name(name)?;
    let key = TeamKey { name: name.into() };
    let is_damaged = view.is_damaged(&key)?;
    let before = if is_damaged { None } else { view.get(&key)?.map(|stored| stored.value) };
    if view.created_at(&key)?.is_none() && view.keys::<TeamKey>()?.len() >= MAX_TEAMS {
        return Err(Rejection::wrong_state(format!(
            "the cluster has its limit of {MAX_TEAMS} teams: delete one"
        )));
    }
    let mut team = before.clone().unwrap_or(Team { private: is_damaged, ..Team::default() });
    team.private = private.unwrap_or(team.private);
    Ok(TxnBuilder::new()
        .when(before.as_ref() != Some(&team), |txn| txn.if_unchanged_since(view, &key).put(&key, &team))
        .returning(()))
}

/// Gives a user or a `group:NAME` a role in a team, or without one removes that member.
pub fn set_member(
    view: &View,
    name: &str,
    member: &str,
    role: Option<UserRole>,
) -> Result<Plan<()>, Rejection> {
    member.strip_prefix(GROUP_PREFIX).map_or_else(|| check_user_name(member), check_group)?;
    let key = TeamKey { name: name.into() };
    let stored = view.get(&key)?.ok_or_else(|| missing(name))?;
    let mut team = stored.value.clone();
    if let Some(mistake) = member_mistake(member)
        && role.is_some()
        && !team.members.contains_key(member)
    {
        return Err(Rejection::bad_request(mistake));
    }
    match role {
        Some(role) => team.members.insert(member.to_owned(), role),
        None => team.members.remove(member),
    };
    if team.members.len() > MAX_MEMBERS {
        let text = format!("team {name} has its limit of {MAX_MEMBERS} members: add a group in their place");
        return Err(Rejection::wrong_state(text));
    }
    Ok(TxnBuilder::new()
        .when(team != stored.value, |txn| txn.if_unchanged(&key, &stored).put(&key, &team))
        .returning(()))
}

/// Deletes a team and its quota. The caller has checked that it owns nothing.
pub fn delete(view: &View, name: &str) -> Result<Plan<()>, Rejection> {
    let (key, quota) = (TeamKey { name: name.into() }, QuotaKey { user: team_owner(name) });
    let exists = view.created_at(&key)?.is_some();
    Ok(TxnBuilder::new()
        .when(exists, |txn| txn.if_unchanged_since(view, &key).delete(&key).delete(&quota))
        .returning(()))
}

/// All teams as of one view. One whose record is unreadable is private, and has no members.
#[derive(Debug, Clone, Default)]
pub struct Teams(BTreeMap<String, Team>);

impl Teams {
    /// Parses the teams of a view.
    pub fn of(view: &View) -> Result<Self, Rejection> {
        let read = |key: TeamKey| {
            let team = view.readable(&key)?.map(|stored| stored.value);
            Ok((key.name, team.unwrap_or(Team { private: true, ..Team::default() })))
        };
        view.keys::<TeamKey>()?.into_iter().map(read).collect::<Result<_, Rejection>>().map(Self)
    }

    /// Returns the team with this name.
    pub fn get(&self, name: &str) -> Option<&Team> {
        self.0.get(name)
    }

    /// Iterates over the teams in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Team)> {
        self.0.iter()
    }

    /// True if the cluster has no team.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the groups that are members of any team.
    pub fn groups(&self) -> BTreeSet<&str> {
        let members = self.0.values().flat_map(|team| team.members.keys());
        members.filter_map(|member| member.strip_prefix(GROUP_PREFIX)).collect()
    }

    /// Returns a person's role in the cluster: that of their groups, or else viewer if they are in any team.
    pub fn role_of(&self, user: &str, groups: &[String], of_groups: Option<UserRole>) -> Option<UserRole> {
        let is_member = || !self.rights_of(user, groups, UserRole::Viewer).roles.is_empty();
        of_groups.or_else(|| is_member().then_some(UserRole::Viewer))
    }

    /// Returns what the teams allow a user with this role in the cluster. Of several roles in a team, the highest applies.
    pub fn rights_of(&self, user: &str, groups: &[String], role: UserRole) -> TeamRights {
        // The name in a certificate can have any form.
        let own = (!user.starts_with(GROUP_PREFIX)).then(|| user.to_owned());
        let names: BTreeSet<_> =
            groups.iter().map(|group| format!("{GROUP_PREFIX}{group}")).chain(own).collect();
        let role_in = |team: &Team| {
            if names.len() < team.members.len() {
                names.iter().filter_map(|name| team.members.get(name)).max().copied()
            } else {
                team.members.iter().filter(|(member, _)| names.contains(*member)).map(|(_, role)| *role).max()
            }
        };
        let roles: BTreeMap<_, _> =
            self.iter().filter_map(|(name, team)| role_in(team).map(|role| (name.clone(), role))).collect();
        let private = || self.iter().filter(|(_, team)| team.private).map(|(name, _)| name.clone());
        let hidden = private().filter(|name| role != UserRole::Admin && !roles.contains_key(name)).collect();
        TeamRights {
            audience: Audience::except(hidden),
            outsiders: Audience::except(private().collect()),
            is_viewer: role == UserRole::Viewer,
            roles,
        }
    }
}
