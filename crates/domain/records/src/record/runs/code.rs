//! Defines the names and digests of the code that a run executes.
//!
//! A reference to a package does not identify code for long: a JAR's package is deleted soon after its job, and a removed
//! version can be created again with other files.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::record::StatedRequest;
use crate::stored::UnknownFields;

/// The code of a run, as it was at admission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunCode {
    /// The JAR or script. Absent if the run starts a class of a package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jar: Option<JarCode>,
    /// The packages on the class path, and then those of the run's files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<PackageCode>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub extra: UnknownFields,
}

/// The JAR or script of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JarCode {
    /// The name of the submitted file, cut to 255 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The BLAKE3 digest of the file, as `b3sum` prints it.
    pub digest: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub extra: UnknownFields,
}

/// A package of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PackageCode {
    /// The package's name.
    pub name: String,
    /// The version that was resolved at admission.
    pub version: String,
    /// The BLAKE3 digest of the package's manifest, as in the package's status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub extra: UnknownFields,
}

impl RunCode {
    /// Returns what a request alone says about its code. That is all that is left once the run and its job have expired.
    pub fn of_request(stated: &StatedRequest) -> Option<Self> {
        let jar = JarCode { name: None, digest: stated.jar_digest.clone()?, extra: Default::default() };
        Some(Self { jar: Some(jar), ..Self::default() })
    }

    /// Returns the name and the digest of the JAR, and then of each package.
    pub fn digests(&self) -> impl Iterator<Item = (String, &str)> {
        let jar = self.jar.iter().map(|jar| (jar.name.as_deref().unwrap_or("JAR").to_owned(), &*jar.digest));
        jar.chain(self.packages.iter().map(|package| {
            (format!("{}:{}", package.name, package.version), package.digest.as_deref().unwrap_or("unknown"))
        }))
    }
}

/// Formats the code for a log line: `app.jar@DIGEST, lib:1.0.0@DIGEST`.
impl fmt::Display for RunCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items: Vec<_> = self.digests().map(|(name, digest)| format!("{name}@{digest}")).collect();
        f.write_str(&items.join(", "))
    }
}
