//! Checks the job scheduler's liveness: once faults and new requests stop, all work in progress must finish.

use kv_client::TypedKey;
use records::View;
use records::keys::{JobCancelKey, JobKey, JobOwnerKey, PackageKey, PinKey, RunKey, RunOwnerKey, UseKey};
use records::record::{PackageState, Phase};

const READABLE: &str = "the view covers all records, and they decode";

/// Describes each unfinished run (request to start a job), job and package (`package`), and each key that should have
/// been deleted with them. `view` must cover all records.
pub fn unsettled(view: &View) -> Vec<String> {
    let mut unfinished = Vec::new();
    for (key, run) in view.all::<RunKey>().expect(READABLE) {
        if run.phase != Phase::Completed {
            unfinished.push(format!("{} is {:?}", key.encode(), run.phase));
        }
    }
    for (key, job) in view.all::<JobKey>().expect(READABLE) {
        if !job.state.is_terminal() {
            unfinished.push(format!("{} is {}", key.encode(), job.state.as_str()));
        }
    }
    for (key, package) in view.all::<PackageKey>().expect(READABLE) {
        if package.state != PackageState::Ready {
            unfinished.push(format!("{} is {:?}", key.encode(), package.state));
        }
    }
    add_leftover_keys::<PinKey>(view, &mut unfinished); // A job's right to start on a package.
    add_leftover_keys::<UseKey>(view, &mut unfinished); // A running job's use of a package.
    add_leftover_keys::<JobOwnerKey>(view, &mut unfinished);
    add_leftover_keys::<JobCancelKey>(view, &mut unfinished);
    add_leftover_keys::<RunOwnerKey>(view, &mut unfinished);
    unfinished
}

fn add_leftover_keys<K: TypedKey>(view: &View, unfinished: &mut Vec<String>) {
    unfinished.extend(view.all::<K>().expect(READABLE).into_iter().map(|(key, _)| key.encode()));
}
