//! Asks the cluster how it authenticates this client.

use etcd_api::pb::etcdserverpb as pb;
use reqwest::Method;
use rest_types::WhoAmI;

use super::{Client, rest::parse};
use crate::{
    exit::{Failure, UNAVAILABLE},
    store::Store,
};

impl Client<'_> {
    /// Returns the server that verified the credential, and whom it identified.
    pub async fn whoami(self) -> Result<(String, WhoAmI), Failure> {
        let dispatchers = match self.dispatchers().await {
            // A store user may lack the permission to look up dispatchers. Only they know tokens.
            Err(failure)
                if self.globals.token.is_none()
                    && (failure.code == UNAVAILABLE || failure.is_about_access()) =>
            {
                return self.whoami_in_store().await;
            }
            found => found?,
        };
        let response = dispatchers.simple(Method::GET, "/whoami", self.timeout()).await?;
        Ok((response.url().as_str().trim_end_matches("/whoami").to_owned(), parse(response).await?))
    }

    /// The store has no request that names its caller, so this reports the credential that it has accepted.
    async fn whoami_in_store(self) -> Result<(String, WhoAmI), Failure> {
        let store = Store::connect(self.globals).await?;
        let mut caller = WhoAmI::default();
        if let Some(login) = &self.globals.user {
            (caller.user, caller.credential) = (Some(login.user.clone()), Some("password".to_owned()));
            return Ok((store.endpoint, caller));
        }
        store.call("", store.cluster().member_list(pb::MemberListRequest::default())).await?;
        if let Some(identity) = self.globals.tls.identity() {
            caller.role = identity.role.map(|role| role.name().to_owned());
            (caller.user, caller.credential) = (Some(identity.common_name), Some("certificate".to_owned()));
        }
        Ok((store.endpoint, caller))
    }
}
