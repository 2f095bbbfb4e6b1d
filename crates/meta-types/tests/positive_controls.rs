//! Tests the switch that enables an injected bug (a `Control`). `passed` counts how often the enabled bug was reached.

use meta_types::controls::{Control, active, passed, set};

#[test]
fn only_the_enabled_bug_is_active_and_its_hits_are_counted() {
    assert!(Control::ALL.into_iter().all(|control| !active(control)));
    set(Some(Control::SkippedFsync));
    let on: Vec<_> = Control::ALL.into_iter().filter(|control| active(*control)).collect();
    assert_eq!((on, passed()), (vec![Control::SkippedFsync], 1));
    set(None);
    assert!(Control::ALL.into_iter().all(|control| !active(control)) && passed() == 0);
}
