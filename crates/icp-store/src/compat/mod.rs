//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(missing_docs)]

pub(crate) mod transfer;

#[deprecated(note = "renamed to `FetchRequest`")]
pub use crate::transfer::fetch::FetchRequest as Wanted;

#[deprecated(note = "renamed to `Disposal`")]
pub use crate::adopt::Disposal as GivenUp;

#[deprecated = "use the crate root"]
pub mod descriptor {
    pub use crate::disk::descriptor::{Adopted, DESCRIPTOR_VERSION, Descriptor, Kept, TENTATIVE_VERSION};
}

#[deprecated = "use the crate root"]
pub mod digest {
    pub use crate::package::digest::Digest;
}

#[deprecated = "use the crate root"]
pub mod error {
    pub use crate::package::error::StoreError;
}

#[deprecated = "use the crate root"]
pub mod inspect {
    pub use crate::adopt::inspect::{Finding, InspectError, Inspection};
}

#[deprecated = "use the crate root"]
pub mod layout {
    pub use crate::disk::layout::{Layout, MARKER, check_id, marked_op};
}

#[deprecated = "use the crate root"]
pub mod manifest {
    pub use crate::package::manifest::{FileEntry, Manifest};
}

#[deprecated = "use the crate root"]
pub mod paths {
    pub use crate::package::paths::{PathError, Tree, check_part, check_path, check_tree};
}

#[deprecated = "use the crate root"]
pub mod publish {}

#[deprecated = "use the crate root"]
pub mod staging {
    pub use crate::store::staging::{FileWriter, PartWriter, Sealed, Staging};
}

#[deprecated = "use the crate root"]
pub mod sweep {
    pub use crate::store::sweep::SweepReport;
}

#[deprecated = "use the crate root"]
pub mod verify {
    pub use crate::store::verify::{FileState, VerifyReport};
}
