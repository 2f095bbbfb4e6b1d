//! Manages teams and single sign-on, and logs in. Every call goes to a dispatcher.

use std::time::Duration;

use records::keys::{encode_segment, encode_value};
use records::record::{ProviderSettings, RuleSettings, UserRole};
use reqwest::{Method, Response};
use rest_types::{
    Exchange, LoginProgress, LoginProof, LoginRequest, LoginStarted, People, SessionToken, Sessions,
    SsoSettings, TeamList, Transferred,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Client, Dispatchers, rest::parse};
use crate::exit::Failure;

/// What a request gets in addition if the dispatcher calls the provider for it.
const PROVIDER_TIME: Duration = Duration::from_secs(45);
/// The same if it reads the whole history.
const HISTORY_TIME: Duration = Duration::from_secs(1800);

impl Client<'_> {
    /// Sends an idempotent request to a dispatcher.
    async fn call_for_teams(
        self,
        method: Method,
        path: &str,
        body: Option<serde_json::Value>,
        extra_time: Duration,
    ) -> Result<Response, Failure> {
        let dispatchers = self.dispatchers().await?;
        let timeout = self.timeout() + extra_time;
        let make = async |request: reqwest::RequestBuilder| {
            Ok(body.iter().fold(request.timeout(timeout), |it, body| it.json(body)))
        };
        dispatchers.call(method, path, true, make).await
    }

    async fn read_for_teams<T: DeserializeOwned>(self, path: &str) -> Result<T, Failure> {
        parse(self.call_for_teams(Method::GET, path, None, Duration::ZERO).await?).await
    }

    async fn change_for_teams(self, method: Method, path: &str) -> Result<(), Failure> {
        self.call_for_teams(method, path, None, Duration::ZERO).await.map(drop)
    }

    /// Returns the teams.
    pub async fn teams(self) -> Result<TeamList, Failure> {
        self.read_for_teams("/teams").await
    }

    /// Creates the team with a valid name, or changes whether it is private.
    pub async fn put_team(self, name: &str, private: Option<bool>) -> Result<(), Failure> {
        let query = private.map(|private| format!("?private={private}")).unwrap_or_default();
        self.call_for_teams(Method::PUT, &format!("/teams/{name}{query}"), None, HISTORY_TIME).await.map(drop)
    }

    /// Deletes the team with a valid name.
    pub async fn delete_team(self, name: &str) -> Result<(), Failure> {
        self.call_for_teams(Method::DELETE, &format!("/teams/{name}"), None, HISTORY_TIME).await.map(drop)
    }

    /// Gives a member a role in a team, or without one removes the member.
    pub async fn set_member(self, team: &str, member: &str, role: Option<UserRole>) -> Result<(), Failure> {
        let path = format!("/teams/{team}/members/{}", encode_segment(member));
        match role {
            Some(role) => self.change_for_teams(Method::PUT, &format!("{path}?role={role}")).await,
            None => self.change_for_teams(Method::DELETE, &path).await,
        }
    }

    /// Hands everything that a user or `team:NAME` owns to a team.
    pub async fn transfer(self, team: &str, from: &str) -> Result<Transferred, Failure> {
        let path = format!("/teams/{team}/transfer?from={}", encode_value(from));
        parse(self.call_for_teams(Method::POST, &path, None, HISTORY_TIME).await?).await
    }

    /// Returns the provider and the rules.
    pub async fn sso_settings(self) -> Result<SsoSettings, Failure> {
        self.read_for_teams("/sso").await
    }

    /// Sets the provider, or without settings removes it.
    pub async fn set_provider(self, settings: Option<&ProviderSettings>) -> Result<(), Failure> {
        self.put_or_delete("/sso/provider", settings).await
    }

    /// Sets a user's rule. With `inherit`, the name may be that of a former user.
    pub async fn set_rule(self, user: &str, settings: &RuleSettings, inherit: bool) -> Result<(), Failure> {
        let query = if inherit { "?inherit=true" } else { "" };
        self.put_or_delete(&format!("/sso/rules/{}{query}", encode_segment(user)), Some(settings)).await
    }

    /// Deletes a user's rule, which ends the user's sessions.
    pub async fn delete_rule(self, user: &str) -> Result<(), Failure> {
        self.put_or_delete(&format!("/sso/rules/{}", encode_segment(user)), None::<&RuleSettings>).await
    }

    async fn put_or_delete(self, path: &str, body: Option<&impl Serialize>) -> Result<(), Failure> {
        let method = if body.is_some() { Method::PUT } else { Method::DELETE };
        self.call_for_teams(method, path, body.map(crate::show::json), PROVIDER_TIME).await.map(drop)
    }

    /// Returns the sessions.
    pub async fn sessions(self) -> Result<Sessions, Failure> {
        self.read_for_teams("/sso/sessions").await
    }

    /// Ends all sessions of a user.
    pub async fn revoke_sessions(self, user: &str) -> Result<(), Failure> {
        self.change_for_teams(Method::DELETE, &format!("/sso/sessions/{}", encode_segment(user))).await
    }

    async fn call_for_people(self, method: Method, path: &str) -> Result<Response, Failure> {
        let dispatchers = self.dispatchers().await?;
        let with_timeout = async |request: reqwest::RequestBuilder| Ok(request.timeout(self.timeout()));
        dispatchers.call(method, &format!("/sso/people{path}"), true, with_timeout).await
    }

    /// Returns the people who have signed in.
    pub async fn people(self) -> Result<People, Failure> {
        parse(self.call_for_people(Method::GET, "").await?).await
    }

    /// Lets a person share a name with other credentials.
    pub async fn link_person(self, user: &str, subject: Option<&str>) -> Result<(), Failure> {
        let query = subject.map(|subject| format!("?subject={}", encode_value(subject))).unwrap_or_default();
        self.call_for_people(Method::PUT, &format!("/{}{query}", encode_segment(user))).await.map(drop)
    }

    /// Unties a name from its account.
    pub async fn forget_person(self, user: &str) -> Result<(), Failure> {
        self.call_for_people(Method::DELETE, &format!("/{}", encode_segment(user))).await.map(drop)
    }

    /// Sends a step of a login, which needs no credential.
    async fn log_in<T: DeserializeOwned>(self, step: &str, body: &impl Serialize) -> Result<T, Failure> {
        let make = async |request: reqwest::RequestBuilder| {
            Ok(request.timeout(self.timeout() + PROVIDER_TIME).json(body))
        };
        parse(
            Dispatchers::configured(self.globals)?
                .call(Method::POST, &format!("/sso/{step}"), true, make)
                .await?,
        )
        .await
    }

    /// Starts a login at the provider.
    pub async fn start_login(self, request: &LoginRequest) -> Result<LoginStarted, Failure> {
        self.log_in("start", request).await
    }

    /// Finishes a login, or in the device flow asks whether the user has approved it.
    pub async fn finish_login(self, proof: &LoginProof) -> Result<LoginProgress, Failure> {
        self.log_in("finish", proof).await
    }

    /// Exchanges the signed token of a CI system.
    pub async fn exchange(self, request: &Exchange) -> Result<SessionToken, Failure> {
        self.log_in("exchange", request).await
    }

    /// Ends the session that this client has.
    pub async fn log_out(self) -> Result<(), Failure> {
        self.call(Method::POST, "/sso/logout").await.map(drop)
    }
}
