//! Defines the fields that name the creator and the owner of a record.

use serde::{Deserialize, Serialize};

/// The stored name of [`Ownership::created_by`].
pub(crate) const CREATED_BY: &str = "created_by";

/// The stored name of [`Ownership::owned_by`].
pub(crate) const OWNED_BY: &str = "owned_by";

/// What precedes a team's name wherever a user's name could also stand. No user's name has a colon.
pub const TEAM_PREFIX: &str = "team:";

/// The creator and the owner of a record. Both are stored at the record's top level.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The user who created the record. `None` without authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The team that owns the record, as `team:NAME`. `None` if its creator owns it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owned_by: Option<String>,
}

/// A record that names the user who created it, and the team that owns it.
pub trait Owned {
    /// Returns the creator, or `None` if the record was created without authentication.
    fn created_by(&self) -> Option<&str>;

    /// Returns the owner: `team:NAME`, or without a team the creator.
    fn owned_by(&self) -> Option<&str> {
        self.created_by()
    }

    /// Returns the name of the team that owns the record.
    fn team(&self) -> Option<&str> {
        self.owned_by()?.strip_prefix(TEAM_PREFIX)
    }
}

/// A record that can be handed to a team.
pub trait Transferable: Owned + Clone {
    /// Replaces the owner, and keeps the creator.
    fn set_owner(&mut self, owner: &str);
}

/// Implements [`Owned`] and [`Transferable`] for a record that has the field `ownership`.
macro_rules! impl_owned {
    ($record:ident) => {
        impl $crate::record::owned::Owned for $record {
            fn created_by(&self) -> Option<&str> {
                self.ownership.created_by.as_deref()
            }

            fn owned_by(&self) -> Option<&str> {
                self.ownership.owned_by.as_deref().or(self.created_by())
            }
        }

        impl $crate::record::owned::Transferable for $record {
            fn set_owner(&mut self, owner: &str) {
                self.ownership.owned_by = Some(owner.to_owned());
            }
        }
    };
}

pub(super) use impl_owned;
