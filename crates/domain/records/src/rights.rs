//! Lists the rights that the store grants, for the review after a restore, and finds those that miss their target.

use serde::Serialize;

use crate::keys::{
    DeploymentKey, LoginRuleKey, LoginUserKey, PackageKey, QuotaKey, ScheduleKey, SecretKey, TeamKey,
    TokenKey,
};
use crate::logins::{self, provider_key, provider_mistake, rule_mistake};
use crate::migrations::{kept_package_warning, visit_owner_rights};
use crate::ownership::{TEAM_PREFIX, team_owner};
use crate::record::GROUP_PREFIX;
use crate::rejection::Rejection;
use crate::teams::{Teams, member_mistake};
use crate::view::{Scope, View};
use crate::{secrets, tokens, users};

/// Something that a user or a group may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Right {
    /// The user, the group or the team that has it.
    pub holder: String,
    /// What it allows, and through which record.
    pub right: String,
    /// The subcommand of `metactl` that withdraws it.
    pub withdraw: &'static str,
}

/// Selects the input of [`list`] and [`warnings`].
pub fn scope() -> Scope {
    let named = logins::scope().and_all::<TeamKey>().and_all::<TokenKey>().and_all::<LoginUserKey>();
    named
        .and_all::<SecretKey>()
        .and_all::<QuotaKey>()
        .and_all::<DeploymentKey>()
        .and_all::<ScheduleKey>()
        .and_all::<PackageKey>()
}

/// Lists every right that an admin can withdraw, but for sessions and certificates.
pub fn list(view: &View, now_ms: u64) -> Result<Vec<Right>, Rejection> {
    let valid = tokens::list(view)?.into_iter().filter(|(_, token)| !token.is_expired(now_ms));
    let of_tokens = valid.map(|(key, token)| Right {
        right: format!("{} with token {}", token.role, key.id),
        holder: token.value.name,
        withdraw: "token revoke",
    });
    Ok(of_tokens.chain(besides_tokens(view)?).collect())
}

/// Lists the rights of single sign-on, of teams, and to the secrets and packages of others.
pub fn besides_tokens(view: &View) -> Result<Vec<Right>, Rejection> {
    let mut rights = Vec::new();
    let mut add = |holder: &str, right: String, withdraw| {
        rights.push(Right { holder: holder.to_owned(), right, withdraw })
    };
    if let Some(provider) = view.readable(&provider_key())? {
        add(&provider.settings.issuer, "signs people in".to_owned(), "sso disconnect");
        for (group, role) in &provider.settings.roles {
            add(&format!("{GROUP_PREFIX}{group}"), format!("{role} of the cluster"), "sso connect");
        }
    }
    for (key, rule) in view.all::<LoginRuleKey>()? {
        let rule = &rule.settings;
        let claims: Vec<_> = rule.claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
        add(
            &key.user,
            format!("{} as a pipeline of {} with {}", rule.role, rule.issuer, claims.join(", ")),
            "sso untrust",
        );
    }
    for (key, user) in view.all::<LoginUserKey>()? {
        let link = if user.linked { ", linked to the name's other credentials" } else { "" };
        match &user.person {
            Some(person) => {
                add(&person.name, format!("signs in as subject {}{link}", person.subject), "sso forget")
            }
            None if user.linked => add(&key.name, format!("signs in as any subject{link}"), "sso forget"),
            None => {}
        }
    }
    for (name, team) in Teams::of(view)?.iter() {
        if !team.private {
            add("every viewer", format!("reads what team {name} owns"), "team create --private");
        }
        for (member, role) in &team.members {
            add(member, format!("{role} of team {name}"), "team remove");
        }
    }
    for (name, owner) in allowed(view)? {
        add(&owner, format!("uses secret {name}"), "secret put --allow");
    }
    visit_owner_rights(view, |object, rights| {
        for package in rights.kept_packages() {
            add(&object, format!("uses the private package {}", package.id), "icp remove --force");
        }
        Ok(())
    })?;
    Ok(rights)
}

/// Returns each secret of a user or a team with each owner that it allows.
fn allowed(view: &View) -> Result<Vec<(String, String)>, Rejection> {
    let mut pairs = Vec::new();
    for (key, secret) in view.all::<SecretKey>()? {
        if secrets::check_name(&key.name).is_ok() {
            pairs.extend(secret.allowed.iter().map(|owner| (key.name.clone(), owner.clone())));
        }
    }
    Ok(pairs)
}

/// Selects the input of [`Names`] for these users.
pub fn names_scope<'a>(names: impl IntoIterator<Item = &'a String>) -> Scope {
    logins::rights_scope(names).and_all::<TeamKey>().and_all::<TokenKey>()
}

/// Tells the name of a user from a name that was meant for someone else.
pub struct Names<'a> {
    view: &'a View,
    teams: Teams,
    with_token: Vec<String>,
}

impl<'a> Names<'a> {
    /// Scope: [`names_scope`].
    pub fn of(view: &'a View) -> Result<Self, Rejection> {
        let with_token = view.all::<TokenKey>()?.into_iter().map(|(_, token)| token.value.name).collect();
        Ok(Self { view, teams: Teams::of(view)?, with_token })
    }

    fn is_known(&self, name: &String) -> Result<bool, Rejection> {
        let has_record = self.view.readable(&users::key(name))?.is_some_and(|user| match &user.person {
            Some(person) => person.name == *name,
            None => true,
        });
        let has_rule = self.view.created_at(&LoginRuleKey::new(name))?.is_some();
        Ok(has_record || has_rule || name == users::FIRST_ADMIN || self.with_token.contains(name))
    }

    /// Returns the remedy if no login has an address with these capitals.
    pub fn address_mistake(&self, name: &String) -> Result<Option<String>, Rejection> {
        let has_provider = self.view.created_at(&provider_key())?.is_some();
        if !has_provider || name.starts_with(GROUP_PREFIX) || self.is_known(name)? {
            return Ok(None);
        }
        let key = users::key(name);
        Ok(match self.view.readable(&key)?.and_then(|user| user.value.person) {
            Some(person) => Some(format!("names are case-sensitive: write {}", person.name)),
            None => (key.name != *name)
                .then(|| format!("a login has its address in lower case: write {}", key.name)),
        })
    }

    /// Returns the remedy if the holder of a quota, or the user of a secret, is misspelt.
    pub fn owner_mistake(&self, name: &String) -> Result<Option<String>, Rejection> {
        if self.teams.get(name).is_some() && !self.is_known(name)? {
            return Ok(Some(format!("{name} is a team, and no known user: write {}", team_owner(name))));
        }
        self.address_mistake(name)
    }

    /// Returns a hint if a member seems to be a group. A user of that name may still be created.
    pub fn member_doubt(&self, member: &String) -> Result<Option<String>, Rejection> {
        let Some(provider) = self.view.readable(&provider_key())? else { return Ok(None) };
        let cannot_be_a_person = provider.settings.user_claim == "email" && !member.contains(['@', ':']);
        let seems_a_group = cannot_be_a_person
            || provider.settings.roles.contains_key(member)
            || self.teams.groups().contains(member.as_str());
        Ok((seems_a_group && !self.is_known(member)?).then(|| {
            format!(
                "no user {member} is known yet: for a group of the provider, write {GROUP_PREFIX}{member}"
            )
        }))
    }
}

/// Returns a warning for each stored setting that matches no one or too many, and for each person who cannot sign in.
pub fn warnings(view: &View) -> Result<Vec<String>, Rejection> {
    let (names, mut warnings) = (Names::of(view)?, Vec::new());
    let mut add = |place: &str, mistake: Option<String>| {
        warnings.extend(mistake.map(|text| format!("{place}: {text}")))
    };
    let provider = view.readable(&provider_key())?.map(|stored| stored.value.settings.known);
    add("the roles of sso connect", provider.as_ref().and_then(provider_mistake));
    for (key, rule) in view.all::<LoginRuleKey>()? {
        add(&format!("the rule of pipeline {}", key.user), rule_mistake(&rule.settings));
    }
    for (name, team) in names.teams.iter() {
        for member in team.members.keys() {
            add(&format!("team {name}"), member_mistake(member));
        }
    }
    let quotas =
        view.keys::<QuotaKey>()?.into_iter().map(|key| (format!("the quota {}", key.user), key.user));
    let secrets =
        allowed(view)?.into_iter().map(|(name, owner)| (format!("the users of secret {name}"), owner));
    for (place, owner) in quotas.chain(secrets) {
        let missing = owner.strip_prefix(TEAM_PREFIX).filter(|team| names.teams.get(team).is_none());
        add(&place, missing.map(|team| format!("there is no team {team}")).or(names.owner_mistake(&owner)?));
    }
    visit_owner_rights(view, |object, rights| {
        add(&format!("{object} cannot start its next job"), rights.missing(view)?);
        for package in rights.kept_packages() {
            add(&object, Some(kept_package_warning(package)));
        }
        Ok(())
    })?;
    let mut of_other_issuers = Vec::new();
    for (key, user) in view.all::<LoginUserKey>()? {
        let Some(person) = &user.person else { continue };
        add(&format!("user {}", key.name), user.reserved_by().map(name_conflict));
        if provider.as_ref().is_some_and(|provider| provider.issuer != person.issuer) {
            of_other_issuers.push(person.issuer.clone());
        }
    }
    of_other_issuers.sort();
    of_other_issuers.dedup();
    warnings.extend(of_other_issuers.iter().map(|issuer| other_issuer(issuer)));
    Ok(warnings)
}

fn name_conflict(credential: &str) -> String {
    format!("the person cannot sign in, because a {credential} has the name: see metactl sso link")
}

/// Warns that people cannot sign in after a change of the provider.
pub fn other_issuer(issuer: &str) -> String {
    format!(
        "people who have signed in at {issuer} cannot use their names at the new provider: if it gives each name to the \
         same person, run metactl sso forget --issuer {issuer}"
    )
}
