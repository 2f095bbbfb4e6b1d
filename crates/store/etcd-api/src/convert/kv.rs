//! Converts key-value pairs, and the requests and responses of ranges, puts and deletes.

use std::sync::Arc;

use kv_types::{
    DeleteRangeReply, DeleteRangeRequest, KeyRange, KeyValue, PutReply, PutRequest, RangeReply, RangeRequest,
    Rejection, SortOrder, SortTarget,
};

use super::WireError;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::range_request::{SortOrder as WireOrder, SortTarget as WireTarget};
use crate::pb::mvccpb;

/// Converts a borrowed key-value pair to protobuf. The key and value buffers are shared, not copied.
pub fn key_value_to_wire(kv: &KeyValue) -> mvccpb::KeyValue {
    key_value_into_wire(kv.clone())
}

/// Converts an owned key-value pair to protobuf.
pub fn key_value_into_wire(kv: KeyValue) -> mvccpb::KeyValue {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Converts a key-value pair from protobuf.
pub(crate) fn key_value_from_wire(kv: mvccpb::KeyValue) -> Arc<KeyValue> {
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    Arc::new(KeyValue { key, value, create_revision, mod_revision, version, lease })
}

/// Converts a range request from protobuf. Rejects an empty key and an unknown sort order or target.
pub fn range_request_from_wire(request: pb::RangeRequest) -> Result<RangeRequest, WireError> {
    let range = KeyRange { key: request.key, end: request.range_end };
    range.check()?;
    let sort_order = match WireOrder::try_from(request.sort_order) {
        Ok(WireOrder::None) => SortOrder::None,
        Ok(WireOrder::Ascend) => SortOrder::Ascend,
        Ok(WireOrder::Descend) => SortOrder::Descend,
        Err(_) => return Err(Rejection::InvalidSortOption.into()),
    };
    let sort_target = match WireTarget::try_from(request.sort_target) {
        Ok(WireTarget::Key) => SortTarget::Key,
        Ok(WireTarget::Version) => SortTarget::Version,
        Ok(WireTarget::Create) => SortTarget::Create,
        Ok(WireTarget::Mod) => SortTarget::Mod,
        Ok(WireTarget::Value) => SortTarget::Value,
        Err(_) => return Err(Rejection::InvalidSortOption.into()),
    };
    Ok(RangeRequest {
        range,
        limit: request.limit,
        revision: request.revision,
        sort_order,
        sort_target,
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    })
}

/// Converts a range request to protobuf.
pub fn range_request_to_wire(request: RangeRequest) -> pb::RangeRequest {
    let sort_order = match request.sort_order {
        SortOrder::None => WireOrder::None,
        SortOrder::Ascend => WireOrder::Ascend,
        SortOrder::Descend => WireOrder::Descend,
    };
    let sort_target = match request.sort_target {
        SortTarget::Key => WireTarget::Key,
        SortTarget::Version => WireTarget::Version,
        SortTarget::Create => WireTarget::Create,
        SortTarget::Mod => WireTarget::Mod,
        SortTarget::Value => WireTarget::Value,
    };
    pb::RangeRequest {
        key: request.range.key,
        range_end: request.range.end,
        limit: request.limit,
        revision: request.revision,
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}

/// Converts a range response to protobuf.
pub fn range_reply_to_wire(reply: &RangeReply, header: Option<pb::ResponseHeader>) -> pb::RangeResponse {
    pb::RangeResponse {
        header,
        kvs: reply.kvs.iter().map(|kv| key_value_to_wire(kv)).collect(),
        more: reply.more,
        count: reply.count,
    }
}

/// Converts a range response from protobuf, dropping its header.
pub fn range_reply_from_wire(response: pb::RangeResponse) -> RangeReply {
    RangeReply {
        kvs: response.kvs.into_iter().map(key_value_from_wire).collect(),
        more: response.more,
        count: response.count,
    }
}

/// Converts a put request from protobuf, without validating it.
pub fn put_request_from_wire(request: pb::PutRequest) -> PutRequest {
    let pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
}

/// Converts a put request to protobuf.
pub fn put_request_to_wire(request: PutRequest) -> pb::PutRequest {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
}

/// Converts a put response to protobuf.
pub fn put_reply_to_wire(reply: &PutReply, header: Option<pb::ResponseHeader>) -> pb::PutResponse {
    pb::PutResponse { header, prev_kv: reply.prev_kv.as_deref().map(key_value_to_wire) }
}

/// Converts a put response from protobuf, dropping its header.
pub fn put_reply_from_wire(response: pb::PutResponse) -> PutReply {
    PutReply { prev_kv: response.prev_kv.map(key_value_from_wire) }
}

/// Converts a delete request from protobuf, without validating it.
pub fn delete_request_from_wire(request: pb::DeleteRangeRequest) -> DeleteRangeRequest {
    DeleteRangeRequest {
        range: KeyRange { key: request.key, end: request.range_end },
        prev_kv: request.prev_kv,
    }
}

/// Converts a delete request to protobuf.
pub fn delete_request_to_wire(request: DeleteRangeRequest) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: request.range.key, range_end: request.range.end, prev_kv: request.prev_kv }
}

/// Converts a delete response to protobuf.
pub fn delete_reply_to_wire(
    reply: &DeleteRangeReply,
    header: Option<pb::ResponseHeader>,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header,
        deleted: reply.deleted,
        prev_kvs: reply.prev_kvs.iter().map(|kv| key_value_to_wire(kv)).collect(),
    }
}

/// Converts a delete response from protobuf, dropping its header.
pub fn delete_reply_from_wire(response: pb::DeleteRangeResponse) -> DeleteRangeReply {
    DeleteRangeReply {
        deleted: response.deleted,
        prev_kvs: response.prev_kvs.into_iter().map(key_value_from_wire).collect(),
    }
}
