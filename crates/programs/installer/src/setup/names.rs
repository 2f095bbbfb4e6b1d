//! Tells the store which users have a certificate, so that no person signs in under their names.
//!
//! A dispatcher does that when a certificate is used. `cluster cert issue` cannot, because it works without a cluster.

use ctl_client::cli::Globals;

use super::members::certified_users;

/// Reserves the names in the cluster directory that the caller's own certificate is in, if there is one.
pub async fn reserve_certificate_names(globals: &Globals) {
    // The file is DIRECTORY/users/NAME/FILE.
    let file = globals.tls.certificate_file().and_then(|file| file.canonicalize().ok());
    let is_admin = globals.tls.identity().is_some_and(|own| own.role == Some(tls_kit::Role::Admin));
    let directory = file.as_ref().and_then(|file| file.ancestors().nth(3));
    let (Some(directory), true) = (directory, is_admin && !globals.endpoints.is_empty()) else { return };
    if !super::is_directory(directory) {
        return;
    }
    let reserved = async { globals.client().reserve_certificate_names(&certified_users(directory)?).await };
    if let Err(failure) = reserved.await {
        eprintln!(
            "warning: failed to reserve the names of certificates; each is reserved when it is used: {failure}"
        );
    }
}
