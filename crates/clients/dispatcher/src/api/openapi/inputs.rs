//! Describes the inputs that are not JSON: shared parameters and the multipart forms.

use rest_types::RunRequest;
use utoipa::{IntoParams, ToSchema};

/// The path parameters that identify a package.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "handlers extract the path as a tuple")]
pub(crate) struct PackagePath {
    /// The package name: a letter or digit, then up to 127 letters, digits, dots, dashes or underscores.
    #[param(example = "mylib")]
    pub name: String,
    /// The package version. `GET /icp/{name}/{version}` also accepts `latest` for the newest SemVer release.
    #[param(example = "1.0.0")]
    pub version: String,
}

/// The content of a file.
// Generators take `Vec<u8>` for a list of numbers, and a string without this format for text.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "files are streamed")]
pub(crate) struct Binary(Vec<u8>);

/// The files of a package as a multipart form. Each part's file name is its path in the package.
#[derive(Debug, ToSchema)]
#[expect(dead_code, reason = "the form is parsed as a stream")]
pub(crate) struct FilesForm {
    /// One part for each file, with any field name.
    #[schema(value_type = Vec<Binary>, inline)]
    pub file: Vec<Vec<u8>>,
}

/// A run request with an attached JAR. The JAR is the only file part and can have any field name. The other fields are
/// JSON in the part `request`, or text parts named after them.
#[derive(Debug, ToSchema)]
#[expect(dead_code, reason = "the form is parsed as a stream")]
pub(crate) struct RunForm {
    /// The JAR to run.
    #[schema(value_type = String, format = Binary, content_media_type = "application/java-archive", required = false)]
    pub jarfile: Vec<u8>,
    /// The fields of the run request.
    #[schema(required = false)]
    pub request: Option<RunRequest>,
}
