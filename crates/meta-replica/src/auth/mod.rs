//! Authenticates clients: signs and verifies tokens, hashes and checks passwords.

pub(crate) mod credentials;
pub(crate) mod passwords;
