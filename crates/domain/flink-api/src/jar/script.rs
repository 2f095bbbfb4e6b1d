//! Wraps a SQL script or a PyFlink program in a JAR, so that it is stored and run like any other job.
//!
//! The JAR's entry class is in the plugin for Flink (`integrations/flink-ha`), and reads the script as a resource.

use std::io::{self, Cursor, Read, Seek, Write as _};

use zip::ZipWriter;

use super::Archive;
use super::write::stored;

/// A kind of script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// Statements in Flink SQL.
    Sql,
    /// A PyFlink program.
    Python,
}

impl Script {
    /// The maximum size of a script.
    pub const MAX_BYTES: usize = 1 << 20;
    /// The maximum size of its JAR. A script in UTF-16 grows by up to half when it is stored as UTF-8.
    pub const MAX_JAR_BYTES: usize = 2 * Self::MAX_BYTES;
    /// The start of the keys in a job's configuration from which the plugin fills in a script's placeholders.
    pub const SETTINGS_PREFIX: &str = "metastore.script.";

    /// Recognizes a script by its file name.
    pub fn of_file(name: &str) -> Option<Self> {
        let (_, extension) = name.rsplit_once('.')?;
        [Self::Sql, Self::Python].into_iter().find(|it| it.extension().eq_ignore_ascii_case(extension))
    }

    /// Recognizes a wrapped script by its entry class.
    pub fn of_class(class: &str) -> Option<Self> {
        [Self::Sql, Self::Python].into_iter().find(|it| it.class() == class)
    }

    fn extension(self) -> &'static str {
        match self {
            Self::Sql => "sql",
            Self::Python => "py",
        }
    }

    fn resource(self) -> String {
        format!("job.{}", self.extension())
    }

    fn class(self) -> &'static str {
        match self {
            Self::Sql => "metastore.flink.SqlScript",
            Self::Python => "metastore.flink.PythonScript",
        }
    }

    /// Returns the JAR. Equal scripts give equal bytes, so that a retry or an unchanged deployment is recognized.
    pub fn to_jar(self, text: &str) -> io::Result<Vec<u8>> {
        let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
        let manifest = format!("Manifest-Version: 1.0\r\nMain-Class: {}\r\n", self.class());
        let file = self.resource();
        for (name, content) in [("META-INF/MANIFEST.MF", &*manifest), (&file, &text.replace("\r\n", "\n"))] {
            writer.start_file(name, stored().last_modified_time(zip::DateTime::DEFAULT))?;
            writer.write_all(content.as_bytes())?;
        }
        Ok(writer.finish()?.into_inner())
    }

    /// Reads the script from its JAR.
    pub fn read(self, jar: impl Read + Seek) -> io::Result<String> {
        let (mut archive, mut bytes) = (Archive::open(jar)?, Vec::new());
        archive.read(&self.resource())?.take(Self::MAX_JAR_BYTES as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > Self::MAX_JAR_BYTES {
            return Err(io::Error::other(format!(
                "{} exceeds {} bytes",
                self.resource(),
                Self::MAX_JAR_BYTES
            )));
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jar::inspect;

    #[test]
    fn a_script_becomes_the_same_jar_whatever_its_line_ends() {
        for (name, script) in [("Job.SQL", Script::Sql), ("a.b.py", Script::Python)] {
            let jar = Script::of_file(name).unwrap().to_jar("a\r\nb").unwrap();
            assert_eq!(jar, script.to_jar("a\nb").unwrap());
            assert_eq!(script.read(Cursor::new(&jar)).unwrap(), "a\nb");
            assert_eq!(Script::of_class(&inspect(Cursor::new(jar)).entry_classes[0]), Some(script));
        }
        assert_eq!([Script::of_file("sql"), Script::of_file("a.sql.jar")], [None; 2]);
    }
}
