//! Checks that the test helpers cannot skip a test silently.

#[test]
#[should_panic(expected = "did not pass in its own process")]
fn a_name_that_matches_no_test_fails() {
    testkit::in_own_process("harness::no_such_test", &[]);
}

#[test]
fn a_scaled_test_that_ci_would_not_select_fails() {
    let in_test = |name: &str| {
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(|| testkit::campaign_size(1, 1)).unwrap().join()
    };
    assert!(in_test("rounds::many_rounds").is_err());
    assert!(in_test("rounds::campaign_many_rounds").is_ok());
}
