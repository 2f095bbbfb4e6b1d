//! Reads who a verified token is about. An error is a message for the user.

use serde_json::{Map, Value};

use super::sessions::Identity;
use crate::record::{Attested, ProviderSettings, RuleSettings};
use crate::tokens::check_user_name;

/// The claim whose value a provider may mark as not verified.
const EMAIL: &str = "email";
/// The standard mark, and that of Entra ID.
const VERIFIED: [&str; 2] = ["email_verified", "xms_edov"];
/// The longest subject, and the longest value of a claim that a session stores.
pub(super) const MAX_VALUE_BYTES: usize = 1024;

/// The claims of a token whose signature, issuer, audience and lifetime are verified.
pub type Claims = Map<String, Value>;

/// What a provider says about a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The value of the user claim.
    pub name: String,
    /// The provider's id of the person.
    pub subject: String,
    /// The person's groups, sorted.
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
        // Zitadel lists roles as the keys of an object.
        Some(Value::Object(items)) => {
            let held = items.iter().filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
            held.map(|(key, _)| key.clone()).collect()
        }
        single => single.map(text).into_iter().collect(),
    }
}

/// Returns a claim that is a number, or text that is not empty.
pub(crate) fn text_claim(claims: &Claims, name: &str) -> Option<String> {
    match claim(claims, name)? {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Returns whether the address is verified, if the provider says. A mark that is not clearly true counts as false.
fn is_verified(claims: &Claims) -> Option<bool> {
    let is_true = |name: &str| matches!(&values(claims, name)[..], [mark] if mark.eq_ignore_ascii_case("true") || mark == "1");
    VERIFIED.into_iter().filter(|name| claim(claims, name).is_some()).map(is_true).min()
}

/// True if only the userinfo endpoint can say whether the user's name is verified.
pub fn lacks_verification(settings: &ProviderSettings, claims: &Claims) -> bool {
    settings.user_claim == EMAIL && is_verified(claims).is_none()
}

/// False if the user's name or groups have to be read from the provider's userinfo endpoint.
pub fn has_identity(settings: &ProviderSettings, claims: &Claims) -> bool {
    [&settings.user_claim, &settings.groups_claim].iter().all(|name| claim(claims, name).is_some())
}

/// Adds the claims of the userinfo endpoint that the ID token lacks.
pub fn add_userinfo(claims: &mut Claims, userinfo: Claims) -> Result<(), String> {
    if text_claim(&userinfo, "sub") != text_claim(claims, "sub") {
        return Err("the provider's userinfo describes another user".to_owned());
    }
    let addresses = text_claim(claims, EMAIL).zip(text_claim(&userinfo, EMAIL));
    let has_other_address = addresses.is_some_and(|(own, other)| !own.eq_ignore_ascii_case(&other));
    // The user may have changed the address between the two requests.
    let is_in_doubt = has_other_address && is_verified(claims).is_none();
    if is_verified(&userinfo).is_some_and(|is_verified| !is_verified || is_in_doubt) {
        claims.insert(VERIFIED[0].to_owned(), false.into());
    }
    claims.retain(|_, value| !value.is_null());
    for (name, value) in userinfo {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

fn subject(claims: &Claims) -> Result<String, String> {
    let subject = text_claim(claims, "sub").filter(|subject| subject.len() <= MAX_VALUE_BYTES);
    subject.ok_or_else(|| format!("the token's claim sub is not text of 1 to {MAX_VALUE_BYTES} bytes"))
}

/// Identifies a person.
pub fn identify(settings: &ProviderSettings, claims: &Claims) -> Result<Account, String> {
    let ProviderSettings { user_claim, groups_claim, .. } = settings;
    let Ok([mut name]) = <[String; 1]>::try_from(values(claims, user_claim)) else {
        return Err(format!(
            "the provider sent no claim {user_claim:?} with your name: an admin can set --user-claim or --scopes of \
             metactl sso connect"
        ));
    };
    if user_claim == EMAIL {
        if is_verified(claims) == Some(false) {
            return Err("the provider has not verified your email address".to_owned());
        }
        name.make_ascii_lowercase();
    }
    check_user_name(&name)
        .map_err(|rejection| format!("the claim {user_claim:?} is no user name: {rejection}"))?;
    let mut groups = values(claims, groups_claim);
    // Entra ID refers to another service once a user has 200 groups.
    if groups.is_empty() && claims.get("_claim_names").is_some_and(|names| names.get(groups_claim).is_some())
    {
        let text = "the provider has left out your groups, because they are too many: an admin can make it send only \
                    those that are assigned to this application";
        return Err(text.to_owned());
    }
    groups.sort();
    groups.dedup();
    Ok(Account { name, subject: subject(claims)?, groups })
}

/// Identifies a pipeline. The error does not reveal what the rule expects.
pub fn identify_by_rule(user: &str, settings: &RuleSettings, claims: &Claims) -> Result<Identity, String> {
    let (subject, audience) = (subject(claims)?, settings.audience.clone());
    let mut attested = Attested { is_pipeline: true, subject, audience, ..Attested::default() };
    for (name, pattern) in &settings.claims {
        let found = values(claims, name);
        let is_accepted =
            |value: &&String| value.len() <= MAX_VALUE_BYTES && RuleSettings::matches(pattern, value);
        let value = found.iter().find(is_accepted).ok_or_else(|| {
            format!("the rule of user {user} does not accept the token: its claim {name:?} is {found:?}")
        })?;
        attested.claims.insert(name.clone(), value.clone());
    }
    Ok(Identity { user: user.to_owned(), role: settings.role, attested })
}
