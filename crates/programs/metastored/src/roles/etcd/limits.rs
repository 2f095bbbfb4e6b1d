//! Replaces the values that etcd starts with but that are outside a replica's limits, and warns about each.

use kv_types::limits::MOST_REQUEST_BYTES;

use super::settings::Settings;

/// Brings the numbers into range, so that an existing unit file or manifest still starts.
pub(crate) fn adjust(settings: &mut Settings) {
    let (bytes, cost) = ("--max-request-bytes", "--bcrypt-cost");
    if settings.number::<u64>(bytes) > MOST_REQUEST_BYTES as u64 {
        let note =
            format!("lowering {bytes} to its maximum, {MOST_REQUEST_BYTES}; larger requests are rejected");
        settings.notes.push(note);
        settings.replace(bytes, MOST_REQUEST_BYTES.to_string());
    }
    // etcd uses the default too.
    if !(4..=31).contains(&settings.number::<u64>(cost)) {
        settings.notes.push(format!("ignoring {cost}: it must be between 4 and 31"));
        settings.remove(cost);
    }
}
