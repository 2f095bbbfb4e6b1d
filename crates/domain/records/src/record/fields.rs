//! Declares the typed fields that a record stores in its `extra`.
//!
//! Every release preserves `extra` when it rewrites a record. [`fields!`] gives a field there a type and accessors.

use kv_client::{Extra, RecordError};
use serde::{Deserialize, Serialize};

/// The field that names the user who created a record.
pub(crate) const CREATED_BY: &str = "created_by";

/// The field that names the team that owns a record, as `team:NAME`.
pub(crate) const OWNED_BY: &str = "owned_by";

/// What precedes a team's name wherever a user's name could also stand. No user's name has a colon.
pub const TEAM_PREFIX: &str = "team:";

/// A record that names the user who created it, and the team that owns it.
pub trait Owned {
    /// Returns the creator, or `None` if the record was created without authentication.
    fn created_by(&self) -> Option<&str>;

    /// Returns the owner: `team:NAME`, or without a team the creator.
    fn owned_by(&self) -> Option<&str> {
        self.created_by()
    }

    /// Returns the name of the team that owns the record.
    fn team(&self) -> Option<&str> {
        self.owned_by()?.strip_prefix(TEAM_PREFIX)
    }
}

/// A record that can be handed to a team.
pub trait Transferable: Owned + Clone {
    /// Replaces the owner, and keeps the creator.
    fn set_owner(&mut self, owner: &str);
}

/// Implements `Record` for a struct, and declares its fields in `extra` as `"stored name": Type => getter, setter;`.
///
/// An absent field has its type's default, and the default is not stored. A record in which a field has another type
/// is damaged. So choose a type that accepts what a later release may write: a string rather than a closed enum.
///
/// `with Creator` adds the fields behind `Owned`, and `with Options` the fields of `RunOptions`.
macro_rules! fields {
    ($record:ident $(with $($group:ident),+)? {$(
        $(#[$doc:meta])*
        $name:literal: $type:ty => $get_vis:vis $get:ident, $set_vis:vis $set:ident $(($argument:ty))?;
    )*}) => {
        impl $record {$(
            $(#[$doc])*
            $get_vis fn $get(&self) -> $type {
                $crate::record::fields::get(&self.extra, $name)
            }

            #[doc = concat!("Sets the value that `", stringify!($get), "` returns.")]
            $set_vis fn $set(&mut self, value: fields!(@first $($argument,)? $type,)) {
                $crate::record::fields::set::<$type>(&mut self.extra, $name, &value);
            }
        )*}

        $($(fields!(@impl $group $record);)+)?

        impl kv_client::Record for $record {
            fn check_fields(&self) -> Result<(), kv_client::RecordError> {
                $($crate::record::fields::read::<$type>(&self.extra, $name)?;)*
                $($(fields!(@check $group &self.extra)?;)+)?
                Ok(())
            }
        }

        #[cfg(test)]
        impl $crate::record::fields::Declared for $record {
            const NAMES: &[&str] = &[$($name),*];
        }
    };
    (@first $first:ty, $($rest:ty,)*) => { $first };
    (@impl Creator $record:ident) => {
        impl $crate::record::fields::Owned for $record {
            fn created_by(&self) -> Option<&str> {
                $crate::record::fields::get(&self.extra, $crate::record::fields::CREATED_BY)
            }

            fn owned_by(&self) -> Option<&str> {
                let team: Option<&str> = $crate::record::fields::get(&self.extra, $crate::record::fields::OWNED_BY);
                team.or_else(|| self.created_by())
            }
        }

        impl $crate::record::fields::Transferable for $record {
            fn set_owner(&mut self, owner: &str) {
                self.extra.insert($crate::record::fields::OWNED_BY.to_owned(), owner.into());
            }
        }
    };
    (@check Creator $extra:expr) => {
        $crate::record::fields::read::<Option<&str>>($extra, $crate::record::fields::CREATED_BY)
            .and($crate::record::fields::read::<Option<&str>>($extra, $crate::record::fields::OWNED_BY))
    };
    (@impl Options $record:ident) => {
        impl $record {
            /// Returns the options that the run was submitted with.
            pub fn options(&self) -> $crate::record::RunOptions {
                $crate::record::RunOptions::read(&self.extra).unwrap_or_default()
            }
        }
    };
    (@check Options $extra:expr) => { $crate::record::RunOptions::read($extra) };
}

pub(super) use fields;

pub(super) fn unreadable(name: &str, error: &serde_json::Error) -> RecordError {
    RecordError::Malformed(format!("field `{name}`: {error}"))
}

pub(super) fn read<'a, T: Deserialize<'a> + Default>(extra: &'a Extra, name: &str) -> Result<T, RecordError> {
    let Some(value) = extra.get(name) else { return Ok(T::default()) };
    T::deserialize(value).map_err(|error| unreadable(name, &error))
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Decoding has checked the field, so it is unreadable only if the program itself wrote to `extra`.
pub(super) fn get<'a, T: Deserialize<'a> + Default>(extra: &'a Extra, name: &str) -> T {
    read(extra, name).unwrap_or_default()
}

pub(super) fn set<T: Serialize + Default + PartialEq>(extra: &mut Extra, name: &str, value: &T) {
    if *value == T::default() {
        extra.remove(name);
    } else {
        extra.insert(name.to_owned(), serde_json::json!(value));
    }
}

/// Lets the tests enumerate the fields of a record.
#[cfg(test)]
pub(super) trait Declared: kv_client::Record {
    const NAMES: &[&str];
}

#[cfg(test)]
mod tests {
    use kv_client::record::{from_bytes, to_bytes};
    use serde_json::{Value, json};

    use super::*;
    use crate::record::{FlinkJob, Jar, Job, Manifest, NameHolder, Node, Package, Run, RunOptions, RunToken};

    const JOB: &str = include_str!("../../testdata/job-with-history.json");
    const NODE: &str = include_str!("../../testdata/node-with-security.json");
    const RUN: &str = include_str!("../../testdata/run-held.json");
    const TOKEN: &str = include_str!("../../testdata/run-token-with-labels.json");

    fn with<T: Declared>(stored: &str, name: &str, value: Value) -> Result<T, RecordError> {
        let mut record: Value = serde_json::from_str(stored).unwrap();
        record[name] = value;
        from_bytes(record.to_string().as_bytes())
    }

    fn assert_checked<T: Declared>(stored: &str, shared: &[&str]) {
        let later: T = with(stored, "of_a_later_release", json!([1.5])).unwrap();
        assert!(String::from_utf8_lossy(&to_bytes(&later)).contains(r#""of_a_later_release":[1.5]"#));
        for name in T::NAMES.iter().chain(shared) {
            let error = with::<T>(stored, name, json!([1.5])).err();
            let is_named = |text: &str| text.starts_with(&format!("field `{name}`"));
            assert!(
                matches!(&error, Some(RecordError::Malformed(text)) if is_named(text)),
                "{name}: {error:?}"
            );
        }
    }

    /// It also fails if an option has the name of a struct field of one of the three records.
    #[test]
    fn an_unreadable_field_damages_its_record() {
        let options = RunOptions::default().fields();
        let of_runs: Vec<&str> = options.keys().map(String::as_str).chain([CREATED_BY, OWNED_BY]).collect();
        assert_checked::<Run>(RUN, &of_runs);
        assert_checked::<RunToken>(TOKEN, &of_runs);
        assert_checked::<Job>(JOB, &of_runs);
        assert!(with::<Job>(JOB, "real_pause_ms", json!("soon")).is_err());
        assert_checked::<Node>(NODE, &[]);
        assert_checked::<Manifest>(include_str!("../../testdata/manifest-with-modes.json"), &[]);
        assert_checked::<Package>(include_str!("../../testdata/package-with-modes.json"), &[CREATED_BY]);
        assert_checked::<FlinkJob>(include_str!("../../testdata/flink-job.json"), &[CREATED_BY]);
        assert_checked::<Jar>(include_str!("../../testdata/jar-with-requirements.json"), &[CREATED_BY]);
        assert_checked::<NameHolder>(r#"{"v":1,"name":"app"}"#, &[CREATED_BY]);
    }

    #[test]
    fn values_of_a_later_release_are_not_damage() {
        with::<Node>(NODE, "capabilities", json!(["gpu"])).unwrap();
        with::<Node>(NODE, "rest_scheme", json!("quic")).unwrap();
        assert!(
            with::<Node>(NODE, "security", json!({ "secured": true, "fips": 1 })).unwrap().security().secured
        );
        let long = "v".repeat(100);
        assert_eq!(with::<Run>(RUN, "labels", json!({ "a": long })).unwrap().options().labels["a"], long);

        let event = json!({ "preempt": { "at": 1 } });
        let before: Job = with(JOB, "history", json!({ "entries": [event] })).unwrap();
        let mut after = Job { waiting: Some("another reason".into()), ..before.clone() };
        crate::history::record(&before, &mut after, 20);
        assert_ne!(after.extra["history"], before.extra["history"]);
        assert_eq!(after.extra["history"]["entries"][0], event);
    }

    #[test]
    fn setters_write_the_stored_form_and_omit_defaults() {
        let mut run: Run = from_bytes(RUN.as_bytes()).unwrap();
        run.set_held(false);
        assert!(!run.extra.contains_key("held"));
        run.set_held(true);
        assert_eq!(to_bytes(&run), RUN.trim_end());
    }
}
