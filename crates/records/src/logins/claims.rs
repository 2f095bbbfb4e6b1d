//! Maps the claims of a verified token to a user, a role and groups. An error is a message for the user.

use serde_json::{Map, Value};

use crate::record::{ProviderSettings, RuleSettings, UserRole};
use crate::teams::Teams;
use crate::tokens::check_user_name;

/// The group of everyone whom the provider signs in.
const EVERYONE: &str = "*";
/// The most groups of one user that are members of teams. The session stores those.
const MAX_GROUPS: usize = 1000;

/// The claims of a token whose signature, issuer, audience and lifetime are verified.
pub type Claims = Map<String, Value>;

/// Whom a login authenticates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The user's name.
    pub user: String,
    /// The user's role in the cluster.
    pub role: UserRole,
    /// Those of the user's groups that are members of a team.
    pub groups: Vec<String>,
}

/// Returns the claim with this name, which may have dots, or else the nested claim at this path.
fn claim<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    let nested = || {
        let mut parts = name.match_indices('.').map(|(at, _)| (&name[..at], &name[at + 1..]));
        parts.find_map(|(outer, rest)| claim(claims.get(outer)?.as_object()?, rest))
    };
    claims.get(name).or_else(nested).filter(|value| !value.is_null())
}

/// Returns a claim's values as text. Providers send a list of one item as that item, and numbers and flags in either form.
fn values(claims: &Claims, name: &str) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match claim(claims, name) {
        Some(Value::Array(items)) => items.iter().map(text).collect(),
        single => single.map(text).into_iter().collect(),
    }
}

/// False if the user's name or groups have to be read from the provider's userinfo endpoint.
pub fn has_identity(settings: &ProviderSettings, claims: &Claims) -> bool {
    [&settings.user_claim, &settings.groups_claim].iter().all(|name| claim(claims, name).is_some())
}

/// Identifies a person. Without a role from their groups, the member of a team is a viewer, and anyone else is rejected.
pub fn identify(settings: &ProviderSettings, claims: &Claims, teams: &Teams) -> Result<Identity, String> {
    let ProviderSettings { user_claim, groups_claim, roles, .. } = settings;
    let Some(Value::String(mut user)) = claim(claims, user_claim).cloned() else {
        return Err(format!(
            "the provider sent no claim {user_claim:?} with your name: an admin can set user-claim, or add a scope"
        ));
    };
    if user_claim == "email" {
        if values(claims, "email_verified") == ["false"] {
            return Err("the provider has not verified your email address".to_owned());
        }
        user.make_ascii_lowercase();
    }
    check_user_name(&user)
        .map_err(|rejection| format!("the claim {user_claim:?} is no user name: {rejection}"))?;
    let mut groups = values(claims, groups_claim);
    // Entra ID refers to another service once a user has 200 groups.
    if groups.is_empty() && claims.get("_claim_names").is_some_and(|names| names.get(groups_claim).is_some())
    {
        let text = "the provider has left out your groups, because they are too many: an admin can make it send only \
                    those that are assigned to this application";
        return Err(text.to_owned());
    }
    let (count, known) = (groups.len(), teams.groups());
    let role = groups
        .iter()
        .map(String::as_str)
        .chain([EVERYONE])
        .filter_map(|group| roles.get(group))
        .max()
        .copied();
    let example = groups.first().map(|group| format!(", such as {group:?}")).unwrap_or_default();
    groups.retain(|group| known.contains(group.as_str()));
    groups.sort();
    groups.dedup();
    if groups.len() > MAX_GROUPS {
        return Err(format!("more than {MAX_GROUPS} of your groups are members of teams"));
    }
    if role.is_none() && teams.rights_of(&user, &groups, UserRole::Viewer).roles.is_empty() {
        return Err(format!(
            "{user} has no role and is in no team; the claim {groups_claim:?} has {count} group(s){example}"
        ));
    }
    Ok(Identity { user, role: role.unwrap_or(UserRole::Viewer), groups })
}

/// Identifies a pipeline. The error does not reveal what the rule expects.
pub fn identify_by_rule(user: &str, settings: &RuleSettings, claims: &Claims) -> Result<Identity, String> {
    for (name, pattern) in &settings.claims {
        let found = values(claims, name);
        let matches = |value: &String| {
            pattern.strip_suffix('*').map_or(value == pattern, |start| value.starts_with(start))
        };
        if !found.iter().any(matches) {
            return Err(format!(
                "the rule of user {user} does not accept the token: its claim {name:?} is {found:?}"
            ));
        }
    }
    Ok(Identity { user: user.to_owned(), role: settings.role, groups: Vec::new() })
}
