//! Gives `run submit` a flag for each option of a run that has no hand-written one. The flag has the option's name in kebab
//! case, and its doc comment as help.

use std::collections::BTreeMap;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use ctl_client::exit::Failure;
use records::record::{Labels, OptionDefinition, OptionKind, RunOptions};
use serde_json::json;

/// The options whose flags have their own name, help or syntax.
const HAND_WRITTEN: [&str; 12] = [
    "cpus",
    "files",
    "flinkVersion",
    "labels",
    "memory",
    "mode",
    "priority",
    "require",
    "secretEnv",
    "secretFiles",
    "standby",
    "timeLimit",
];

/// The derived flags of a command line, each with its values.
#[derive(Debug)]
pub(super) struct DerivedFlags(Vec<(&'static OptionDefinition, Vec<String>)>);

impl DerivedFlags {
    /// Sets the options, without checking their limits.
    pub(super) fn apply(&self, options: &mut RunOptions) -> Result<(), Failure> {
        for (option, values) in &self.0 {
            let flag = format!("--{}", option.key);
            let value = match option.kind {
                OptionKind::Text | OptionKind::WholeNumber | OptionKind::Boolean => json!(values.first()),
                OptionKind::List => json!(values),
                OptionKind::Map => {
                    let map = BTreeMap::from_iter(Labels::split(&flag, values)?);
                    if map.len() < values.len() {
                        return Err(Failure::usage(format!("{flag}: the same KEY is given twice")));
                    }
                    json!(map)
                }
            };
            options.set(option, value).map_err(|reason| Failure::usage(format!("{flag}: {reason}")))?;
        }
        Ok(())
    }
}

fn derived_options() -> impl Iterator<Item = &'static OptionDefinition> {
    RunOptions::definitions().iter().filter(|option| !HAND_WRITTEN.contains(&option.name.as_str()))
}

fn flag_of(option: &'static OptionDefinition) -> Arg {
    let (action, value_name) = match option.kind {
        OptionKind::Text => (ArgAction::Set, "VALUE"),
        OptionKind::WholeNumber => (ArgAction::Set, "N"),
        OptionKind::Boolean => (ArgAction::Set, "true|false"),
        OptionKind::List => (ArgAction::Append, "VALUE"),
        OptionKind::Map => (ArgAction::Append, "KEY=VALUE"),
    };
    let key = option.key.as_str();
    Arg::new(key).long(key).action(action).value_name(value_name).help(option.description.as_str())
}

fn values_of(
    matches: &ArgMatches,
    option: &'static OptionDefinition,
) -> Option<(&'static OptionDefinition, Vec<String>)> {
    Some((option, matches.get_many::<String>(&option.key)?.cloned().collect()))
}

impl Args for DerivedFlags {
    fn augment_args(command: Command) -> Command {
        command.args(derived_options().map(flag_of))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for DerivedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(derived_options().filter_map(|option| values_of(matches, option)).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use records::testing::option_example;
    use serde_json::Value;

    use super::*;

    #[test]
    fn a_flag_can_be_derived_for_every_option() {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        for option in RunOptions::definitions() {
            let (value, wanted) = option_example(option);
            let items: Vec<_> = match &value {
                Value::Array(items) => items.iter().map(text).collect(),
                Value::Object(map) => map.iter().map(|(key, item)| format!("{key}={}", text(item))).collect(),
                single => vec![text(single)],
            };
            let line = items.iter().map(|item| format!("--{}={item}", option.key));
            let command = Command::new("submit").no_binary_name(true).arg(flag_of(option));
            let matches = command.try_get_matches_from(line).unwrap();
            let mut options = RunOptions::default();
            assert!(DerivedFlags(Vec::from_iter(values_of(&matches, option))).apply(&mut options).is_ok());
            assert_eq!(options, wanted, "{}", option.name);
        }
    }
}
