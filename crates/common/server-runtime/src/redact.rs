//! Hides the passwords of URLs in text that is printed or logged.

/// Replaces a password.
const HIDDEN: &str = "******";

/// Hides the password of each `[SCHEME://]USER:PASSWORD@HOST`, and the token of each `SCHEME://TOKEN@HOST`.
///
/// `text` is a plain or TOML value. A password with unencoded special characters is hidden too.
pub(crate) fn passwords(text: &str) -> String {
    // `, "` starts the next item of a TOML list. An item without a host may be the start of a password with a comma.
    let mut items: Vec<String> = Vec::new();
    let mut is_open = false;
    for item in text.split_inclusive("\", ") {
        match items.last_mut().filter(|_| is_open && !item.contains("://")) {
            Some(last) => last.push_str(item),
            None => items.push(item.to_owned()),
        }
        is_open = !item.contains('@') && !ends_with_port(item);
    }
    items.iter().map(|item| hide(item)).collect()
}

fn ends_with_port(item: &str) -> bool {
    let port = item.trim_end_matches(['"', ',', ' ', '/']).rsplit(':').next().unwrap_or_default();
    port.parse::<u16>().is_ok()
}

fn hide(item: &str) -> String {
    let Some(end) = item.rfind('@') else { return item.to_owned() };
    let user = item[..end].find("://").map(|scheme| scheme + "://".len());
    let from = user.unwrap_or(0);
    match item[from..end].find(':').map(|colon| from + colon + 1).or(user) {
        Some(start) => format!("{}{HIDDEN}{}", &item[..start], &item[end..]),
        None => item.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::passwords;

    #[test]
    fn only_passwords_are_hidden() {
        for (text, shown) in [
            ("http://u:p@h:1/a", "http://u:******@h:1/a"),
            ("u:p@ss/w rd@h:1", "u:******@h:1"),
            ("http://token@h", "http://******@h"),
            (r#"["a:1", "u:p@b:2", "http://v:q@c"]"#, r#"["a:1", "u:******@b:2", "http://v:******@c"]"#),
            (r#"["http://u:pass", "word@h:1"]"#, r#"["http://u:******@h:1"]"#),
        ] {
            assert_eq!(passwords(text), shown);
        }
        for text in ["", "http://h:1/a", "\"/opt/java@17\"", r#"["a:1", "b:2"]"#] {
            assert_eq!(passwords(text), text);
        }
    }
}
