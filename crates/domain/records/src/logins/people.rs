//! Ties a name to one account at the provider, and keeps that account's groups.

use kv_client::TypedKey as _;

use super::claims::{Account, MAX_VALUE_BYTES};
use super::sessions::Identity;
use super::settings::provider_key;
use crate::keys::{
    DeploymentKey, JarKey, JobKey, LoginRuleKey, PackageKey, QuotaKey, ScheduleKey, SecretKey, TokenKey,
};
use crate::ownership::{Owned as _, OwnedKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Attested, LoginUser, Person, ProviderSettings, UserRole};
use crate::rejection::Rejection;
use crate::teams::{self, Teams};
use crate::tokens::check_user_name;
use crate::users::{self, Credential, FIRST_ADMIN};
use crate::view::{Scope, View};

/// With this many records of users, no further person can sign in.
pub const MAX_PEOPLE: i64 = 50_000;
/// Of a person whose groups are larger, only those are kept that have a role or are in a team.
const MAX_GROUPS_BYTES: usize = 64 << 10;

/// Returns the name of a person who signs in for the first time. An address is in lower case, unless there are already
/// rights or objects under the provider's spelling. Scope: a dispatcher's watch cache.
pub fn first_spelling(cache: &View, name: &str) -> Result<String, Rejection> {
    fn owns<K: OwnedKey>(cache: &View, name: &str) -> Result<bool, Rejection> {
        Ok(cache.all::<K>()?.iter().any(|(_, record)| record.value.owned_by() == Some(name)))
    }
    let lower = users::key(name).name;
    let keeps_spelling = lower == name
        || Teams::of(cache)?.iter().any(|(_, team)| team.members.contains_key(name))
        || cache.created_at(&QuotaKey { user: name.into() })?.is_some()
        || cache.all::<SecretKey>()?.iter().any(|(_, secret)| secret.allowed.contains(name))
        || owns::<SecretKey>(cache, name)?
        || owns::<DeploymentKey>(cache, name)?
        || owns::<ScheduleKey>(cache, name)?
        || owns::<JarKey>(cache, name)?
        || owns::<PackageKey>(cache, name)?
        || owns::<JobKey>(cache, name)?;
    Ok(if keeps_spelling { name.to_owned() } else { lower })
}

/// Selects the input of [`record_login`].
pub fn login_scope(name: &str) -> Scope {
    teams::scope()
        .and_key(&users::key(name))
        .and_key(&LoginRuleKey { user: name.into() })
        .and_all::<TokenKey>()
}

/// Ties the name to the account, and replaces its groups. The result is the new session's identity, or why the person
/// gets none. A person who has lost all groups gets none, and loses them in older sessions too. Scope: [`login_scope`].
pub fn record_login(
    view: &View,
    settings: &ProviderSettings,
    account: &Account,
) -> Result<Plan<Result<Identity, String>>, Rejection> {
    let (name, key, teams) = (&account.name, users::key(&account.name), Teams::of(view)?);
    let before = view.get(&key)?.map(|stored| stored.value).unwrap_or_default();
    if let Some(conflict) = conflict(view, &before, &settings.issuer, account)? {
        return Ok(Plan::already(Err(conflict)));
    }
    let (mut groups, in_teams) = (account.groups.clone(), teams.groups());
    let is_too_large = |groups: &[String]| groups.iter().map(String::len).sum::<usize>() > MAX_GROUPS_BYTES;
    if is_too_large(&groups) {
        groups.retain(|group| in_teams.contains(group.as_str()) || settings.roles.contains_key(group));
    }
    if is_too_large(&groups) {
        let text = format!("the names of your groups that have a role exceed {MAX_GROUPS_BYTES} bytes");
        return Ok(Plan::already(Err(text)));
    }
    let outcome = match teams.role_of(name, &groups, settings.role_of(&groups)) {
        None if before.person.is_none() => return Ok(Plan::already(Err(no_role(settings, account)))),
        None => Err(no_role(settings, account)),
        Some(role) => Ok(identity(settings, account, role)),
    };
    let person = Person {
        name: name.clone(),
        issuer: settings.issuer.clone(),
        subject: account.subject.clone(),
        groups_claim: settings.groups_claim.clone(),
        groups,
        extra: before.person.as_ref().map(|person| person.extra.clone()).unwrap_or_default(),
    };
    let user = LoginUser { person: Some(person), ..before.clone() };
    let write = |txn: TxnBuilder| {
        let txn = txn.if_unchanged_since(view, &key).if_unchanged_since(view, &LoginRuleKey::new(name));
        txn.if_none_modified_since(TokenKey::PREFIX, view.revision()).put(&key, &user)
    };
    Ok(TxnBuilder::new().when(user != before, write).returning(outcome))
}

fn identity(settings: &ProviderSettings, account: &Account, role: UserRole) -> Identity {
    let attested = Attested {
        is_pipeline: false,
        subject: account.subject.clone(),
        audience: settings.client_id.clone(),
        claims: [(settings.user_claim.clone(), account.name.clone())].into(),
        extra: Default::default(),
    };
    Identity { user: account.name.clone(), role, attested }
}

/// Returns why the account may not have the name.
fn conflict(
    view: &View,
    user: &LoginUser,
    issuer: &str,
    account: &Account,
) -> Result<Option<String>, Rejection> {
    let Account { name, subject, .. } = account;
    let holder =
        if user.person.as_ref().is_some_and(|person| person.issuer != issuer || person.subject != *subject) {
            "another account that has signed in before".to_owned()
        } else if let Some(credential) = other_credential(view, user, name)? {
            format!("a {credential}")
        } else {
            return Ok(None);
        };
    Ok(Some(format!(
        "the name {name} belongs to {holder}; if it is yours, ask an admin to run: metactl sso link {} --subject={}",
        syntax::shell::quote(name),
        syntax::shell::quote(subject)
    )))
}

fn other_credential<'a>(
    view: &View,
    user: &'a LoginUser,
    name: &String,
) -> Result<Option<&'a str>, Rejection> {
    Ok(if user.linked {
        None
    } else if name == FIRST_ADMIN {
        Some(Credential::Certificate.as_str())
    } else if view.created_at(&LoginRuleKey::new(name))?.is_some() {
        Some(Credential::Pipeline.as_str())
    } else if view.all::<TokenKey>()?.iter().any(|(_, token)| users::key(&token.name) == users::key(name)) {
        Some(Credential::Token.as_str())
    } else {
        user.reserved_by()
    })
}

fn no_role(settings: &ProviderSettings, Account { name, groups, .. }: &Account) -> String {
    let detail = match groups.first() {
        Some(group) => format!("has {} group(s), such as {group:?}", groups.len()),
        None => "has no groups: an admin may have to set --scopes or --groups-claim of metactl sso connect"
            .to_owned(),
    };
    format!("{name} has no role and is in no team; the claim {:?} {detail}", settings.groups_claim)
}

/// Lets a person share a name with other credentials. With `subject`, only that account at the provider gets the name,
/// which stays closed to other credentials if none has it yet. It also repairs a damaged record. Scope: the provider and
/// [`login_scope`].
pub fn link(view: &View, name: &str, subject: Option<&str>) -> Result<Plan<()>, Rejection> {
    check_user_name(name)?;
    let key = users::key(name);
    let before = if view.is_damaged(&key)? { None } else { view.get(&key)? };
    let mut user = before.map(|stored| stored.value).unwrap_or_default();
    let is_shared = subject.is_none() || other_credential(view, &user, &name.to_owned())?.is_some();
    user.linked |= is_shared;
    if let Some(subject) = subject {
        if !(1..=MAX_VALUE_BYTES).contains(&subject.len()) {
            return Err(Rejection::bad_request(format!("subject: expected 1 to {MAX_VALUE_BYTES} bytes")));
        }
        let missing =
            || Rejection::wrong_state("the cluster has no identity provider: first run metactl sso connect");
        let issuer = view.get(&provider_key())?.ok_or_else(missing)?.value.settings.known.issuer;
        if user.person.as_ref().is_none_or(|person| person.issuer != issuer || person.subject != subject) {
            let name = user.person.map_or_else(|| name.to_owned(), |person| person.name);
            user.person = Some(Person { name, issuer, subject: subject.to_owned(), ..Person::default() });
        }
    }
    Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &user).returning(()))
}

/// Unties a name from its account and ends its link, so that the next account that signs in under it gets it.
/// Scope: [`users::scope`].
pub fn forget(view: &View, name: &str) -> Result<Plan<()>, Rejection> {
    let key = users::key(name);
    let Some(stored) = view.get(&key)? else { return Ok(Plan::already(())) };
    let txn = TxnBuilder::new().if_unchanged(&key, &stored);
    let user = LoginUser { person: None, linked: false, ..stored.value };
    Ok(if user == LoginUser::default() { txn.delete(&key) } else { txn.put(&key, &user) }.returning(()))
}
