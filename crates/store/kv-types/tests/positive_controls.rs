//! Tests the switch that enables an injected bug (a `Control`). `passed` counts how often the enabled bug was reached.

use kv_types::controls::{Control, active, passed, set};

#[test]
fn only_the_enabled_bug_is_active_and_its_hits_are_counted() {
    assert!(Control::ALL.into_iter().all(|control| !active(control)));
    set(Some(Control::SkippedFsync));
    let on: Vec<_> = Control::ALL.into_iter().filter(|control| active(*control)).collect();
    assert_eq!(on, [Control::SkippedFsync]);
    assert_eq!(passed(), 1, "each call of `active` for the enabled bug counts as a hit");
    set(None);
    assert!(Control::ALL.into_iter().all(|control| !active(control)));
    assert_eq!(passed(), 0, "`set` resets the count");
}
