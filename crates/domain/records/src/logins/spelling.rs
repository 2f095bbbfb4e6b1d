//! Finds the roles and rules that match no one, or far more than an admin can have meant. Each result names the remedy.

use crate::record::{ProviderSettings, RuleSettings, UserRole};
use crate::teams::group_mistake;

/// The providers at which anyone can open an account, each with the flags that admit one organization.
const PUBLIC_PROVIDERS: [(&str, &str); 2] = [
    ("https://accounts.google.com", "--groups-claim hd --role example.com=viewer"),
    ("https://gitlab.com", "--role YOUR-GROUP=viewer"),
];

/// The claims whose values anyone can repeat in a repository of their own. Anyone can call a reusable workflow.
const SHARED_CLAIMS: [&str; 34] = [
    "aud",
    "base_ref",
    "branch",
    "build_branch",
    "ci_config_ref_uri",
    "ci_config_sha",
    "deployment_tier",
    "email_verified",
    "environment",
    "environment_action",
    "environment_protected",
    "event",
    "event_name",
    "head_ref",
    "iss",
    "job_source",
    "job_workflow_ref",
    "job_workflow_sha",
    "pipeline_slug",
    "pipeline_source",
    "project_visibility",
    "ref",
    "ref_path",
    "ref_protected",
    "ref_type",
    "repository_visibility",
    "run_attempt",
    "run_number",
    "runner_environment",
    "sha",
    "step_key",
    "user_access_level",
    "workflow",
    "workflow_sha",
];
/// The claims whose values start with an owner and a slash.
const PATH_CLAIMS: [&str; 6] = [
    "job_project_path",
    "job_namespace_path",
    "repository",
    "project_path",
    "workflow_ref",
    "namespace_path",
];
/// The claims that are one name or id, so that a prefix also matches others.
const NAME_CLAIMS: [&str; 5] = ["repository_owner", "actor", "enterprise", "user_login", "organization_slug"];
/// The other claims of GitHub and GitLab that say whose repository it is. A user or a runner also works for strangers.
const OWNER_CLAIMS: [&str; 10] = [
    "sub",
    "repository_id",
    "repository_owner",
    "repository_owner_id",
    "enterprise",
    "enterprise_id",
    "project_id",
    "namespace_id",
    "job_project_id",
    "job_namespace_id",
];
/// How the subjects of GitHub, GitLab, Kubernetes and Buildkite start, and what ends the owner's name after that.
const SUBJECTS: [(&str, char); 4] =
    [("repo:", '/'), ("project_path:", '/'), ("system:serviceaccount:", ':'), ("organization:", ':')];

/// Returns what is wrong with the roles of groups.
pub fn provider_mistake(settings: &ProviderSettings) -> Option<String> {
    settings.roles.iter().find_map(|(group, role)| {
        if group == ProviderSettings::EVERYONE {
            let (issuer, flags) = PUBLIC_PROVIDERS.iter().find(|(issuer, _)| *issuer == settings.issuer)?;
            return Some(format!("the group * has every account of {issuer}: write {flags}"));
        }
        // The name of a group from LDAP also has commas and equals signs, as in CN=admin,OU=Groups.
        let list = format!("{group}={role}");
        let pairs: Vec<_> = list.split([',', ';', ' ']).filter(|pair| !pair.is_empty()).collect();
        let is_pair =
            |pair: &&str| pair.split_once('=').is_some_and(|(_, role)| role.parse::<UserRole>().is_ok());
        if pairs.len() > 1 && pairs.iter().all(is_pair) {
            return Some(format!("{group:?} is taken as one group: write --role {}", pairs.join(" --role ")));
        }
        group_mistake(group, |group| format!("--role {group}={role}"))
    })
}

/// A CI system whose claims are known.
#[derive(Clone, Copy, PartialEq, Eq)]
enum System {
    GitHub,
    GitLab,
    Other,
}

impl System {
    fn of(RuleSettings { issuer, claims, .. }: &RuleSettings) -> Self {
        if issuer.starts_with("https://token.actions.") || issuer.ends_with("/_services/token") {
            Self::GitHub
        } else if issuer.starts_with("https://gitlab.") || claims.contains_key("project_path") {
            Self::GitLab
        } else {
            Self::Other
        }
    }
}

/// Returns what is wrong with the claims of a rule. A public CI system signs tokens for everyone, with any audience.
pub fn rule_mistake(settings: &RuleSettings) -> Option<String> {
    let system = System::of(settings);
    for (name, value) in &settings.claims {
        if let Some(meant) = respelled(system, name, value) {
            return Some(format!("no token has {name}={value}: write --claim {meant}"));
        }
    }
    if settings.claims.iter().any(|(name, pattern)| names_an_owner(system, name, pattern)) {
        return None;
    }
    let example = match system {
        System::GitHub => "repository=OWNER/NAME or 'repository=OWNER/*'",
        System::GitLab => "project_path=GROUP/NAME or 'project_path=GROUP/*'",
        System::Other => "repository=OWNER/NAME, project_path=GROUP/NAME or the whole claim sub",
    };
    Some(format!(
        "the rule accepts the pipelines of other repositories than yours: add a --claim such as {example}"
    ))
}

/// Returns the claim that was meant, if no token can have this one.
fn respelled(system: System, name: &str, value: &str) -> Option<String> {
    let is_claim = |pair: &str| {
        let name = pair.split_once('=').map_or("", |(name, _)| name.trim());
        SHARED_CLAIMS
            .iter()
            .chain(&PATH_CLAIMS)
            .chain(&NAME_CLAIMS)
            .chain(&["sub"])
            .any(|known| *known == name)
    };
    if value.split(',').skip(1).any(is_claim) {
        return Some(format!(
            "{name}={}",
            value.split(',').map(str::trim).collect::<Vec<_>>().join(" --claim ")
        ));
    }
    let url_path = syntax::address::split_scheme(value).and_then(|(_, rest)| Some(rest.split_once('/')?.1));
    match (system, name) {
        (System::GitHub | System::GitLab, _) if name.starts_with(char::is_uppercase) => {
            Some(format!("{}={value}", name.to_lowercase()))
        }
        (System::GitHub, "repository_owner") if value.contains('/') => Some(format!("repository={value}")),
        (_, "sub") if !value.ends_with('*') => {
            match (system, value.split(':').collect::<Vec<_>>().as_slice()) {
                (System::GitHub, ["repo", path]) => Some(format!("repository={path}")),
                (System::GitLab, ["project_path", path]) => Some(format!("project_path={path}")),
                (_, ["system", "serviceaccount", _]) => {
                    Some("sub=system:serviceaccount:NAMESPACE:NAME".to_owned())
                }
                _ => None,
            }
        }
        (System::GitHub, "project_path" | "repo") => Some(format!("repository={value}")),
        (System::GitLab, "repository" | "project") => Some(format!("project_path={value}")),
        (System::GitHub, "ref" | "branch") if !value.starts_with("refs") => {
            Some(format!("ref=refs/heads/{value}"))
        }
        (System::GitLab, "branch") => Some(format!("ref={value}")),
        (System::GitLab, "ref") if value.starts_with("refs/heads/") || value.starts_with("refs/tags/") => {
            Some(format!("ref_path={value}"))
        }
        (System::GitHub | System::GitLab, "repository" | "project_path") if !value.contains(['/', '*']) => {
            Some(format!("{name}=OWNER/{value}"))
        }
        (_, "repository" | "project_path") if url_path.is_some() || value.ends_with(".git") => {
            Some(format!("{name}={}", url_path.unwrap_or(value).trim_end_matches(".git")))
        }
        _ => None,
    }
}

/// False if strangers can have a token whose claim matches. A claim of an unknown system is left to the admin's judgment.
fn names_an_owner(system: System, name: &str, pattern: &str) -> bool {
    let is_of_owner = PATH_CLAIMS.contains(&name) || OWNER_CLAIMS.contains(&name);
    if SHARED_CLAIMS.contains(&name) || (system != System::Other && !is_of_owner) {
        return false;
    }
    let Some(start) = pattern.strip_suffix('*') else { return true };
    if PATH_CLAIMS.contains(&name) {
        return start.contains('/');
    }
    if name == "sub" {
        return SUBJECTS.iter().all(|(common, end_of_owner)| match start.strip_prefix(common) {
            Some(rest) => rest.contains(*end_of_owner),
            None => !common.starts_with(start),
        });
    }
    !NAME_CLAIMS.contains(&name) && !name.ends_with("_id")
}

#[cfg(test)]
mod tests {
    use super::*;

    const GITHUB: &str = "https://token.actions.githubusercontent.com";
    const OTHER: &str = "https://ci.example.com";

    fn of_rule(issuer: &str, claims: &str) -> Option<String> {
        let claims = claims.split(' ').map(|pair| pair.split_once('=').unwrap());
        let claims = claims.map(|(name, value)| (name.into(), value.into())).collect();
        rule_mistake(&RuleSettings { issuer: issuer.into(), claims, ..RuleSettings::default() })
    }

    #[test]
    fn a_rule_must_name_an_owner() {
        assert!(
            of_rule(GITHUB, "actor=dependabot[bot]").is_some()
                && of_rule("https://gitlab.com", "runner_id=7").is_some()
        );
        assert_eq!(of_rule(GITHUB, "sub=repo:a/b:ref:refs/heads/main"), None);
        for claims in [
            "ref=refs/heads/main environment=production",
            "sub=repo:*",
            "sub=re*",
            "sub=repo:example*",
            "repository=example*",
            "repository_owner=ex*",
            "repository_id=1*",
            "job_project_path=example*",
            "email_verified=true",
            "sub=system:serviceaccount:*",
            "job_workflow_ref=example/ci/*",
        ] {
            assert!(of_rule(OTHER, claims).unwrap().contains("other repositories"), "{claims}");
        }
        for claims in [
            "repository=example/* ref=refs/tags/*",
            "sub=repo:example/prices:*",
            "sub=system:serviceaccount:ci:*",
            "azp=deployer",
            "project_id=7 ref=main",
            "sub=CN=ci,OU=robots",
        ] {
            assert_eq!(of_rule(OTHER, claims), None);
        }
    }

    #[test]
    fn a_claim_that_no_token_has_gets_its_spelling() {
        for (issuer, claims, meant) in [
            (GITHUB, "repository=a/b ref=main", "ref=refs/heads/main"),
            (GITHUB, "project_path=a/b", "repository=a/b"),
            (GITHUB, "sub=repo:a/b", "repository=a/b"),
            (GITHUB, "Repository=a/b", "repository=a/b"),
            (GITHUB, "repository_owner=a/b", "repository=a/b"),
            (OTHER, "sub=system:serviceaccount:a/b", "sub=system:serviceaccount:NAMESPACE:NAME"),
            (GITHUB, "repository=b", "repository=OWNER/b"),
            (GITHUB, "repository=https://github.com/a/b.git", "repository=a/b"),
            ("https://gitlab.com", "repository=a/b", "project_path=a/b"),
            (OTHER, "project_path=a/b ref=refs/heads/main", "ref_path=refs/heads/main"),
            (OTHER, "repository=a/b,ref=c", "repository=a/b --claim ref=c"),
        ] {
            assert!(
                of_rule(issuer, claims).unwrap().ends_with(&format!("write --claim {meant}")),
                "{claims}"
            );
        }
    }

    #[test]
    fn a_group_that_cannot_exist_gets_its_spelling() {
        let of_group = |issuer: &str, group: &str| {
            let roles = [(group.to_owned(), UserRole::Viewer)].into();
            provider_mistake(&ProviderSettings {
                issuer: issuer.into(),
                roles,
                ..ProviderSettings::default()
            })
        };
        for (issuer, group, meant) in [
            (OTHER, "ops=admin, staff", "--role ops=admin --role staff=viewer"),
            (OTHER, "ops,staff", "--role ops=viewer and --role staff=viewer"),
            (OTHER, "group:ops", "--role ops=viewer"),
            (OTHER, "ops-*", "name each group"),
            ("https://accounts.google.com", "*", "--role example.com=viewer"),
        ] {
            assert!(of_group(issuer, group).unwrap().ends_with(meant), "{group}");
        }
        for group in ["*", "CN=admin,OU=Groups,DC=example", "example:ops", "/ops", "Sales, Europe"] {
            assert_eq!(of_group(OTHER, group), None);
        }
    }
}
