//! Checks that keys and records can be parsed (I1).

use meta_client::{Stored, TypedKey};
use meta_types::KeyValue;

use super::{Violation, note};
use crate::keys::{
    CopyKey, FlinkDisposalKey, FlinkJobKey, FlinkOperationKey, IndexStatusKey, JarKey, JobAssignedKey,
    JobCancelKey, JobIndexKey, JobKey, JobLiveKey, JobOutputKey, JobOwnerKey, JobRepeatKey, ManifestKey,
    NameKey, NodeDrainKey, NodeKey, NodeSeenKey, PinKey, ReqKey, RunIndexKey, RunKey, RunLiveKey,
    RunOwnerKey, RunTokenKey, TokenKey, UnitKey, UseKey,
};
use crate::refusal::Rejection;
use crate::tokens::is_token_key;
use crate::view::View;

/// I1: every key under a known prefix is well formed, and its record is readable.
pub(super) fn readable(view: &View, found: &mut Vec<Violation>) -> Result<(), Rejection> {
    for kv in view.snapshot().iter() {
        if let Err(error) = read(kv) {
            note(found, "I1", String::from_utf8_lossy(&kv.key), error);
        }
    }
    Ok(())
}

fn read(kv: &KeyValue) -> Result<(), String> {
    let key = std::str::from_utf8(&kv.key).map_err(|_| "the key is not UTF-8".to_owned())?;
    let readers = [
        of::<NodeKey>,
        of::<NodeDrainKey>,
        of::<NodeSeenKey>,
        of::<UnitKey>,
        of::<CopyKey>,
        of::<UseKey>,
        of::<PinKey>,
        of::<NameKey>,
        of::<ManifestKey>,
        of::<ReqKey>,
        of::<JarKey>,
        of::<RunKey>,
        of::<RunOwnerKey>,
        of::<RunTokenKey>,
        of::<JobKey>,
        of::<JobOwnerKey>,
        of::<JobCancelKey>,
        of::<JobLiveKey>,
        of::<JobAssignedKey>,
        of::<JobIndexKey>,
        of::<RunLiveKey>,
        of::<RunIndexKey>,
        of::<IndexStatusKey>,
        of::<JobRepeatKey>,
        of::<JobOutputKey>,
        of::<FlinkOperationKey>,
        of::<FlinkDisposalKey>,
        of::<FlinkJobKey>,
        token,
    ];
    readers.iter().find_map(|reader| reader(key, kv)).unwrap_or_else(|| match key.starts_with("/icp/") {
        true => Err("unknown kind of key".into()),
        // Other applications may store their own keys in the same store.
        false => Ok(()),
    })
}

fn token(key: &str, kv: &KeyValue) -> Option<Result<(), String>> {
    of::<TokenKey>(key, kv).filter(|_| is_token_key(key))
}

fn of<K: TypedKey>(key: &str, kv: &KeyValue) -> Option<Result<(), String>> {
    if !key.starts_with(K::PREFIX) {
        return None;
    }
    if K::decode(key).is_none() {
        return Some(Err(format!("malformed key under {}", K::PREFIX)));
    }
    Some(Stored::<K::Value>::read(kv).map(drop).map_err(|e| e.to_string()))
}
