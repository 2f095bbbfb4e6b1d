//! Tests the switch that turns an injected bug on.

use meta_types::controls::{Control, active, passed, set};

#[test]
fn one_control_is_on_at_a_time_and_counted() {
    assert!(Control::ALL.into_iter().all(|control| !active(control)));
    set(Some(Control::SkippedFsync));
    let on: Vec<_> = Control::ALL.into_iter().filter(|control| active(*control)).collect();
    assert_eq!((on, passed()), (vec![Control::SkippedFsync], 1));
    set(None);
    assert!(Control::ALL.into_iter().all(|control| !active(control)) && passed() == 0);
}
