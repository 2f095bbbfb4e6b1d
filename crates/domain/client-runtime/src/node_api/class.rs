//! Defines the search for the entry class of a run that has no JAR. A dispatcher makes it at the submission, and a node at
//! each start, with the same rules: the first package that has the class counts, and it must have the class only once.

use records::PackageId;
use records::record::PackageRef;
use serde::{Deserialize, Serialize};

/// An error is stored in the job's record, so it has at most this many characters of the class.
const SHOWN_CHARS: usize = 200;

/// The request of `POST /classes/find`. The response lists the paths of the package's files that have the class.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClassQuery {
    /// The package to search.
    pub package: PackageRef,
    /// The fully qualified name of the class.
    pub class: String,
}

/// Returns the file of a package that has the class, if any. Fails if it has several, which may be different versions.
pub fn sole_holder<'a>(
    class: &str,
    package: &PackageId,
    holders: &'a [String],
) -> Result<Option<&'a str>, String> {
    match holders {
        [] => Ok(None),
        [holder] => Ok(Some(holder)),
        [first, second, ..] => Err(format!(
            "class {class:.SHOWN_CHARS$} is in both {first} and {second} of package {package}; create a version that has \
             only one of them"
        )),
    }
}

/// Describes a class that none of the `packages` has.
pub fn class_not_found(class: &str, packages: &[PackageRef]) -> String {
    let names = Vec::from_iter(packages.iter().map(|package| package.id.to_string())).join(", ");
    format!(
        "class {class:.SHOWN_CHARS$} is not in {names}; pass its fully qualified name, add the package that has it, or \
         submit its JAR"
    )
}
