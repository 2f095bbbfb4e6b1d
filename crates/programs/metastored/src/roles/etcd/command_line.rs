//! Parses flags like Go's flag package: one or two dashes, with the value after `=` or in the next argument.

use server_runtime::ConfigError;

use super::flags::{Flag, find, nearest};
use super::settings::{Settings, Source};

/// Parses the arguments after `metastored etcd`.
pub(crate) fn read(words: &[String]) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            return words.next().map_or(Ok(settings), |word| Err(not_a_flag(word)));
        }
        let Some(text) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            return Err(not_a_flag(word));
        };
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        let flag = known(name)?;
        let value =
            value.or_else(|| flag.kind.implied_value().map(str::to_owned)).or_else(|| words.next().cloned());
        let value = value
            .ok_or_else(|| ConfigError::invalid(flag.name, format!("needs {}", flag.kind.expected())))?;
        settings.set(flag, value, Source::CommandLine)?;
    }
    Ok(settings)
}

fn known(name: &str) -> Result<&'static Flag, ConfigError> {
    let name = if name == "h" { "help" } else { name };
    find(name).ok_or_else(|| {
        let key = format!("--{name}");
        let nearest = nearest(&key, |flag| flag.name.to_owned());
        ConfigError::UnknownKey { place: Source::CommandLine.to_string(), key, nearest }
    })
}

/// Builds the error for an argument that is not a flag: a stray value, or one of etcd's proxy subcommands.
fn not_a_flag(word: &str) -> ConfigError {
    let wants = match word {
        "gateway" | "grpc-proxy" => {
            "a flag; etcd's proxies are not supported: give clients several endpoints, or use a TCP load balancer"
        }
        _ => "a flag, as --name=value or --name value",
    };
    ConfigError::BadValue {
        place: Source::CommandLine.to_string(),
        key: "argument".to_owned(),
        value: format!("{word:?}"),
        wants: wants.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(words: &[&str]) -> Result<Settings, String> {
        let words: Vec<_> = words.iter().map(|word| (*word).to_owned()).collect();
        super::read(&words).map_err(|error| error.to_string())
    }

    #[test]
    fn every_way_to_write_a_flag() {
        for words in [
            &["--name=a=b"][..],
            &["--name", "a=b"],
            &["-name", "a=b"],
            &["-name=a=b", "--"],
            &["--name", "x", "--name=a=b"],
        ] {
            assert_eq!(read(words).unwrap().text("--name"), "a=b", "{words:?}");
        }
        for (words, on) in [
            (&["--unsafe-no-fsync", "--name=x"][..], true),
            (&["--unsafe-no-fsync=false"], false),
            (&["-unsafe-no-fsync=T"], true),
            (&[], false),
        ] {
            assert_eq!(read(words).unwrap().switch("--unsafe-no-fsync"), on, "{words:?}");
        }
    }

    #[test]
    fn what_is_wrong_names_the_flag() {
        for (words, expected) in [
            (&["--nmae=x"][..], "command line: unknown key --nmae; did you mean --name?"),
            (&["--name"], "--name: needs a string"),
            (
                &["--snapshot-count", "many"],
                "command line: --snapshot-count = \"many\": expected a whole number",
            ),
            (
                &["--strict-reconfig-check", "false"],
                "command line: argument = \"false\": expected a flag, as",
            ),
            (&["gateway", "start"], "command line: argument = \"gateway\": expected a flag; etcd's proxies"),
        ] {
            let error = read(words).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
