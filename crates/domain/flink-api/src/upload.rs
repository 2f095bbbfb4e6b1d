//! Enforces the rules of `POST /jars/upload`: exactly one file, named `*.jar`, and no other part.

use http::StatusCode;

use crate::answers::UPLOAD_DIRECTORY;
use crate::error::RestError;

/// Validates the parts of one upload as they arrive.
#[derive(Debug, Default)]
pub struct UploadRules {
    files: usize,
    name: Option<String>,
}

impl UploadRules {
    /// Checks the next part. Returns true if it must be read, and false for an extra file, which the caller skips and
    /// which makes [`Self::finish`] fail.
    pub fn part(&mut self, field: Option<&str>, file_name: Option<&str>) -> Result<bool, RestError> {
        let Some(file_name) = file_name else {
            let field = field.unwrap_or_default();
            let text = format!("Received unknown attribute {field}.");
            return Err(RestError::new(StatusCode::BAD_REQUEST, text));
        };
        self.files += 1;
        if self.files > 1 {
            return Ok(false);
        }
        self.name = Some(base_name(file_name).to_owned());
        Ok(true)
    }

    /// Returns the base name of the uploaded file. Call it after the last part.
    pub fn finish(self) -> Result<String, RestError> {
        match self.name {
            Some(name) if self.files == 1 => check_name(name),
            _ => Err(wrong_count(self.files)),
        }
    }
}

/// Validates a JAR's base name. Fails with Flink's error.
pub fn check_name(name: String) -> Result<String, RestError> {
    if !name.ends_with(".jar") || name.contains(|c: char| c.is_control()) || name.len() > MAX_NAME_BYTES {
        return Err(RestError::handler(StatusCode::BAD_REQUEST, "Only Jar files are allowed."));
    }
    Ok(name)
}

/// The maximum length of a JAR's name. With the 37-byte prefix of a JAR id, it stays below the 255 bytes of a file
/// name.
const MAX_NAME_BYTES: usize = 200;

/// Returns Flink's error for an upload without exactly one file.
pub fn wrong_count(files: usize) -> RestError {
    RestError::handler(StatusCode::BAD_REQUEST, format!("Exactly 1 file must be sent, received {files}."))
}

/// Returns Flink's error for a body that is not empty, JSON or multipart.
pub fn unexpected_body() -> RestError {
    RestError::bad_format("EmptyRequestBody")
}

/// The JAR id in `text`, which is an id or the whole `filename` that an upload returned.
pub fn jar_id(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix(UPLOAD_DIRECTORY).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text)
}

/// Returns the last segment of a path, with either `/` or `\` as the separator.
pub fn base_name(path: &str) -> &str {
    path.rsplit(['/', '\\']).next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(parts: &[(Option<&str>, Option<&str>)]) -> Result<String, RestError> {
        let mut rules = UploadRules::default();
        for (field, file) in parts {
            rules.part(*field, *file)?;
        }
        rules.finish()
    }

    #[test]
    fn one_jar_of_any_field_name_is_taken_by_its_base_name() {
        for (given, wanted) in [
            ("x.jar", "x.jar"),
            ("../../../evil.jar", "evil.jar"),
            ("C:\\jobs\\x.jar", "x.jar"),
            ("my job%20x.jar", "my job%20x.jar"),
            ("j\u{f6}b.jar", "j\u{f6}b.jar"),
        ] {
            assert_eq!(judge(&[(Some("any"), Some(given))]).unwrap(), wanted);
        }
    }

    #[test]
    fn everything_else_is_rejected_in_flinks_words() {
        for name in ["wrong.txt", "x.zip", "x.JAR", "", "a\n.jar", &format!("{}.jar", "n".repeat(300))] {
            let rejection = judge(&[(Some("f"), Some(name))]).unwrap_err();
            assert!(rejection.errors()[0].ends_with("Only Jar files are allowed."), "{name}");
        }
        assert!(judge(&[]).unwrap_err().errors()[0].ends_with("received 0."));
        let two = [(Some("a"), Some("x.jar")), (Some("b"), Some("x.jar"))];
        assert!(judge(&two).unwrap_err().errors()[0].ends_with("received 2."));
        let text = judge(&[(Some("a"), Some("x.jar")), (Some("note"), None)]).unwrap_err();
        assert_eq!(text.errors(), ["Received unknown attribute note."]);
    }
}
