//! Tests the limits of labels, and how a retry's labels are compared once only the run's token (the idempotency record
//! of its trigger id) is left.

use kv_client::record::from_bytes;
use records::keys::RunTokenKey;
use records::record::{Labels, RunToken};
use records::{Class, TxnBuilder, runs};

use crate::world::{World, stated, trigger};

fn labels(items: &[&str]) -> Result<Labels, String> {
    Labels::parse(&items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>())
        .map_err(|error| error.text)
}

#[test]
fn invalid_labels_are_rejected_with_their_cause() {
    // 32 characters of two bytes each: the limit of 63 counts bytes.
    let long = format!("a={}", "\u{e9}".repeat(32));
    for (items, cause) in [
        (vec!["team"], "expected KEY=VALUE"),
        (vec!["=a"], "the key \"\" must have 1 to 63 bytes"),
        (vec!["a= "], "the value of \"a\" must have 1 to 63 bytes"),
        (vec![long.as_str()], "found 64"),
        (vec!["a\u{1b}[2J=b"], "\"a\\u{1b}[2J\" must not contain control characters"),
        (vec!["a=1", "a=2"], "two values"),
    ] {
        let error = labels(&items).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    assert!(Labels::new([("a=b", "c")]).unwrap_err().text.contains("must not contain \"=\""));
    let many = |count| Labels::new((0..count).map(|n: u32| (n.to_string(), "v".repeat(63))));
    assert!(many(16).is_ok());
    assert!(many(17).unwrap_err().text.contains("at most 16"));
    // Whitespace is trimmed, a value may contain `=`, and an equal label may be repeated.
    assert_eq!(labels(&[" a = b=c", "a=b=c"]).unwrap().as_map()["a"], "b=c");
}

#[test]
fn a_token_from_an_older_release_matches_any_labels() {
    let world = World::default();
    // Stores the token and retries its request with these labels. `Ok(true)` means that the retry finds the earlier
    // run.
    let retry = |token: &RunToken, items: &[&str]| {
        let put = TxnBuilder::new().put(&RunTokenKey::new(&trigger("t")), token).returning(());
        world.kv.apply_txn(put.txn()).unwrap();
        let mut submission = runs::Submission::new(trigger("t"), stated("d"));
        submission.options = labels(items).unwrap().into();
        let found = runs::find_admitted(&world.view(), &submission);
        found.map(|earlier| earlier.is_some()).map_err(|rejection| rejection.class)
    };
    // This token has the label `team=ads`.
    let mut token: RunToken =
        from_bytes(include_bytes!("../../testdata/run-token-with-labels.json")).unwrap();
    assert_eq!(retry(&token, &["team=ads"]), Ok(true));
    assert_eq!(retry(&token, &["team=web"]), Err(Class::Different));
    // An older release stored no labels in the token.
    token.options = Default::default();
    assert_eq!(retry(&token, &["team=web"]), Ok(true));
}
