//! Stores the identity provider and the rules for CI systems, the people who have signed in, and their sessions.
//!
//! A session is a token of the REST API on a lease. It stores what its issuer has said, and [`rights_of`] derives its
//! rights from that and from the current settings. No request but a login calls the issuer. A login to the console with a
//! token creates a session too, which has the rights of that token.

mod claims;
mod people;
mod sessions;
mod settings;
mod spelling;

pub use self::claims::{
    Account, Claims, add_userinfo, has_identity, identify, identify_by_rule, lacks_verification,
};
pub use self::people::{MAX_PEOPLE, first_spelling, forget, link, login_scope, record_login};
pub use self::sessions::{
    Identity, NewSession, SessionRights, create_session, end_sessions, rights_of, rights_scope,
    session_of_token, sessions, sessions_scope, store_session,
};
pub use self::settings::{
    check_provider, check_rule, delete_rule, provider_key, scope, set_provider, set_rule,
};
pub use self::spelling::{provider_mistake, rule_mistake};
