//! Quotes the words of commands that are printed for users to copy.

/// Quotes a word for a POSIX shell if it needs that. The `=` of `--flag=value` stays outside the quotes.
pub fn quote(word: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    let parts = word.split('=').map(|part| quoter.quote(part).expect("only NUL can fail, and it is allowed"));
    parts.collect::<Vec<_>>().join("=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        let words = ["--date=1", "", "a b", "it's", "$(x);", "-Da=b c"].map(quote);
        assert_eq!(words, ["--date=1", "''", "'a b'", "\"it's\"", "'$(x);'", "-Da='b c'"]);
    }

    #[test]
    fn a_quoted_word_is_split_back() {
        for word in ["=", "a=", "=a", "a==~", r"C:\x='$y'", "é\n"] {
            assert_eq!(shlex::split(&quote(word)).unwrap(), [word]);
        }
    }
}
