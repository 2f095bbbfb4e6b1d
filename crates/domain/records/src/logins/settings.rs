//! Validates and stores the identity provider and the rules for CI systems.

use super::spelling::{provider_mistake, rule_mistake};
use crate::keys::{LoginProviderKey, LoginRuleKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{LoginProvider, LoginRule, ProviderSettings, RuleSettings, TimeLimit};
use crate::rejection::Rejection;
use crate::teams::check_group;
use crate::tokens::check_user_name;
use crate::users::{self, Credential};
use crate::view::{Scope, View};

const MAX_RULES: usize = 1000;
const MAX_TTL_DAYS: u64 = 30;

/// Returns the key of the cluster's one provider.
pub fn provider_key() -> LoginProviderKey {
    LoginProviderKey { name: "oidc".into() }
}

/// Selects the provider and the rules.
pub fn scope() -> Scope {
    Scope::default().and_key(&provider_key()).and_all::<LoginRuleKey>()
}

fn require(fields: &[(&str, &String)]) -> Result<(), Rejection> {
    match fields.iter().find(|(_, value)| value.trim().is_empty()) {
        Some((name, _)) => Err(Rejection::bad_request(format!("{name} is missing"))),
        None => Ok(()),
    }
}

fn check_ttl(ttl: TimeLimit) -> Result<(), Rejection> {
    if (1000..=MAX_TTL_DAYS * 86_400_000).contains(&ttl.millis()) {
        return Ok(());
    }
    Err(Rejection::bad_request(format!("session-ttl: expected 1s to {MAX_TTL_DAYS}d, found {ttl}")))
}

/// Validates the settings of a provider. Roles that are stored stay valid, even if they are misspelt. Scope: [`scope`].
pub fn check_provider(view: &View, settings: &ProviderSettings) -> Result<(), Rejection> {
    let ProviderSettings { issuer, client_id, user_claim, groups_claim, .. } = settings;
    require(&[
        ("issuer", issuer),
        ("client-id", client_id),
        ("user-claim", user_claim),
        ("groups-claim", groups_claim),
    ])?;
    settings.client_secret_name.iter().try_for_each(|name| crate::secrets::check_name(name))?;
    settings.roles.keys().try_for_each(|group| check_group(group))?;
    let stored = view.readable(&provider_key())?.map(|stored| stored.value.settings);
    let is_stored = stored.is_some_and(|stored| stored.issuer == *issuer && stored.roles == settings.roles);
    if let Some(mistake) = provider_mistake(settings)
        && !is_stored
    {
        return Err(Rejection::bad_request(format!("roles: {mistake}")));
    }
    check_ttl(settings.session_ttl)
}

/// Validates a rule. Claims that are stored stay valid, even if they are too wide or misspelt. Scope: [`scope`].
pub fn check_rule(view: &View, user: &str, settings: &RuleSettings) -> Result<(), Rejection> {
    check_user_name(user)?;
    require(&[("issuer", &settings.issuer), ("audience", &settings.audience)])?;
    let is_bad = |pattern: &str| {
        let start = pattern.strip_suffix('*').unwrap_or(pattern);
        start.is_empty() || start.contains('*')
    };
    if let Some((name, _)) = settings.claims.iter().find(|(_, pattern)| is_bad(pattern)) {
        let text =
            format!("claims: {name:?} needs a value, which can have a * only after its start, at its end");
        return Err(Rejection::bad_request(text));
    }
    let stored = view.readable(&LoginRuleKey { user: user.into() })?.map(|stored| stored.value.settings);
    let is_stored =
        stored.is_some_and(|stored| stored.issuer == settings.issuer && stored.claims == settings.claims);
    if let Some(mistake) = rule_mistake(settings)
        && !is_stored
    {
        return Err(Rejection::bad_request(format!("claims: {mistake}")));
    }
    check_ttl(settings.session_ttl)
}

/// Replaces the provider. Scope: [`scope`].
pub fn set_provider(view: &View, settings: &ProviderSettings) -> Result<Plan<()>, Rejection> {
    let key = provider_key();
    let before = if view.is_damaged(&key)? { None } else { view.get(&key)? };
    let record =
        LoginProvider { settings: settings.clone().into(), ..before.map(|it| it.value).unwrap_or_default() };
    Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &record).returning(()))
}

/// Creates or replaces a user's rule. Scope: [`scope`] and [`users::scope`].
pub fn set_rule(view: &View, user: &str, settings: &RuleSettings) -> Result<Plan<()>, Rejection> {
    let key = LoginRuleKey { user: user.into() };
    if view.created_at(&key)?.is_none() && view.keys::<LoginRuleKey>()?.len() >= MAX_RULES {
        return Err(Rejection::wrong_state(format!(
            "the cluster has its limit of {MAX_RULES} rules: delete one"
        )));
    }
    let before = if view.is_damaged(&key)? { None } else { view.get(&key)? };
    let record =
        LoginRule { settings: settings.clone().into(), ..before.map(|it| it.value).unwrap_or_default() };
    Ok(users::check_no_person(view, user, Credential::Pipeline)?
        .if_unchanged_since(view, &key)
        .put(&key, &record)
        .returning(()))
}

/// Deletes a user's rule, and keeps people from taking the name. Scope: the rule and [`users::scope`].
pub fn delete_rule(view: &View, user: &str) -> Result<Plan<()>, Rejection> {
    let key = LoginRuleKey { user: user.into() };
    Ok(users::reserve(view, user, Credential::Pipeline)?.delete(&key).returning(()))
}
