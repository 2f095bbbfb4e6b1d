//! Tests the state machine's authorization: what roles permit, when a change takes effect, and what a checkpoint keeps.

use bytes::Bytes;
use meta_core::{ClusterInfo, Core, EntryPosition};
use meta_types::{
    Access, AuthChange, AuthRejection, Command, Compare, DeleteRangeRequest, Identity, KeyRange, Op,
    Permission, PutRequest, Rejection, Response, Txn,
};

use crate::rig::Rig;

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

fn allow(access: Access, range: KeyRange) -> AuthChange {
    AuthChange::GrantPermission { role: "r".into(), permission: Permission { access, range } }
}

/// Returns what a login token for `user` contains. `since` is the version of the user's password.
fn identity(core: &Core, user: &str) -> Identity {
    Identity { user: user.into(), since: core.auth().users()[user].since }
}

fn run_as(rig: &mut Rig, who: &Identity, command: Command) -> CommandResult {
    rig.run(Command::AsUser { who: who.clone(), command: Box::new(command) })
}

/// Returns the store, `root`, and the user `u`, which may read `ro`, write `wo`, do both in `p..q`, and not use `zz`.
fn with_auth_enabled() -> (Rig, Identity, Identity) {
    let mut rig = Rig::new();
    for change in [
        add_user("root"),
        grant_role("root", "root"),
        add_user("u"),
        AuthChange::AddRole { name: "r".into() },
        allow(Access::ReadWrite, KeyRange::between("p", "q")),
        allow(Access::Read, KeyRange::one("ro")),
        allow(Access::Write, KeyRange::one("wo")),
        grant_role("u", "r"),
        AuthChange::Enable { token_key: [7; 32] },
    ] {
        assert_eq!(rig.run(Command::Auth(change.clone())), DONE, "{change:?}");
    }
    let (root, user) = (identity(&rig.core, "root"), identity(&rig.core, "u"));
    (rig, root, user)
}

#[test]
fn a_user_is_limited_by_its_roles_and_root_is_not() {
    let (mut rig, root, user) = with_auth_enabled();
    let with_prev_kv = |put: PutRequest| PutRequest { prev_kv: true, ..put };
    let delete = |range| DeleteRangeRequest { range, prev_kv: false };
    let with_compare = Txn { compare: vec![Compare::absent("zz")], ..Txn::default() };
    let in_failure_branch = Txn { failure: vec![Op::put("zz", "")], ..Txn::default() };
    let nested = Txn {
        success: vec![Op::Txn(Txn { success: vec![Op::get("wo")], ..Txn::default() })],
        ..Txn::default()
    };
    let commands_and_allowed = [
        (Command::Put(put("pa")), true),
        (Command::Put(with_prev_kv(put("pa"))), true),
        (Command::Put(put("q")), false),
        (Command::Put(put("ro")), false),
        (Command::Put(put("wo")), true),
        (Command::Put(with_prev_kv(put("wo"))), false), // `prev_kv` reads the key.
        (Command::DeleteRange(delete(KeyRange::between("p", "q"))), true),
        (Command::DeleteRange(delete(KeyRange::between("p", "q\0"))), false), // Includes `q`.
        (Command::Txn(with_compare), false),
        (Command::Txn(in_failure_branch), false),
        (Command::Txn(nested), false),
        (Command::Compact(3), false),
        (Command::Auth(add_user("v")), false),
    ];
    for (command, allowed) in commands_and_allowed {
        let revision = rig.core.revision();
        let result = run_as(&mut rig, &user, command.clone());
        if allowed {
            assert!(result.is_ok(), "{command:?}: {result:?}");
        } else {
            assert_eq!(result, rejected(AuthRejection::Denied), "{command:?}");
            assert_eq!(rig.core.revision(), revision, "a rejected command changes nothing");
        }
        assert!(run_as(&mut rig, &root, command.clone()).is_ok(), "{command:?}");
    }
}

#[test]
fn only_internal_commands_run_without_a_user() {
    let (mut rig, ..) = with_auth_enabled();
    assert!(rig.core.auth().rights(None).is_err(), "a caller without a user has no rights");
    for command in [
        Command::Put(put("pa")),
        Command::Txn(Txn::default()),
        Command::LeaseGrant { id: 7, ttl: 60 },
        Command::LeaseRevoke { id: 7 },
        Command::Auth(AuthChange::Disable),
    ] {
        assert_eq!(rig.run(command.clone()), rejected(AuthRejection::NoUser), "{command:?}");
    }
    assert_eq!(rig.run(Command::Compact(1)), DONE);
    assert_eq!(rig.run(Command::LeaseTick), DONE);
}

#[test]
fn a_password_change_or_user_deletion_invalidates_tokens() {
    let (mut rig, root, user) = with_auth_enabled();
    let unknown = Identity { user: "nobody".into(), since: 2 };
    assert_eq!(run_as(&mut rig, &unknown, Command::Put(put("pa"))), rejected(AuthRejection::InvalidToken));
    let change = AuthChange::ChangePassword { name: "u".into(), password: "new".into() };
    assert_eq!(run_as(&mut rig, &root, Command::Auth(change)), DONE);
    assert_eq!(run_as(&mut rig, &user, Command::Put(put("pa"))), rejected(AuthRejection::InvalidToken));
    let renewed = identity(&rig.core, "u");
    assert!(run_as(&mut rig, &renewed, Command::Put(put("pa"))).is_ok());
    // A recreated user does not inherit the old user's tokens.
    for change in [AuthChange::DeleteUser { name: "u".into() }, add_user("u"), grant_role("u", "r")] {
        assert_eq!(run_as(&mut rig, &root, Command::Auth(change)), DONE);
    }
    assert_eq!(run_as(&mut rig, &renewed, Command::Put(put("pa"))), rejected(AuthRejection::InvalidToken));
    assert_eq!(run_as(&mut rig, &root, Command::Auth(AuthChange::Disable)), DONE);
    assert!(run_as(&mut rig, &renewed, Command::Put(put("zz"))).is_ok(), "authentication is disabled");
}

#[test]
fn using_a_lease_requires_access_to_all_its_keys() {
    let (mut rig, root, user) = with_auth_enabled();
    let leased = |key| Command::Put(PutRequest { lease: 5, ..put(key) });
    run_as(&mut rig, &user, Command::LeaseGrant { id: 5, ttl: 60 }).unwrap();
    run_as(&mut rig, &user, leased("pa")).unwrap();
    run_as(&mut rig, &root, leased("zz")).unwrap(); // The lease now has a key that the user may not write.
    let in_txn = Command::Txn(Txn { success: vec![Op::put_leased("pb", "", 5)], ..Txn::default() });
    for command in [leased("pa"), in_txn, Command::LeaseRevoke { id: 5 }] {
        assert_eq!(run_as(&mut rig, &user, command), rejected(AuthRejection::Denied));
    }
    assert_eq!(run_as(&mut rig, &root, Command::LeaseRevoke { id: 5 }), DONE);
}

#[test]
fn a_user_cannot_impersonate_another() {
    let (mut rig, root, user) = with_auth_enabled();
    let as_root = Command::AsUser { who: root, command: Box::new(Command::Put(put("zz"))) };
    assert_eq!(run_as(&mut rig, &user, as_root), rejected(AuthRejection::Denied));
}

#[test]
fn authentication_requires_the_root_user_and_role() {
    let (mut rig, root, _) = with_auth_enabled();
    for change in [
        AuthChange::DeleteUser { name: "root".into() },
        AuthChange::RevokeRole { user: "root".into(), role: "root".into() },
        AuthChange::DeleteRole { name: "root".into() },
    ] {
        assert_eq!(run_as(&mut rig, &root, Command::Auth(change)), rejected(AuthRejection::RootIsNeeded));
    }
    let mut empty = Rig::new();
    let enable = || Command::Auth(AuthChange::Enable { token_key: [1; 32] });
    assert_eq!(empty.run(enable()), rejected(AuthRejection::NoRootUser));
    empty.run(Command::Auth(add_user("root"))).unwrap();
    assert_eq!(empty.run(enable()), rejected(AuthRejection::NoRootRole));
}

#[test]
fn users_and_roles_are_checkpointed_hashed_and_restored() {
    let hash_without_auth = Rig::new().core.state_hash();
    let (mut rig, root, user) = with_auth_enabled();
    assert_eq!(rig.core.state_hash(), rig.core.recompute_hash());
    assert_ne!(rig.core.state_hash(), hash_without_auth);
    let export = |core: &Core| {
        let mut frozen = core.freeze();
        let mut records = Vec::new();
        while let step = frozen.step(64)
            && !step.is_empty()
        {
            records.extend(step);
        }
        assert_eq!(frozen.is_sound(), Some(true), "the exported records have the state's hash");
        records
    };
    let records = export(&rig.core);
    let copy = Core::import(records.clone().into_iter()).unwrap();
    assert_eq!((copy.auth(), copy.state_hash()), (rig.core.auth(), rig.core.state_hash()));
    // A user's record has a key that ends with the user's name.
    let without_a_user: Vec<_> = records.into_iter().filter(|(key, _)| !key.ends_with(b"u")).collect();
    Core::import(without_a_user.into_iter()).map(drop).expect_err("a user is missing");

    // A restore into a new cluster, which raises the revision by 1000, keeps the users and their limits.
    let info = ClusterInfo { cluster_id: 9, name: Bytes::from_static(b"new"), feature_level: 3 };
    let restored = copy.restored(info, EntryPosition { index: 1, term: 1 }, 1_000);
    assert_eq!(restored.auth(), rig.core.auth());
    assert!(restored.auth().rights(Some(&user)).is_ok_and(|rights| !rights.are_all()));
    assert_eq!(run_as(&mut rig, &root, Command::Auth(AuthChange::Disable)), DONE);
    assert_eq!(rig.core.state_hash(), rig.core.recompute_hash());
}
