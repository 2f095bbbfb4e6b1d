//! Sets the cluster's identity and feature level. The identity is set once, and the feature level never decreases.

use bytes::Bytes;
use kv_types::{Rejection, Response};

use super::Effect;
use crate::core::{ClusterInfo, Core};

pub(super) fn apply(core: &mut Core, id: u64, name: Bytes, feature_level: u32) -> Result<Effect, Rejection> {
    let level = match &core.cluster {
        None => feature_level,
        Some(current) if current.cluster_id == id && current.name == name => {
            current.feature_level.max(feature_level)
        }
        Some(_) => return Err(Rejection::OtherCluster),
    };
    core.cluster = Some(ClusterInfo { cluster_id: id, name, feature_level: level });
    Ok(Effect::silent(Response::Done))
}
