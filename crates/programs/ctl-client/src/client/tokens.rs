//! Creates, lists and revokes the bearer tokens of the REST API.

use records::{
    View, inheritance,
    record::UserRole,
    tokens::{self, NewToken},
    users::{self, Credential, FIRST_ADMIN},
};
use serde::Serialize;

use super::Client;
use crate::{
    exit::Failure,
    show::{self, Timestamp},
};

/// A token without its secret.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenSummary {
    /// The user whom the token authenticates.
    pub name: String,
    /// Identifies the token in lists and revocations.
    pub id: String,
    /// The role that the token grants.
    pub role: UserRole,
    /// VALID or EXPIRED.
    pub status: &'static str,
    /// `None` if the token does not expire.
    pub expires_at: Option<Timestamp>,
    /// When the token was issued.
    pub created_at: Timestamp,
    /// The user who issued it.
    pub created_by: String,
}

impl Client<'_> {
    /// Stores the hash of a new token.
    pub async fn create_token(self, request: &NewToken) -> Result<(), Failure> {
        self.commit(&tokens::scope_of(&request.name), "token list", |view| tokens::create(view, request))
            .await
            .map(drop)
    }

    /// Fails if a new credential of this name would get the objects or the rights of a former user.
    pub async fn check_inheritance(self, name: &str, now_ms: u64) -> Result<(), Failure> {
        let checked = inheritance::check(&self.kv()?, name, now_ms).await;
        checked.map_err(|failure| Failure::of_plan(failure, "token list"))
    }

    /// Keeps people from signing in under the names of these certificates.
    pub async fn reserve_certificate_names(self, names: &[String]) -> Result<(), Failure> {
        let kv = self.kv()?;
        for name in names.iter().filter(|name| *name != FIRST_ADMIN) {
            let reserve =
                |view: &View| Ok(users::reserve(view, name, Credential::Certificate)?.returning(()));
            let written = records::commit(&kv, &users::scope(name), reserve).await;
            written.map_err(|failure| Failure::of_plan(failure, "doctor"))?;
        }
        Ok(())
    }

    /// Returns every token.
    pub async fn tokens(self) -> Result<Vec<TokenSummary>, Failure> {
        let (view, now_ms) = (self.load_to_list(tokens::scope()).await?, show::now_ms());
        let summaries = tokens::list(&view)?.into_iter().map(|(key, token)| TokenSummary {
            name: token.name.clone(),
            id: key.id,
            role: token.role,
            status: if token.is_expired(now_ms) { "EXPIRED" } else { "VALID" },
            expires_at: token.expires_at_ms.map(Timestamp),
            created_at: Timestamp(token.created_at_ms),
            created_by: token.created_by.clone(),
        });
        Ok(summaries.collect())
    }

    /// Revokes a user's tokens, or only the one with `id`. Returns their ids.
    pub async fn revoke_tokens(self, name: &str, id: Option<&str>) -> Result<Vec<String>, Failure> {
        tokens::check_user_name(name)?;
        let planner = |view: &View| tokens::revoke(view, name, id);
        // Decided before the write: after a lost response, the planner finds the tokens already deleted.
        let before = self.load(tokens::scope_of(name)).await?;
        let ids = planner(&before)?.into_result(before.revision());
        if ids.is_empty() {
            let which = if id.is_some() { " with this id" } else { "" };
            return Err(Failure::not_found(format!(
                "user {name} has no token{which}; names are case-sensitive, see metactl token list; for a certificate, run \
                 metactl cluster cert revoke {name}"
            )));
        }
        self.commit(&tokens::scope_of(name), "token list", planner).await?;
        Ok(ids)
    }
}
