//! Decides which records a user may read: all but those of the private teams that the user is not in.
//!
//! A record with an owner names its team. A record that only accompanies another, such as a node's copy of a package,
//! is hidden with it. The table of kinds says which applies, and a key of no kind is hidden.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_client::{Stored, TypedKey};
use kv_types::KeyValue;
use serde::Deserialize;

use crate::keys::{
    DeploymentKey, FlinkLeaderKey, JobKey, ManifestKey, PackageKey, PinKey, QuotaKey, ReqKey, RunKey,
    ScheduleKey,
};
use crate::kinds::{KINDS, Visibility};
use crate::record::owned::{OWNED_BY, Owned, TEAM_PREFIX};
use crate::record::{Manifest, Pin, Req};
use crate::view::View;

/// What one user may read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum Audience {
    /// Every record.
    #[default]
    Everything,
    /// Every record but those of these teams.
    Except(Arc<BTreeSet<String>>),
    /// No record of any team. It applies while the teams cannot be read.
    NoTeam,
}

#[derive(Deserialize)]
struct Head {
    owned_by: Option<String>,
}

impl Audience {
    /// Hides the records of these teams.
    pub fn except(teams: BTreeSet<String>) -> Self {
        if teams.is_empty() { Self::Everything } else { Self::Except(Arc::new(teams)) }
    }

    /// True if anything may be hidden.
    pub fn is_limited(&self) -> bool {
        *self != Self::Everything
    }

    /// True if this team's records are hidden.
    pub fn hides_team(&self, team: Option<&str>) -> bool {
        team.is_some_and(|team| match self {
            Self::Everything => false,
            Self::Except(teams) => teams.contains(team),
            Self::NoTeam => true,
        })
    }

    /// Like [`Self::hides_team`], for a user's name or `team:NAME`.
    pub fn hides_owner(&self, owner: Option<&str>) -> bool {
        self.hides_team(owner.and_then(|owner| owner.strip_prefix(TEAM_PREFIX)))
    }

    /// True if the record may be read.
    pub fn shows(&self, record: &impl Owned) -> bool {
        !self.hides_team(record.team())
    }

    /// True if a stored value names a hidden team. A damaged one that may name any team is hidden too.
    pub fn hides_value(&self, kv: &KeyValue) -> bool {
        self.is_limited()
            && String::from_utf8_lossy(&kv.value).contains(OWNED_BY)
            && serde_json::from_slice::<Head>(&kv.value)
                .map_or(true, |head| self.hides_owner(head.owned_by.as_deref()))
    }

    /// Returns the view without the hidden records, for display. The record that another one accompanies is looked up
    /// in `view` and then in `context`. If neither has it, the other one is hidden.
    pub fn restrict(&self, view: View, context: &View) -> View {
        if !self.is_limited() {
            return view;
        }
        let lookup = |key: String| {
            let found = [&view, context].into_iter().find_map(|view| view.snapshot().get(key.as_bytes()));
            found.map(|kv| !self.hides_value(kv))
        };
        view.snapshot().filtered(|kv| self.shows_stored(kv, &lookup).unwrap_or(false)).into()
    }

    /// `is_shown` says whether the record under a key may be read, if it exists.
    fn shows_stored(&self, kv: &KeyValue, is_shown: &dyn Fn(String) -> Option<bool>) -> Option<bool> {
        let key = &*String::from_utf8_lossy(&kv.key);
        let (kind, parts) = KINDS.iter().find_map(|kind| Some((kind, key.strip_prefix(kind.prefix)?)))?;
        let with = |prefix: &str, segments: usize| {
            is_shown(format!("{prefix}{}", parts.split('/').take(segments).collect::<Vec<_>>().join("/")))
        };
        match kind.visibility {
            Visibility::Everyone => Some(true),
            Visibility::ByOwner => Some(!self.hides_value(kv)),
            Visibility::WithJob => with(JobKey::PREFIX, 1),
            Visibility::WithRun => with(RunKey::PREFIX, 1),
            Visibility::WithPackage => with(PackageKey::PREFIX, 2),
            Visibility::ByRule => self.shows_by_rule(key, kv, is_shown),
            Visibility::NoUser => Some(false),
        }
    }

    fn shows_by_rule(
        &self,
        key: &str,
        kv: &KeyValue,
        is_shown: &dyn Fn(String) -> Option<bool>,
    ) -> Option<bool> {
        if let Some(PinKey { package, job }) = PinKey::decode(key) {
            // The pin of a deployment or a schedule has its name in the place of a trigger id.
            let name = Stored::<Pin>::read(kv).ok()?.value.trigger.to_string();
            let named = [DeploymentKey::new(&name).encode(), ScheduleKey::new(&name).encode()];
            let holder =
                is_shown(JobKey { job }.encode()).or_else(|| named.into_iter().filter_map(is_shown).min());
            return Some(holder? && is_shown(PackageKey { package }.encode())?);
        }
        // A request outlives a package that has failed, and a manifest can be newer than the context.
        let shows_package = |package| is_shown(PackageKey { package }.encode()).unwrap_or(true);
        if ReqKey::decode(key).is_some() {
            // Anyone can guess the key of a notice, which outlives its package.
            let request = Stored::<Req>::read(kv).ok()?.value;
            return Some(request.kind != Req::NOTICE && shows_package(request.package));
        }
        if ManifestKey::decode(key).is_some() {
            let holders = Stored::<Manifest>::read(kv).ok()?.value.holders;
            return Some(
                holders.is_empty() || holders.iter().flat_map(|holder| holder.parse()).any(shows_package),
            );
        }
        if let Some(FlinkLeaderKey { cluster }) = FlinkLeaderKey::decode(key) {
            // The id of an application's cluster is that of its job.
            return cluster.parse().ok().and_then(|job| is_shown(JobKey { job }.encode())).or(Some(true));
        }
        Some(!self.hides_owner(Some(&QuotaKey::decode(key)?.user)))
    }
}

#[cfg(test)]
mod tests {
    use kv_client::Snapshot;

    use super::*;
    use crate::keys::{JobCancelKey, JobOwnerKey};
    use crate::view::Scope;

    #[test]
    fn a_record_without_a_known_owner_is_hidden() {
        let job = "a".repeat(32);
        for key in [
            "/of-a-later-release/a",
            "/token/a",
            &format!("/job-output/{job}/0"),
            &format!("/flink-ha/{job}/a"),
        ] {
            let kv = KeyValue { key: key.to_owned().into(), value: "{}".into(), ..KeyValue::default() };
            assert_ne!(Audience::NoTeam.shows_stored(&kv, &|_| None), Some(true), "{key}");
        }
    }

    #[test]
    fn the_owner_and_the_cancellation_of_a_job_are_hidden_with_it() {
        let key = |kind: &str, digit: &str| format!("/{kind}/{}", digit.repeat(32));
        let of_job = |digit, team: &str| {
            let job = (key("job", digit), format!(r#"{{"owned_by":"team:{team}"}}"#));
            [(key("job-cancel", digit), "{}".to_owned()), (key("job-owner", digit), "{}".to_owned()), job]
        };
        let kvs = [of_job("a", "open"), of_job("b", "vault")]
            .concat()
            .into_iter()
            .map(|(key, value)| KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() });
        let scope = Scope::default().and_all::<JobKey>().and_all::<JobOwnerKey>().and_all::<JobCancelKey>();
        let view = Snapshot::new(1, scope.ranges().to_vec(), kvs.map(Arc::new)).into();
        let shown = Audience::except(["vault".to_owned()].into()).restrict(view, &View::default());
        let keys: Vec<_> =
            shown.snapshot().iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
        assert_eq!(keys, of_job("a", "open").map(|(key, _)| key));
    }
}
