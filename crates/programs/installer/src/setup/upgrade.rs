//! Converts the `cluster.json` of an earlier release when it is read. The next change to the directory stores the result.

use serde_json::Value;

/// Adds the fields that an earlier release did not write.
pub(super) fn convert_state(state: &mut Value) {
    let Some(fields) = state.as_object_mut() else { return };

    // Such a cluster's firewalls were set up without a range for Flink's ports, so its new nodes get none either.
    fields.entry("limits-flink-ports").or_insert(Value::Bool(false));
}

#[cfg(test)]
mod tests {
    use crate::setup::state::State;

    const STORED: &[u8] = include_bytes!("../../testdata/cluster-v1.json");

    #[test]
    fn only_a_cluster_without_the_field_gets_unlimited_flink_ports() {
        let mut state = State::parse(STORED).unwrap();
        assert!(!state.limits_flink_ports);

        state.limits_flink_ports = true;
        let saved = serde_json::to_vec(&state).unwrap();
        assert!(State::parse(&saved).unwrap().limits_flink_ports);
    }
}
