//! Runs `metastored etcd`: a replica configured with etcd's flags, environment variables and config file. A systemd
//! unit, a static pod or a script migrates by changing only the command name.
//!
//! ```text
//!  flags, ETCD_ variables or the config file -> settings -> checked against the flag table -> replica options
//! ```

mod auth;
mod command_line;
mod config_file;
mod environment;
mod etcd_data;
mod first_start;
mod flags;
mod limits;
mod log_rotation;
mod mapping;
mod settings;
mod tls;
mod upgrade;
mod urls;

use ::replica::ETCD_VERSION;
use server_runtime::{ConfigError, service, telemetry};

use self::flags::{Class, FLAGS};
use self::settings::Settings;
use super::replica;

/// Runs a replica until it receives SIGTERM or SIGINT. `words` are the arguments after `metastored etcd`.
pub(crate) async fn run(words: &[String]) -> anyhow::Result<()> {
    let given = command_line::read(words)?;
    if given.switch("--help") {
        print!("{}", help());
        return Ok(());
    }
    if given.switch("--version") {
        println!("etcd Version: {ETCD_VERSION}\nMetastore Version: {}", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }
    let mut settings = merge_sources(given)?;
    upgrade::keep_directory_of_ignored_key(&mut settings);
    first_start::ignore_after_first_start(&mut settings);
    settings.check_support()?;
    limits::adjust(&mut settings);
    tls::drop_ignored(&mut settings);
    let options = mapping::options(&settings)?;
    etcd_data::reject(&settings, &options)?;
    telemetry::init(&options.log)?;
    settings.notes.iter().for_each(|note| tracing::warn!("{note}"));
    let ready = |_: &_| {
        tracing::info!("ready to serve client requests");
        service::ready();
    };
    replica::serve(options, ready)
        .await
        .map_err(|error| anyhow::anyhow!(mapping::keys_to_flags(&format!("{error:#}"))))
}

/// Adds the environment to the flags. As in etcd, a config file replaces both instead: etcd's systemd units and images
/// set variables that the file is meant to override.
fn merge_sources(mut given: Settings) -> Result<Settings, ConfigError> {
    let variables = environment::variables(&mut given.notes);
    let Some(file) = config_file::named(&given, &variables) else {
        environment::read(variables, &mut given)?;
        return Ok(given);
    };
    let mut settings = Settings::default();
    settings.notes.append(&mut given.notes);
    config_file::read(&file, &mut settings)?;
    let ignored = given.names().map(str::to_owned).chain(variables.into_iter().map(|(name, _)| name));
    let ignored = ignored.filter(|name| !config_file::NAMED_BY.contains(&name.as_str()));
    settings.notes.extend(
        ignored.map(|name| format!("{name} is ignored: the config file replaces all flags and variables")),
    );
    Ok(settings)
}

fn help() -> String {
    let mut text = "Usage: metastored etcd [--FLAG=VALUE | --FLAG VALUE]...\n\nRun a replica with etcd's flags. \
                    Each flag can also be set with the variable ETCD_FLAG, or in the YAML file of --config-file.\n\n"
        .to_owned();
    for flag in FLAGS {
        let meaning = match flag.class {
            Class::Honoured(by) => by.to_owned(),
            Class::Accepted(why) => format!("accepted, no effect: {why}"),
            Class::Rejected(instead) => format!("refused: {instead}"),
        };
        text += &format!("  {} '{}'\n      {meaning}\n", flag.name, flag.default);
    }
    text
}
