//! Users and roles: who may do what, from which entry on, and across checkpoints.

use bytes::Bytes;
use meta_core::{ClusterInfo, Core, EntryPosition};
use meta_types::{
    Access, AuthChange, AuthRejection, Command, Compare, DeleteRangeRequest, Identity, KeyRange, Op,
    Permission, PutRequest, Rejection, Response, Txn,
};

use crate::rig::Rig;

type Answer = Result<Response, Rejection>;

const DONE: Answer = Ok(Response::Done);

fn refused(refusal: AuthRejection) -> Answer {
    Err(Rejection::Auth(refusal))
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

fn who(core: &Core, user: &str) -> Identity {
    Identity { user: user.into(), since: core.auth().users()[user].since }
}

fn ask(rig: &mut Rig, who: &Identity, command: Command) -> Answer {
    rig.ask(Command::AsUser { who: who.clone(), command: Box::new(command) })
}

/// `root`, and `u` that reads `ro`, writes `wo` and does both from `p` to `q`.
fn enabled() -> (Rig, Identity, Identity) {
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
        assert_eq!(rig.ask(Command::Auth(change.clone())), DONE, "{change:?}");
    }
    let (root, user) = (who(&rig.core, "root"), who(&rig.core, "u"));
    (rig, root, user)
}

#[test]
fn a_user_may_do_what_its_roles_allow_and_root_everything() {
    let (mut rig, root, user) = enabled();
    let told = |put: PutRequest| PutRequest { prev_kv: true, ..put };
    let delete = |range| DeleteRangeRequest { range, prev_kv: false };
    let guarded = Txn { compare: vec![Compare::absent("zz")], ..Txn::default() };
    let hidden = Txn { failure: vec![Op::put("zz", "")], ..Txn::default() };
    let nested = Txn {
        success: vec![Op::Txn(Txn { success: vec![Op::get("wo")], ..Txn::default() })],
        ..Txn::default()
    };
    let cases = [
        (Command::Put(put("pa")), true),
        (Command::Put(told(put("pa"))), true),
        (Command::Put(put("q")), false),
        (Command::Put(put("ro")), false),
        (Command::Put(put("wo")), true),
        (Command::Put(told(put("wo"))), false),
        (Command::DeleteRange(delete(KeyRange::between("p", "q"))), true),
        (Command::DeleteRange(delete(KeyRange::between("p", "q\0"))), false),
        (Command::Txn(guarded), false),
        (Command::Txn(hidden), false),
        (Command::Txn(nested), false),
        (Command::Compact(3), false),
        (Command::Auth(add_user("v")), false),
    ];
    for (command, allowed) in cases {
        let revision = rig.core.revision();
        let answer = ask(&mut rig, &user, command.clone());
        if allowed {
            assert!(answer.is_ok(), "{command:?}: {answer:?}");
        } else {
            assert_eq!(answer, refused(AuthRejection::Denied), "{command:?}");
            assert_eq!(rig.core.revision(), revision, "a refused command changes nothing");
        }
        assert!(ask(&mut rig, &root, command.clone()).is_ok(), "{command:?}");
    }
}

#[test]
fn without_a_user_nothing_is_done_but_what_replicas_do() {
    let (mut rig, ..) = enabled();
    rig.core.auth().rights(None).map(drop).unwrap_err();
    for command in [
        Command::Put(put("pa")),
        Command::Txn(Txn::default()),
        Command::LeaseGrant { id: 7, ttl: 60 },
        Command::LeaseRevoke { id: 7 },
        Command::Auth(AuthChange::Disable),
    ] {
        assert_eq!(rig.ask(command.clone()), refused(AuthRejection::NoUser), "{command:?}");
    }
    assert_eq!(rig.ask(Command::Compact(1)), DONE);
    assert_eq!(rig.ask(Command::LeaseTick), DONE);
}

#[test]
fn a_token_ends_with_its_password_and_with_its_user() {
    let (mut rig, root, user) = enabled();
    let stranger = Identity { user: "nobody".into(), since: 2 };
    assert_eq!(ask(&mut rig, &stranger, Command::Put(put("pa"))), refused(AuthRejection::InvalidToken));
    let change = AuthChange::ChangePassword { name: "u".into(), password: "new".into() };
    assert_eq!(ask(&mut rig, &root, Command::Auth(change)), DONE);
    assert_eq!(ask(&mut rig, &user, Command::Put(put("pa"))), refused(AuthRejection::InvalidToken));
    let again = who(&rig.core, "u");
    assert!(ask(&mut rig, &again, Command::Put(put("pa"))).is_ok());
    // A user of the same name is another one.
    for change in [AuthChange::DeleteUser { name: "u".into() }, add_user("u"), grant_role("u", "r")] {
        assert_eq!(ask(&mut rig, &root, Command::Auth(change)), DONE);
    }
    assert_eq!(ask(&mut rig, &again, Command::Put(put("pa"))), refused(AuthRejection::InvalidToken));
    assert_eq!(ask(&mut rig, &root, Command::Auth(AuthChange::Disable)), DONE);
    assert!(ask(&mut rig, &again, Command::Put(put("zz"))).is_ok(), "nobody is asked any more");
}

#[test]
fn a_lease_with_keys_of_others_is_out_of_reach() {
    let (mut rig, root, user) = enabled();
    let leased = |key| Command::Put(PutRequest { lease: 5, ..put(key) });
    ask(&mut rig, &user, Command::LeaseGrant { id: 5, ttl: 60 }).unwrap();
    ask(&mut rig, &user, leased("pa")).unwrap();
    ask(&mut rig, &root, leased("zz")).unwrap();
    let in_txn = Command::Txn(Txn { success: vec![Op::put_leased("pb", "", 5)], ..Txn::default() });
    for command in [leased("pa"), in_txn, Command::LeaseRevoke { id: 5 }] {
        assert_eq!(ask(&mut rig, &user, command), refused(AuthRejection::Denied));
    }
    assert_eq!(ask(&mut rig, &root, Command::LeaseRevoke { id: 5 }), DONE);
}

#[test]
fn nobody_is_asked_for_in_the_name_of_another() {
    let (mut rig, root, user) = enabled();
    let as_root = Command::AsUser { who: root, command: Box::new(Command::Put(put("zz"))) };
    assert_eq!(ask(&mut rig, &user, as_root), refused(AuthRejection::Denied));
}

#[test]
fn what_root_needs_stays_while_authentication_is_on() {
    let (mut rig, root, _) = enabled();
    for change in [
        AuthChange::DeleteUser { name: "root".into() },
        AuthChange::RevokeRole { user: "root".into(), role: "root".into() },
        AuthChange::DeleteRole { name: "root".into() },
    ] {
        assert_eq!(ask(&mut rig, &root, Command::Auth(change)), refused(AuthRejection::RootIsNeeded));
    }
    let mut empty = Rig::new();
    let enable = || Command::Auth(AuthChange::Enable { token_key: [1; 32] });
    assert_eq!(empty.ask(enable()), refused(AuthRejection::NoRootUser));
    empty.ask(Command::Auth(add_user("root"))).unwrap();
    assert_eq!(empty.ask(enable()), refused(AuthRejection::NoRootRole));
}

#[test]
fn users_and_roles_are_in_the_checkpoint_the_hash_and_what_is_restored() {
    let plain = Rig::new().core.state_hash();
    let (mut rig, root, user) = enabled();
    assert_eq!(rig.core.state_hash(), rig.core.recompute_hash());
    assert_ne!(rig.core.state_hash(), plain);
    let read = |core: &Core| {
        let mut frozen = core.freeze();
        let mut records = Vec::new();
        while let step = frozen.step(64)
            && !step.is_empty()
        {
            records.extend(step);
        }
        assert_eq!(frozen.is_sound(), Some(true));
        records
    };
    let records = read(&rig.core);
    let copy = Core::import(records.clone().into_iter()).unwrap();
    assert_eq!((copy.auth(), copy.state_hash()), (rig.core.auth(), rig.core.state_hash()));
    let without_a_user: Vec<_> = records.into_iter().filter(|(key, _)| !key.ends_with(b"u")).collect();
    Core::import(without_a_user.into_iter()).map(drop).expect_err("a user is missing");

    let info = ClusterInfo { cluster_id: 9, name: Bytes::from_static(b"new"), feature_level: 3 };
    let restored = copy.restored(info, EntryPosition { index: 1, term: 1 }, 1_000);
    assert_eq!(restored.auth(), rig.core.auth());
    assert!(restored.auth().rights(Some(&user)).is_ok_and(|rights| !rights.are_all()));
    assert_eq!(ask(&mut rig, &root, Command::Auth(AuthChange::Disable)), DONE);
    assert_eq!(rig.core.state_hash(), rig.core.recompute_hash());
}
