//! Tests creating, rotating and revoking API tokens and login sessions, and their stored form.

use kv_client::record::{from_bytes, to_bytes};
use kv_types::{Op, Txn};
use records::Class;
use records::invariants::unreadable;
use records::record::{Token, UserRole};
use records::tokens::{self, MAX_TOKENS_PER_USER, NewToken, Secret, check_user_name};

use crate::world::{NO_LEASE, World, assert_encodes_to};

/// The time of every request.
const CREATED_AT_MS: u64 = 1000;

/// Returns a request for a token. Requests with the same `seed` have the same secret.
fn request(seed: u8, name: &str) -> NewToken {
    NewToken::new(Secret::from_random([seed; 32]), name, UserRole::Submitter, CREATED_AT_MS)
}

/// Returns a request for a further token of alice.
fn additional(seed: u8) -> NewToken {
    let mut request = request(seed, "alice");
    request.is_additional = true;
    request
}

#[test]
fn the_stored_form_holds_only_a_hash() {
    let (world, mut request) = (World::default().as_admin(), request(1, "alice"));
    request.expires_at_ms = Some(2000);
    request.created_by = "root".into();
    world.must(|view| tokens::create(view, &request));
    let golden = include_str!("../../testdata/token.json").trim_end();
    let (key, stored) = tokens::list(&world.view()).unwrap().remove(0);
    assert_eq!(to_bytes(&stored.value), golden);
    let token: Token = from_bytes(golden.as_bytes()).unwrap();
    assert!(request.secret.matches(&token) && token.hash.starts_with(&key.id));
    assert!(!token.is_expired(1999) && token.is_expired(2000));
    // Neither the record nor the debug output has the secret. Its first four characters are a fixed prefix.
    assert!(!format!("{golden} {request:?}").contains(&request.secret.expose()[4..]));
}

#[test]
fn a_name_gets_a_second_token_only_on_request() {
    let world = World::default().as_admin();
    // Plan a concurrent request while alice has no token. It must not commit once she has one.
    let racing = tokens::create(&world.view(), &request(2, "alice")).unwrap();
    // A retry with the same secret succeeds.
    for _ in 0..2 {
        world.must(|view| tokens::create(view, &request(1, "alice")));
    }
    assert_eq!(world.commit(racing), None);
    assert_eq!(world.rejection_of(|view| tokens::create(view, &request(2, "alice"))).class, Class::Exists);
    // With `is_additional`, she gets further tokens up to the limit.
    for seed in 2..=MAX_TOKENS_PER_USER as u8 {
        world.must(|view| tokens::create(view, &additional(seed)));
    }
    assert!(world.rejection_of(|view| tokens::create(view, &additional(0))).text.contains("limit"));

    // Revoke one token, which works only under its user's name, and then all of them.
    let old = request(1, "alice").secret.key().id;
    assert!(world.must(|view| tokens::revoke(view, "bob", Some(&old))).is_empty());
    assert_eq!(world.must(|view| tokens::revoke(view, "alice", Some(&old))), [old]);
    // A token is created between the planning and the commit of a revocation of all tokens.
    let incomplete = tokens::revoke(&world.view(), "alice", None).unwrap();
    world.must(|view| tokens::create(view, &additional(0)));
    assert_eq!(world.commit(incomplete), None, "the stale revocation would miss the new token");
    assert_eq!(world.must(|view| tokens::revoke(view, "alice", None)).len(), MAX_TOKENS_PER_USER);
}

#[test]
fn a_new_token_replaces_an_expired_one() {
    let (world, mut expired) = (World::default().as_admin(), request(1, "alice"));
    expired.expires_at_ms = Some(CREATED_AT_MS);
    world.must(|view| tokens::create(view, &expired));
    world.must(|view| tokens::create(view, &request(2, "alice")));
    assert_eq!(tokens::list(&world.view()).unwrap().len(), 1);
}

/// The error must not repeat the name, because a user may have passed a token in its place.
#[test]
fn a_bad_name_is_rejected_without_being_quoted() {
    let token = Secret::from_random([1; 32]);
    for name in ["a b", "a/b", "-x", "\u{f6}", "a\n", &"n".repeat(129), token.expose()] {
        assert!(!check_user_name(name).unwrap_err().text.contains(name), "{name}");
    }
    assert!(check_user_name("").is_err() && check_user_name("a.b_c-1@example.org").is_ok());
}

/// Both keys have an invalid value. Only a key that ends in a hexadecimal token id is a token's: other applications may
/// use the same prefix.
#[test]
fn a_damaged_token_is_reported_but_a_foreign_key_under_its_prefix_is_not() {
    let world = World::default();
    let success = ["/token/0123456789abcdef", "/token/of-another-application"]
        .map(|key| Op::put_leased(key, "?", NO_LEASE));
    world.kv.apply_txn(&Txn { success: success.into(), ..Txn::default() }).unwrap();
    let keys: Vec<_> = unreadable(&world.view()).into_iter().map(|violation| violation.key).collect();
    assert_eq!(keys, ["/token/0123456789abcdef"]);
}

#[test]
fn teams_and_logins_keep_their_stored_form() {
    use records::ownership::Owned as _;
    use records::record::{LoginProvider, LoginRule, NameHolder, Team};

    // The lines of the file, each of which is one record.
    const TEAM: usize = 0;
    const PROVIDER: usize = 1;
    const RULE: usize = 2;
    const OLD_SESSION: usize = 3;
    const NAME_HOLDER: usize = 4;
    const USER: usize = 5;
    const NEW_SESSION: usize = 6;
    const RULE_WITH_KEYS: usize = 7;

    fn stored(line: usize) -> &'static str {
        include_str!("../../testdata/teams-and-logins.json").lines().nth(line).unwrap()
    }
    fn read<T: kv_client::Record>(line: usize) -> T {
        let stored = stored(line);
        let record = from_bytes(stored.as_bytes()).unwrap();
        assert_encodes_to(&record, stored);
        record
    }
    assert_eq!(read::<Team>(TEAM).members["group:payments"], UserRole::Submitter);
    assert_eq!(read::<LoginProvider>(PROVIDER).settings.roles["ops"], UserRole::Admin);
    assert_eq!(read::<LoginRule>(RULE).settings.session_ttl.millis(), 900_000);
    assert!(read::<Token>(OLD_SESSION).is_session);
    assert_eq!(read::<NameHolder>(NAME_HOLDER).team(), Some("payments"));
    assert!(read::<LoginRule>(RULE_WITH_KEYS).settings.keys.is_some());

    // Check the rights of stored sessions before and after their login provider is rewritten.
    use records::keys::SessionKey;
    use records::logins;
    let (world, old, new) =
        (World::default(), SessionKey { id: "old".into() }, SessionKey { id: "new".into() });
    let put = |key: &'static str, line: usize| {
        let success = vec![Op::put_leased(key, stored(line), NO_LEASE)];
        world.kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
    };
    let put_provider = || put("/login/provider/oidc", PROVIDER);
    let rights = |key| {
        logins::rights_of(&world.view(), &world.view().get(key).unwrap().unwrap())
            .map(|rights| (rights.role, rights.groups))
    };
    put_provider();
    put("/login/user/ben%40example.com", USER);
    put("/login/session/old", OLD_SESSION);
    put("/login/session/new", NEW_SESSION);
    assert!(read::<records::record::LoginUser>(USER).linked && read::<Token>(NEW_SESSION).attested.is_some());
    // The old session is from release 0.2.0. It does not record what its role was derived from, so it has ended.
    assert!(rights(&old).is_err());
    put_provider();
    assert_eq!(rights(&new), Ok((Some(UserRole::Admin), vec!["ops".to_owned()])));
}

#[test]
fn a_login_over_the_limit_ends_the_oldest_session_of_its_user() {
    use records::logins::{self, Identity, NewSession};

    let world = World::default();
    // Bob logs in at time 0. Alice logs in at the times 1 to 65, which is once more than her limit of 64 sessions.
    for number in 0..=65 {
        let user = if number == 0 { "bob" } else { "alice" };
        let identity = Identity { user: user.into(), role: UserRole::Viewer, attested: Default::default() };
        let (secret, issuer) = (Secret::from_random([number; 32]), String::new());
        let login =
            NewSession { secret, identity, issuer, now_ms: number.into(), expires_at_ms: 99, lease: 0 };
        world.must(|view| logins::create_session(view, &login));
    }
    let times = |world: &World| -> Vec<u64> {
        logins::sessions(&world.view()).unwrap().iter().map(|(_, session)| session.created_at_ms).collect()
    };
    // Sessions are sorted by user, so Bob's is last. Alice's first session has ended.
    assert_eq!(times(&world), Vec::from_iter((2..=65).chain([0])));
    assert_eq!(world.must(|view| tokens::revoke(view, "alice", None)).len(), 64);
    assert_eq!(times(&world), [0]);
}

#[test]
fn logins_with_a_token_cannot_prevent_its_revocation() {
    use records::logins;

    let (world, token) = (World::default().as_admin(), request(0, "alice"));
    world.must(|view| tokens::create(view, &token));
    let plan_login = |seed: u8| {
        let (secret, user) = (Secret::from_random([seed; 32]), ("alice", UserRole::Submitter));
        let session = logins::session_of_token(&secret, &token.secret.key(), user, 0..99);
        logins::store_session(&world.view(), &secret, &session, NO_LEASE).unwrap()
    };
    // Concurrent logins create more sessions than one transaction can delete.
    let concurrent: Vec<_> = (1..=200).map(plan_login).collect();
    for login in concurrent {
        world.commit(login).unwrap();
    }
    let revocation = tokens::revoke(&world.view(), "alice", None).unwrap();
    assert!(revocation.txn().success.len() <= kv_types::limits::MAX_TXN_OPS);
    // A further login ends the oldest sessions before the revocation commits.
    world.commit(plan_login(201)).unwrap();
    assert_eq!(world.commit(revocation), Some(vec![token.secret.key().id]));
}
