//! Masks secret values of a job's configuration in responses, as Flink does.

/// Flink's list of the substrings that mark a key as secret.
const SENSITIVE: [&str; 11] = [
    "password",
    "secret",
    "fs.azure.account.key",
    "apikey",
    "api-key",
    "auth-params",
    "service-key",
    "token",
    "basic-auth",
    "jaas.config",
    "http-headers",
];

/// Additional substrings that are common in the names of environment variables and system properties.
const ALSO_SENSITIVE: [&str; 5] = ["passwd", "passphrase", "credential", "private-key", "access-key"];
/// Suffixes that mark a key as secret. They are too short to match anywhere in a key.
const SENSITIVE_ENDINGS: [&str; 4] = ["-pass", ".pass", "-pwd", ".pwd"];

/// The text that replaces a secret.
#[doc(hidden)]
pub const HIDDEN: &str = "******";

/// Returns true if the key's name marks its value as secret.
pub fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase().replace('_', "-");
    SENSITIVE.iter().chain(&ALSO_SENSITIVE).any(|part| key.contains(part))
        || SENSITIVE_ENDINGS.iter().any(|ending| key.ends_with(ending))
        || (key.starts_with("containerized.") && key.ends_with("-key"))
}

/// Returns true if a value contains a secret: an assignment to a secret name, as in `-Ddb.password=x` or in the query
/// of a URL, or a URL with a password.
pub fn contains_secret(value: &str) -> bool {
    let assigns = value
        .split([' ', '&', ';', '?', ',', '\n'])
        .any(|word| word.rsplit_once('=').is_some_and(|(names, _)| names.split('=').any(is_secret)));
    let has_password = |rest: &str| {
        let authority = rest.split(['/', ' ']).next().unwrap_or_default();
        authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'))
    };
    assigns || value.split("://").skip(1).any(has_password)
}

/// Returns the value, or a mask if it is secret.
pub fn shown<'a>(key: &str, value: &'a str) -> &'a str {
    if is_secret(key) || contains_secret(value) { HIDDEN } else { value }
}

#[cfg(test)]
mod tests {
    use super::shown;

    #[test]
    fn secrets_are_hidden_whatever_the_case_of_their_key() {
        for key in ["s3.secret-key", "db.Password", "my.API-KEY", "security.kerberos.jaas.config"] {
            assert_eq!(shown(key, "x"), "******", "{key}");
        }
        for key in ["parallelism.default", "restart-strategy.type", "pass.word"] {
            assert_eq!(shown(key, "x"), "x", "{key}");
        }
    }

    #[test]
    fn secrets_in_variables_and_jvm_options_are_hidden() {
        for name in ["API_KEY", "PGPASSWORD", "DB_PASS", "AWS_ACCESS_KEY_ID", "SIGNING_KEY"] {
            assert_eq!(shown(&format!("containerized.master.env.{name}"), "x"), "******", "{name}");
        }
        for value in
            ["-Xmx1g -Ddb.password=x", "postgres://me:x@db/a", "jdbc:mysql://db/a?user=me&password=x"]
        {
            assert_eq!(shown("env.java.opts.all", value), "******", "{value}");
        }
        for value in ["-Xmx1g -Dmode=token", "ssh://me@host:22/a:b@c"] {
            assert_eq!(shown("env.java.opts.all", value), value);
        }
    }
}
