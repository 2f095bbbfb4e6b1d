//! Masks the passwords that are written in a script, so that showing it does not copy them into terminals and CI logs.
//!
//! It looks for a name and a quoted value without parsing the script, and so also finds them in comments and in SQL
//! inside a Python string. It is no access control: the script's package has the whole text.

use std::ops::Range;

use super::Script;
use crate::sensitive::{contains_secret, is_secret};

const QUOTES: [char; 2] = ['\'', '"'];

impl Script {
    /// Returns the script with the values of options such as `'password' = '...'` masked. Every line keeps its number.
    pub fn masked(self, text: &str) -> String {
        // Python also has them in dictionaries and in calls such as `set("password", "...")`.
        let separators: &[char] = if self == Self::Python { &['=', ':', ','] } else { &['='] };
        let (mut shown, mut copied) = (String::new(), 0);
        for (at, _) in text.match_indices(separators) {
            let Some(value) = (at >= copied).then(|| self.secret_after(text, at)).flatten() else { continue };
            shown.extend([&text[copied..value.start], "******"]);
            shown.extend(text[value.clone()].matches('\n'));
            copied = value.end;
        }
        shown + &text[copied..]
    }

    /// Returns the content of the literal that follows the separator `at`, if it is secret.
    fn secret_after(self, text: &str, at: usize) -> Option<Range<usize>> {
        let before = text[..at].trim_end().trim_end_matches(']');
        // An unquoted name is a column in SQL, and in Python a variable only before `=`.
        let is_assignment = self == Self::Python && text[at..].starts_with('=');
        let before = before.strip_suffix(QUOTES).or(is_assignment.then_some(before))?;
        let key =
            &before[before.trim_end_matches(|c: char| c.is_alphanumeric() || "._-".contains(c)).len()..];

        let after = text[at + 1..].trim_start();
        let after = after.strip_prefix(['b', 'f', 'r']).unwrap_or(after);
        let quote =
            ["'''", "\"\"\""].into_iter().find(|quote| self == Self::Python && after.starts_with(quote));
        let quote = quote.or_else(|| after.get(..1).filter(|first| first.starts_with(QUOTES)))?;
        let rest = &after[quote.len()..];
        let value = &rest[..self.literal_length(rest, quote)?];

        let is_reference = value.starts_with("${secret:") && value.find('}') == Some(value.len() - 1);
        // A long Python string is usually SQL, whose options are masked one by one.
        let is_hidden = is_secret(key) || (!key.is_empty() && quote.len() == 1 && contains_secret(value));
        let start = text.len() - rest.len();
        (is_hidden && !is_reference && !value.is_empty()).then_some(start..start + value.len())
    }

    /// Returns the position of the closing quote. SQL doubles a quote in a literal, and Python escapes it.
    fn literal_length(self, rest: &str, quote: &str) -> Option<usize> {
        let (bytes, quote, mut at) = (rest.as_bytes(), quote.as_bytes(), 0);
        loop {
            match bytes.get(at..)? {
                [b'\\', ..] if self == Self::Python => at += 2,
                [first, second, ..] if [*first] == quote && first == second => at += 2,
                tail if tail.starts_with(quote) => return Some(at),
                _ => at += 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Script::{Python, Sql};

    #[test]
    fn the_values_of_secret_options_are_masked() {
        for (script, text, shown) in [
            (Sql, "('user'='é', 'Password' = 'it''s é')", "('user'='é', 'Password' = '******')"),
            (Sql, "-- it's\nSET 's3.secret-key'\n= 'a\\';", "-- it's\nSET 's3.secret-key'\n= '******';"),
            (Sql, "'sasl.jaas.config' = 'a\npassword=\"b\";', x", "'sasl.jaas.config' = '******\n', x"),
            (Sql, "'url' = 'jdbc:mysql://db/a?password=x'", "'url' = '******'"),
            (Sql, "'password' = '${secret:db}x'", "'password' = '******'"),
            (Python, r#"connect(password=r"a\"b")"#, r#"connect(password=r"******")"#),
            (Python, "{'token': 'a'}; set('db.pwd', 'b')", "{'token': '******'}; set('db.pwd', '******')"),
            (Python, "env['API_KEY'] = '''a'b'''", "env['API_KEY'] = '''******'''"),
            (Python, r#"ddl = """x 'password' = 'a' y""""#, r#"ddl = """x 'password' = '******' y""""#),
        ] {
            assert_eq!(script.masked(text), shown);
        }
        for text in
            ["'password' = '${secret:db}'", "WHERE token = 'a' AND b IN ('token', 'c')", "'token' = '", "="]
        {
            assert_eq!(Sql.masked(text), text);
        }
    }
}
