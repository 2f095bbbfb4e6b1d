//! Declares each kind of record once: its key, its type, who may read and write it, and how long it is kept.
//!
//! `records` generates its typed keys from the table, and a replica derives the permissions of its roles from it. The
//! table is a crate of its own because neither of the two may depend on the other.
//!
//! Items that are hidden from this documentation are not offered to other programs.

pub mod node_identity;
pub mod profile;
pub mod protection;
mod table;

/// The prefix of the keys that only Flink's high availability plugin reads. A cluster's id and a slash follow it.
pub const FLINK_HA: &str = "/flink-ha/";

/// The properties of one kind of record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// The start of every key of this kind. It ends with `/`.
    pub prefix: &'static str,
    /// What the records are for.
    pub class: Class,
    /// What removes a record.
    pub retention: Retention,
    /// What the users of the REST API can see.
    pub rest: Exposure,
    /// Which of the records a user sees who is outside a private team.
    pub visibility: Visibility,
    dispatcher: Permission,
    node: Permission,
    cached_by: &'static [Process],
}

impl Kind {
    /// Returns the first segment of the prefix, such as `/icp/` for `/icp/unit/`. Permissions apply to a whole namespace.
    pub fn namespace(&self) -> &'static str {
        let end = self.prefix[1..].find('/').map_or(self.prefix.len(), |slash| slash + 2);
        &self.prefix[..end]
    }

    /// Returns what the certificate of a process allows in a secured cluster.
    pub fn permission(&self, process: Process) -> Permission {
        match process {
            Process::Dispatcher => self.dispatcher,
            Process::Node => self.node,
        }
    }

    /// True if the process's watch cache holds every record of this kind. Of the jobs and runs, a cache holds only
    /// those that concern its process, and so does a node's of the packages and copies.
    pub fn is_cached_by(&self, process: Process) -> bool {
        self.cached_by.contains(&process)
    }
}

/// A client of the store that has a role of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    /// A dispatcher. It can host a node, so it has at least a node's permissions.
    Dispatcher,
    /// A node.
    Node,
}

/// A role's access to a kind. Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Reads and writes are rejected, and watches omit the events.
    Deny,
    /// Reads and watches.
    Read,
    /// Also puts and deletes.
    Write,
}

/// Decides how `metactl doctor` checks a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Invariants relate it to other kinds, so all are read at one revision.
    State,
    /// Entries that are a function of a `State` record, and are compared with it.
    Index,
    /// Says whether the indexes are complete.
    IndexStatus,
    /// No invariant relates it to another record, so it only has to be readable.
    Detail,
}

/// What removes the records of a kind. The planner that writes a record attaches the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// A planner deletes it.
    UntilDeleted,
    /// The end of its writer's session.
    Session,
    /// The end of a retention period.
    Period,
    /// The end of a retention period. It also counts against the history budget, which can remove or shorten it earlier.
    History,
    /// It changes and expires with the record that it lists.
    WithRecord,
}

/// What every user of the REST API can see of a kind. Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    /// No status route shows it.
    Hidden,
    /// Status routes show its content. A store user needs read access to it to call them on a replica.
    Status,
    /// `GET /records` exports a record whose key the caller knows.
    ByKey,
    /// `GET /records` also exports the records under a prefix.
    ByPrefix,
}

/// Which records of a kind stay in the views of a user who is outside a private team. `records::audience` applies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// All of them: no team owns such a record.
    Everyone,
    /// Those whose field `owned_by` does not name the team.
    ByOwner,
    /// Those of a visible job, with which the key starts.
    WithJob,
    /// Those of a visible run, with which the key starts.
    WithRun,
    /// Those of a visible package, with which the key starts.
    WithPackage,
    /// Those that the kind's own rule in `records::audience` accepts, and none without such a rule.
    ByRule,
    /// None of them.
    NoUser,
}

macro_rules! properties {
    ($($(#[$doc:meta])* $name:ident($prefix:literal, $($field:ident: $part:ty),+) => $value:ty {
        $class:ident, $retention:ident, dispatcher: $dispatcher:ident, node: $node:ident, rest: $rest:ident,
        visible: $visibility:ident $(, cached_by: [$($process:ident),+])?
    })+) => {
        /// Every kind of record.
        pub const KINDS: &[Kind] = &[$(Kind {
            prefix: $prefix,
            class: Class::$class,
            retention: Retention::$retention,
            rest: Exposure::$rest,
            visibility: Visibility::$visibility,
            dispatcher: Permission::$dispatcher,
            node: Permission::$node,
            cached_by: &[$($(Process::$process),+)?],
        }),+];
    };
}

rows!(properties);

/// Returns the prefixes of the kinds that `wanted` accepts.
pub fn prefixes(wanted: impl Fn(&Kind) -> bool) -> impl Iterator<Item = &'static str> {
    KINDS.iter().filter(move |kind| wanted(kind)).map(|kind| kind.prefix)
}

/// Returns the namespaces of the kinds that `wanted` accepts, each once and in key order.
pub fn namespaces(wanted: impl Fn(&Kind) -> bool) -> Vec<&'static str> {
    let mut found: Vec<_> = KINDS.iter().filter(|kind| wanted(kind)).map(Kind::namespace).collect();
    found.sort_unstable();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_belongs_to_at_most_one_kind() {
        for Kind { prefix, .. } in KINDS {
            assert!(prefix.starts_with('/') && prefix.ends_with('/'), "{prefix}");
            assert_eq!(prefixes(|other| other.prefix.starts_with(prefix)).count(), 1, "{prefix}");
        }
    }

    #[test]
    fn the_kinds_of_a_namespace_have_the_same_permissions() {
        let shared = |kind: &Kind| (kind.dispatcher, kind.node, kind.rest == Exposure::Hidden);
        for kind in KINDS {
            for other in KINDS.iter().filter(|other| other.namespace() == kind.namespace()) {
                assert_eq!(shared(kind), shared(other), "{} and {}", kind.prefix, other.prefix);
            }
        }
    }

    #[test]
    fn a_process_may_read_what_it_needs() {
        for kind in KINDS {
            assert!(kind.dispatcher >= kind.node.max(Permission::Read), "{}", kind.prefix);
            assert!(!kind.is_cached_by(Process::Node) || kind.node >= Permission::Read, "{}", kind.prefix);
        }
    }
}
