//! Reads and edits the text of a config file on a machine that may have no `metastored` to print it.

use std::collections::BTreeMap;
use std::fmt;

use toml::{Table, Value};

/// The keys that a file sets, by their full names. It is displayed as a config file, without the comments.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct ConfigFile(BTreeMap<String, Value>);

impl ConfigFile {
    pub(crate) fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let mut file = Self::default();
        file.add("", text.parse()?);
        Ok(file)
    }

    fn add(&mut self, prefix: &str, table: Table) {
        for (key, value) in table {
            match value {
                Value::Table(inner) => self.add(&format!("{prefix}{key}."), inner),
                value => drop(self.0.insert(format!("{prefix}{key}"), value)),
            }
        }
    }

    /// True if two texts differ at most in their comments and their layout.
    pub(crate) fn are_equivalent(one: &str, other: &str) -> bool {
        one == other || matches!((Self::parse(one), Self::parse(other)), (Ok(one), Ok(other)) if one == other)
    }

    /// Returns a string, unless it is empty.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.as_str().filter(|text| !text.is_empty())
    }

    /// Returns the items of an array, or of a string with commas.
    pub(crate) fn list(&self, key: &str) -> Vec<&str> {
        match self.0.get(key) {
            Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
            _ => self.text(key).into_iter().flat_map(|text| text.split(',')).map(str::trim).collect(),
        }
    }

    pub(crate) fn set(&mut self, key: &str, text: &str) {
        self.0.insert(key.to_owned(), text.into());
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }
}

impl fmt::Display for ConfigFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // JSON's strings, numbers and arrays are valid TOML, and have one line each.
        self.0.iter().try_for_each(|(key, value)| writeln!(f, "{key} = {}", serde_json::json!(value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_comments_and_line_ends_make_no_difference() {
        let edited = "# ours\r\n[engine.flink]\r\nhome = '/f'\r\nother-homes = [\r\n'/a',\r\n]\r\n";
        let plain = "engine.flink.home = \"/f\"\nengine.flink.other-homes = [\"/a\"]\n";
        assert_eq!(ConfigFile::parse(edited).unwrap().to_string(), plain);
        assert!(ConfigFile::are_equivalent(edited, plain));
        assert!(!ConfigFile::are_equivalent(edited, &plain.replace("/a", "/b")));
    }
}
