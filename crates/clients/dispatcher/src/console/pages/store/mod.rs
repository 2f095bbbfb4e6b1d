//! Renders the store's keys, leases and alarms for admins. The pages read with the dispatcher's own credential, so in a
//! secured cluster they cannot show the keys of other applications.

pub(in crate::console) mod alarms;
mod frame;
pub(in crate::console) mod keys;
pub(in crate::console) mod leases;
pub(in crate::console) mod versions;
