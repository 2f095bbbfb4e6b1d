//! Describes the JSON body that lists a package's files. These types only produce the schema.
#![expect(dead_code, reason = "the node API parses the body")]

use utoipa::ToSchema;

/// The manifest of a package, which is sent before its files.
#[derive(ToSchema)]
#[schema(as = FileList)]
pub(crate) struct FileListWithModes {
    /// The package's files: 1 to 4096.
    files: Vec<ListedFileWithMode>,
    /// The paths of up to 4096 empty directories. If any file is executable, send this field even if it is empty, so
    /// that a node without support for file modes rejects the list instead of ignoring the modes.
    directories: Option<Vec<String>>,
}

/// A file in a package's manifest.
#[derive(ToSchema)]
#[schema(as = ListedFile)]
struct ListedFileWithMode {
    /// The file's relative path in the package, with `/` as the separator.
    #[schema(example = "lib/a.jar")]
    path: String,
    /// The file's size in bytes.
    size: u64,
    /// The BLAKE3 hash of the file's content: 64 hexadecimal digits.
    blake3: String,
    /// Whether the file is executable.
    executable: Option<bool>,
}
