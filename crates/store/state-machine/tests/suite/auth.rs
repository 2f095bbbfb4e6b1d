//! Tests the state machine's authorization: what roles permit, when a change takes effect, and what a checkpoint keeps.

use bytes::Bytes;
use kv_types::{
    Access, AuthChange, AuthRejection, Command, Compare, DeleteRangeRequest, Identity, KeyRange, Op,
    Permission, PutRequest, Rejection, Response, Txn,
};
use state_machine::{ClusterInfo, Core, EntryPosition};

use crate::rig::{TestStore, export_in_chunks};

type CommandResult = Result<Response, Rejection>;

const DONE: CommandResult = Ok(Response::Done);

fn rejected(rejection: AuthRejection) -> CommandResult {
    Err(Rejection::Auth(rejection))
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

fn add_user(name: &str) -> AuthChange {
    AuthChange::AddUser { name: name.into(), password: Some(format!("hash of {name}")) }
}

fn grant_role(user: &str, role: &str) -> AuthChange {
    AuthChange::GrantRole { user: user.into(), role: role.into() }
}

fn grant_to_role_r(access: Access, range: KeyRange) -> AuthChange {
    AuthChange::GrantPermission { role: "r".into(), permission: Permission { access, range } }
}

/// Returns what a login token for `user` contains. `since` is the version of the user's password.
fn identity(core: &Core, user: &str) -> Identity {
    Identity { user: user.into(), since: core.auth().users()[user].since }
}

fn run_as(store: &mut TestStore, who: &Identity, command: Command) -> CommandResult {
    store.run(Command::AsUser { who: who.clone(), command: Box::new(command) })
}

/// Returns the store, and the identities of `root` and of the user `u`. That user may read the key `ro`, write the key
/// `wo`, and do both with keys that start with `p`. It has no access to other keys, such as `zz`.
fn with_auth_enabled() -> (TestStore, Identity, Identity) {
    let mut store = TestStore::new();
    for change in [
        add_user("root"),
        grant_role("root", "root"),
        add_user("u"),
        AuthChange::AddRole { name: "r".into() },
        grant_to_role_r(Access::ReadWrite, KeyRange::between("p", "q")),
        grant_to_role_r(Access::Read, KeyRange::one("ro")),
        grant_to_role_r(Access::Write, KeyRange::one("wo")),
        grant_role("u", "r"),
        AuthChange::Enable { token_key: [7; 32] },
    ] {
        assert_eq!(store.run(Command::Auth(change.clone())), DONE, "{change:?}");
    }
    let (root, user) = (identity(&store.core, "root"), identity(&store.core, "u"));
    (store, root, user)
}

#[test]
fn a_user_is_limited_by_its_roles_and_root_is_not() {
    let (mut store, root, user) = with_auth_enabled();
    let with_prev_kv = |put: PutRequest| PutRequest { prev_kv: true, ..put };
    let delete = |range| DeleteRangeRequest { range, prev_kv: false };
    let with_compare = Txn { compare: vec![Compare::absent("zz")], ..Txn::default() };
    let in_failure_branch = Txn { failure: vec![Op::put("zz", "")], ..Txn::default() };
    let nested = Txn {
        success: vec![Op::Txn(Txn { success: vec![Op::get("wo")], ..Txn::default() })],
        ..Txn::default()
    };
    let (allowed, denied) = (true, false);
    let cases = [
        (Command::Put(put("pa")), allowed),
        (Command::Put(with_prev_kv(put("pa"))), allowed),
        (Command::Put(put("q")), denied),
        (Command::Put(put("ro")), denied),
        (Command::Put(put("wo")), allowed),
        (Command::Put(with_prev_kv(put("wo"))), denied), // `prev_kv` reads the key.
        (Command::DeleteRange(delete(KeyRange::between("p", "q"))), allowed),
        (Command::DeleteRange(delete(KeyRange::between("p", "q\0"))), denied), // Includes `q`.
        (Command::Txn(with_compare), denied),
        (Command::Txn(in_failure_branch), denied),
        (Command::Txn(nested), denied),
        (Command::Compact(3), denied),
        (Command::Auth(add_user("v")), denied),
    ];
    for (command, is_allowed) in cases {
        let revision = store.core.revision();
        let result = run_as(&mut store, &user, command.clone());
        if is_allowed {
            assert!(result.is_ok(), "{command:?}: {result:?}");
        } else {
            assert_eq!(result, rejected(AuthRejection::Denied), "{command:?}");
            assert_eq!(store.core.revision(), revision, "a rejected command changes nothing");
        }
        assert!(run_as(&mut store, &root, command.clone()).is_ok(), "{command:?}");
    }
}

#[test]
fn only_internal_commands_run_without_a_user() {
    let (mut store, ..) = with_auth_enabled();
    assert!(store.core.auth().rights(None).is_err(), "a caller without a user has no rights");
    for command in [
        Command::Put(put("pa")),
        Command::Txn(Txn::default()),
        Command::LeaseGrant { id: 7, ttl: 60 },
        Command::LeaseRevoke { id: 7 },
        Command::Auth(AuthChange::Disable),
    ] {
        assert_eq!(store.run(command.clone()), rejected(AuthRejection::NoUser), "{command:?}");
    }
    // The store also proposes these two commands itself, so they need no user.
    assert_eq!(store.run(Command::Compact(1)), DONE);
    assert_eq!(store.run(Command::LeaseTick), DONE);
}

#[test]
fn a_password_change_or_user_deletion_invalidates_tokens() {
    let (mut store, root, user) = with_auth_enabled();
    let unknown = Identity { user: "nobody".into(), since: 2 };
    assert_eq!(run_as(&mut store, &unknown, Command::Put(put("pa"))), rejected(AuthRejection::InvalidToken));
    let change = AuthChange::ChangePassword { name: "u".into(), password: "new".into() };
    assert_eq!(run_as(&mut store, &root, Command::Auth(change)), DONE);
    assert_eq!(run_as(&mut store, &user, Command::Put(put("pa"))), rejected(AuthRejection::InvalidToken));
    let renewed = identity(&store.core, "u");
    assert!(run_as(&mut store, &renewed, Command::Put(put("pa"))).is_ok());
    // A recreated user does not inherit the old user's tokens.
    for change in [AuthChange::DeleteUser { name: "u".into() }, add_user("u"), grant_role("u", "r")] {
        assert_eq!(run_as(&mut store, &root, Command::Auth(change)), DONE);
    }
    assert_eq!(run_as(&mut store, &renewed, Command::Put(put("pa"))), rejected(AuthRejection::InvalidToken));
    assert_eq!(run_as(&mut store, &root, Command::Auth(AuthChange::Disable)), DONE);
    assert!(run_as(&mut store, &renewed, Command::Put(put("zz"))).is_ok(), "authentication is disabled");
}

#[test]
fn using_a_lease_requires_access_to_all_its_keys() {
    let (mut store, root, user) = with_auth_enabled();
    let leased = |key| Command::Put(PutRequest { lease: 5, ..put(key) });
    run_as(&mut store, &user, Command::LeaseGrant { id: 5, ttl: 60 }).unwrap();
    run_as(&mut store, &user, leased("pa")).unwrap();
    run_as(&mut store, &root, leased("zz")).unwrap(); // The lease now has a key that the user may not write.
    let in_txn = Command::Txn(Txn { success: vec![Op::put_leased("pb", "", 5)], ..Txn::default() });
    for command in [leased("pa"), in_txn, Command::LeaseRevoke { id: 5 }] {
        assert_eq!(run_as(&mut store, &user, command), rejected(AuthRejection::Denied));
    }
    assert_eq!(run_as(&mut store, &root, Command::LeaseRevoke { id: 5 }), DONE);
}

#[test]
fn a_user_cannot_impersonate_another() {
    let (mut store, root, user) = with_auth_enabled();
    let as_root = Command::AsUser { who: root, command: Box::new(Command::Put(put("zz"))) };
    assert_eq!(run_as(&mut store, &user, as_root), rejected(AuthRejection::Denied));
}

#[test]
fn authentication_requires_the_root_user_and_role() {
    let (mut store, root, _) = with_auth_enabled();
    for change in [
        AuthChange::DeleteUser { name: "root".into() },
        AuthChange::RevokeRole { user: "root".into(), role: "root".into() },
        AuthChange::DeleteRole { name: "root".into() },
    ] {
        assert_eq!(run_as(&mut store, &root, Command::Auth(change)), rejected(AuthRejection::RootIsNeeded));
    }
    let mut empty = TestStore::new();
    let enable = || Command::Auth(AuthChange::Enable { token_key: [1; 32] });
    assert_eq!(empty.run(enable()), rejected(AuthRejection::NoRootUser));
    empty.run(Command::Auth(add_user("root"))).unwrap();
    assert_eq!(empty.run(enable()), rejected(AuthRejection::NoRootRole));
}

#[test]
fn users_and_roles_are_checkpointed_hashed_and_restored() {
    let hash_without_auth = TestStore::new().core.state_hash();
    let (mut store, root, user) = with_auth_enabled();
    assert_eq!(store.core.state_hash(), store.core.recompute_hash());
    assert_ne!(store.core.state_hash(), hash_without_auth);
    let export = |core: &Core| {
        let mut frozen = core.freeze();
        let records: Vec<_> = export_in_chunks(&mut frozen, 64).collect();
        assert_eq!(frozen.is_sound(), Some(true), "the exported records have the state's hash");
        records
    };
    let records = export(&store.core);
    let copy = Core::import(records.clone().into_iter()).unwrap();
    assert_eq!(copy.auth(), store.core.auth());
    assert_eq!(copy.state_hash(), store.core.state_hash());
    // A user's record has a key that ends with the user's name.
    let without_a_user: Vec<_> = records.into_iter().filter(|(key, _)| !key.ends_with(b"u")).collect();
    Core::import(without_a_user.into_iter()).map(drop).expect_err("a user is missing");

    // A restore into a new cluster, which raises the revision by 1000, keeps the users and their limits.
    let info = ClusterInfo { cluster_id: 9, name: Bytes::from_static(b"new"), feature_level: 3 };
    let restored = copy.restored(info, EntryPosition { index: 1, term: 1 }, 1_000);
    assert_eq!(restored.auth(), store.core.auth());
    assert!(
        restored.auth().rights(Some(&user)).is_ok_and(|rights| !rights.are_all()),
        "`u` has no root access"
    );
    // Disabling authentication keeps the incrementally maintained hash correct.
    assert_eq!(run_as(&mut store, &root, Command::Auth(AuthChange::Disable)), DONE);
    assert_eq!(store.core.state_hash(), store.core.recompute_hash());
}
