//! Defines the connection flags of the source store, which receives none of the target's credentials.

use std::path::PathBuf;

use clap::Args;
use ctl_client::{
    address::store_endpoint,
    cli::{Globals, given, path, without_empty},
    context::{Layer, Settings},
    exit::Failure,
    store::diagnose_all,
};

/// The address of the source, and the credentials for it.
#[derive(Debug, Args)]
pub(crate) struct Source {
    /// Comma-separated client endpoints of the source store.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = store_endpoint)]
    #[arg(required_unless_present = "from_context")]
    from: Vec<String>,
    /// Context file for the source.
    #[arg(long, env = "METACTL_FROM_CONTEXT", value_name = "FILE", value_parser = path)]
    from_context: Option<PathBuf>,
    /// CA bundle for verifying the source.
    #[arg(long, env = "METACTL_FROM_CACERT", value_name = "FILE", value_parser = path)]
    from_cacert: Option<PathBuf>,
    /// Certificate revocation lists for verifying the source.
    #[arg(long, env = "METACTL_FROM_CRL", value_name = "FILE", value_parser = path)]
    from_crl: Option<PathBuf>,
    /// Client certificate file for the source.
    #[arg(long, env = "METACTL_FROM_CERT", value_name = "FILE", value_parser = path)]
    from_cert: Option<PathBuf>,
    /// Private key file of --from-cert.
    #[arg(long, env = "METACTL_FROM_KEY", value_name = "FILE", value_parser = path)]
    from_key: Option<PathBuf>,
    /// User in the source, as NAME or NAME:PASSWORD. The password may also be in METACTL_FROM_PASSWORD.
    #[arg(long, env = "METACTL_FROM_USER", hide_env_values = true, value_name = "NAME")]
    from_user: Option<String>,
    /// File with the password of --from-user.
    #[arg(long, value_name = "FILE", value_parser = path)]
    from_password_file: Option<PathBuf>,
}

impl Source {
    /// Loads the source's settings. Fails if the TLS handshake with either store fails.
    pub(crate) async fn connect(self, target: &Globals) -> Result<Globals, Failure> {
        let mut settings = Settings {
            flag_prefix: "from-",
            context: Some(self.from_context.unwrap_or_default()),
            endpoints: without_empty(self.from, "--from")?,
            endpoints_layer: Layer::Flag,
            ca_file: given(self.from_cacert),
            crl_file: given(self.from_crl),
            cert_file: given(self.from_cert),
            key_file: given(self.from_key),
            ..Settings::default()
        };
        let password_file = given(self.from_password_file);
        settings.set_user(self.from_user.as_deref(), false, password_file, "METACTL_FROM_PASSWORD");
        let source = settings.resolve(target)?;
        if source.endpoints.is_empty() {
            return Err(Failure::usage("the source has no endpoints: pass --from"));
        }
        for side in [&source, target] {
            diagnose_all(side, &side.endpoints).await.map_or(Ok(()), Err)?;
        }
        Ok(source)
    }
}
