//! Turns `-D` and `--env` of `metactl run submit` into the run's `flinkConfiguration`.

use std::collections::BTreeMap;

use clap::Args;
use ctl_client::exit::Failure;
use records::record::ENV_PREFIX;

/// The flags that configure a run.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Set a key of the run's configuration; for example, -D env.java.opts.all=-Xmx1g sets JVM options. Under engine
    /// `process`, a key that is not Metastore's sets a system property, as with `java -D`. May be repeated.
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    define: Vec<String>,
    /// Set an environment variable for main(). NAME alone passes the variable's current value. The value is stored in
    /// plain text: use --secret-env for a password. May be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
}

impl Settings {
    /// Returns the configuration. The last value of a key wins. The dispatcher validates names and values.
    pub(crate) fn configuration(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut configuration = BTreeMap::new();
        for text in &self.define {
            let pair = text.split_once('=').filter(|(key, _)| !key.trim().is_empty());
            let (key, value) = pair.ok_or_else(|| {
                let key = text.split([':', '=', ' ']).next().unwrap_or_default();
                Failure::usage(format!("-D {key}: expected KEY=VALUE"))
            })?;
            configuration.insert(key.trim().to_owned(), value.to_owned());
        }
        for text in &self.env {
            let (name, value) = match text.split_once('=') {
                Some((name, value)) => (name, value.to_owned()),
                None => (text.as_str(), inherited(text)?),
            };
            configuration.insert(format!("{ENV_PREFIX}{name}"), value);
        }
        Ok(configuration)
    }
}

fn inherited(name: &str) -> Result<String, Failure> {
    let value = std::env::var_os(name).ok_or_else(|| {
        Failure::usage(format!("--env {name}: the variable is not set here; export it or pass NAME=VALUE"))
    })?;
    value.into_string().map_err(|_| Failure::usage(format!("--env {name}: the value is not valid UTF-8")))
}
