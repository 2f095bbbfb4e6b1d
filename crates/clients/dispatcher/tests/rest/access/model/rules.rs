//! The reference model of access control: who may do what, without records, caches or revisions.

use std::collections::{BTreeMap, BTreeSet};

use records::record::UserRole::{self, Admin, Submitter, Viewer};

#[derive(Clone, Default)]
pub(crate) struct Model {
    /// The cluster role of each group, or `None` if no provider is configured.
    pub roles: Option<BTreeMap<String, UserRole>>,
    /// The repository and the role of the pipeline's rule.
    pub rule: Option<(&'static str, UserRole)>,
    /// The subject and the groups of each name's account.
    pub people: BTreeMap<&'static str, (&'static str, Vec<&'static str>)>,
    pub teams: BTreeMap<&'static str, Team>,
    pub objects: BTreeMap<String, Object>,
}

#[derive(Clone, Default)]
pub(crate) struct Team {
    pub is_private: bool,
    pub members: BTreeMap<String, UserRole>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Kind {
    Secret,
    Run,
    AdoptedRun,
    Deployment,
}

#[derive(Clone)]
pub(crate) struct Object {
    pub kind: Kind,
    /// A user, or `team:NAME`.
    pub owner: String,
    /// For a secret, the other owners that may use it.
    pub allowed: BTreeSet<String>,
}

/// How a caller has authenticated.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Proof {
    /// A token or a certificate.
    Fixed(UserRole),
    /// A session from a login at the identity provider. `subject` is the id of the account there.
    Person { subject: &'static str },
    /// A session that a CI pipeline got in exchange for its ID token.
    Pipeline { repository: &'static str },
    /// A session that has ended.
    Ended,
}

/// A caller's effective roles in the cluster and in each team.
pub(crate) struct Access {
    pub name: &'static str,
    pub role: UserRole,
    pub teams: BTreeMap<&'static str, UserRole>,
}

impl Model {
    /// Returns the caller's roles, or `None` if the caller must be rejected as unauthenticated.
    pub(crate) fn access(&self, name: &'static str, proof: Proof) -> Option<Access> {
        let mut names = vec![name.to_owned()];
        let role = match proof {
            Proof::Ended => return None,
            Proof::Fixed(role) => Some(role),
            Proof::Pipeline { repository } => match self.rule {
                Some((trusted, role)) if trusted == repository => Some(role),
                _ => return None,
            },
            Proof::Person { subject } => {
                let (known_subject, groups) = self.people.get(name)?;
                if *known_subject != subject {
                    return None;
                }
                let roles = self.roles.as_ref()?;
                names.extend(groups.iter().map(|group| format!("group:{group}")));
                groups.iter().filter_map(|group| roles.get(*group)).max().copied()
            }
        };
        let role_in = |team: &Team| names.iter().filter_map(|name| team.members.get(name)).max().copied();
        let teams: BTreeMap<_, _> =
            self.teams.iter().filter_map(|(name, team)| Some((*name, role_in(team)?))).collect();
        let role = match role {
            Some(role) => role,
            // A member of any team is at least a viewer of the cluster.
            None if !teams.is_empty() => Viewer,
            None => return None,
        };
        Some(Access { name, role, teams })
    }

    pub(crate) fn may_read(&self, access: &Access, owner: &str) -> bool {
        let is_open = |team| !self.teams[team].is_private || access.teams.contains_key(team);
        access.role == Admin || owner.strip_prefix("team:").is_none_or(is_open)
    }

    /// Returns the holder and the start of the text of each right that a restore must list.
    pub(crate) fn rights(&self) -> Vec<(String, String)> {
        let mut rights = Vec::new();
        if let Some((_, role)) = self.rule {
            rights.push(("ci".to_owned(), format!("{role} as a pipeline")));
        }
        for (group, role) in self.roles.iter().flatten() {
            rights.push((format!("group:{group}"), format!("{role} of the cluster")));
        }
        for (name, (subject, _)) in &self.people {
            rights.push((name.to_string(), format!("signs in as subject {subject}")));
        }
        for (name, team) in &self.teams {
            if !team.is_private {
                rights.push(("every viewer".to_owned(), format!("reads what team {name}")));
            }
            rights.extend(
                team.members.iter().map(|(member, role)| (member.clone(), format!("{role} of team {name}"))),
            );
        }
        for (name, object) in &self.objects {
            rights.extend(object.allowed.iter().map(|owner| (owner.clone(), format!("uses secret {name}"))));
        }
        rights
    }
}

impl Access {
    pub(crate) fn may_change(&self, owner: &str) -> bool {
        self.role == Admin
            || match owner.strip_prefix("team:") {
                Some(team) => self.teams.get(team).is_some_and(|role| *role >= Submitter),
                None => owner == self.name && self.role >= Submitter,
            }
    }
}
