//! Checks that every test named in raft-tests/regressions.toml exists.

use anyhow::Context as _;

use crate::tools;

const TEST_LIST: &str = "raft-tests/regressions.toml";

pub(crate) fn check() -> anyhow::Result<Vec<String>> {
    let read = |file: &str| std::fs::read_to_string(tools::root().join(file));
    missing(&read(TEST_LIST).context(TEST_LIST)?, |file| read(file).ok())
}

/// A test is `FILE::FUNCTION`, or the file of a script.
fn missing(list: &str, read: impl Fn(&str) -> Option<String>) -> anyhow::Result<Vec<String>> {
    let list: toml::Table = toml::from_str(list).context(TEST_LIST)?;
    let cases = list.values().filter_map(toml::Value::as_array).flatten();
    let tests = cases.filter_map(|case| case.get("tests")?.as_array()).flatten();
    let exists = |test: &str| match test.split_once("::") {
        Some((file, function)) => read(file).is_some_and(|text| text.contains(&format!("fn {function}("))),
        None => read(test).is_some(),
    };
    let missing_tests = tests.filter(|test| !test.as_str().is_some_and(exists));
    Ok(missing_tests.map(|test| format!("{TEST_LIST} names {test}, which is not there")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_test_is_reported() {
        let list = "[[jobs]]\nexpected = 'one job'\ntests = ['a/b.rs::works', 'a/b.rs::gone', 'c.py']\n";
        assert_eq!(
            missing(list, |_| Some("fn works() {}".to_owned())).unwrap(),
            ["raft-tests/regressions.toml names \"a/b.rs::gone\", which is not there"]
        );
        assert!(missing(list, |_| Some("fn works() {} fn gone() {}".to_owned())).unwrap().is_empty());
        assert_eq!(missing(list, |_| None).unwrap().len(), 3);
    }
}
