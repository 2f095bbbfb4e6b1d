//! Handles `/records/members` and `/records/ranges`, through which `metactl cluster status` and `doctor` work for an
//! admin who has only a token or a session.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use flink_api::{RestError, respond};
use http::StatusCode;
use kv_client::KvError;
use kv_client::inspect::Member;
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{Access, Op, OpReply, RangeRequest, Txn};
use records::kinds::profile::DISPATCHER;
use rest_types::{
    ErrorResponse, StoreAlarm, StoreClocks, StoreMember, StoreMembers, StorePages, StoreRanges,
};

use crate::body::typed_body;
use crate::error::{ApiError, bad_request};
use crate::params::{actor_of, parameters_of};
use crate::state::{AppState, with_deadline};

/// How long a member has to respond.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_BODY_BYTES: usize = 256 << 10;

/// Lists the store's members with their status, its alarms, and the cluster's wrong clocks.
#[utoipa::path(get, path = "/records/members", tag = "about", operation_id = "store_members",
    responses((status = 200, description = "The members", body = StoreMembers)))]
pub(crate) async fn members(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    let mut list = StoreMembers::default();
    if let Some(store) = app.kv.inspect() {
        list.members = store.members(PROBE_TIMEOUT).await?.into_iter().map(row).collect();
        list.members.sort_by(|one, other| one.name.cmp(&other.name));
        for raised in with_deadline(store.alarms()).await? {
            list.alarms.push(StoreAlarm { member: raised.member, kind: raised.kind.to_owned() });
        }
        let agreement = with_deadline(app.clock.agreement()).await?;
        list.clocks = agreement.map(|agreement| StoreClocks::new(agreement, client_runtime::now_ms()));
    }
    Ok(respond::ok(&list))
}

fn row(member: Member) -> StoreMember {
    let row = StoreMember {
        id: member.id,
        name: member.name,
        url: member.url,
        is_voter: member.is_voter,
        ..StoreMember::default()
    };
    match member.status {
        Err(error) => StoreMember { error: Some(error), ..row },
        Ok(status) => StoreMember {
            leader: status.leader,
            version: status.version,
            feature_level: status.feature_level,
            term: status.term,
            applied: status.applied,
            problems: status.errors,
            quota: status.usage.quota,
            settings: status.settings.and_then(|json| serde_json::from_str(&json).ok()),
            rejected_work: status.rejected_work,
            security: status.security.and_then(|json| serde_json::from_str(&json).ok()),
            ..row
        },
    }
}

/// Reads Metastore's records as they are stored, like the console's pages of the store.
///
/// It changes nothing, and reads no key of another application.
#[utoipa::path(post, path = "/records/ranges", tag = "about", operation_id = "store_ranges", request_body = StoreRanges,
    responses((status = 200, description = "The records", body = StorePages),
        (status = 410, description = "The revision is compacted", body = ErrorResponse)))]
pub(crate) async fn ranges(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    parameters_of(&request, &[])?;
    if !app.may_see_inputs(&actor_of(&request), None) {
        let text = "the records have the arguments of runs, so reading them needs web.submit.enable or security.enable";
        return Err(RestError::new(StatusCode::FORBIDDEN, text).into());
    }
    let wanted: StoreRanges = typed_body(request, MAX_BODY_BYTES).await?;
    if wanted.ranges.len() > MAX_TXN_OPS {
        return Err(bad_request(format!("ranges: expected at most {MAX_TXN_OPS}")).into());
    }
    let mut txn = Txn::default();
    for range in wanted.ranges {
        let request =
            RangeRequest::try_from(range).map_err(|_| bad_request("ranges: a key is not Base64"))?;
        if !DISPATCHER.allows(&request.range, Access::Read) {
            return Err(bad_request(
                "ranges: each must be within one prefix of Metastore's records, such as /job/",
            )
            .into());
        }
        txn.success.push(Op::Range(request));
    }
    let reply = match with_deadline(app.kv.txn(txn)).await {
        Err(error @ KvError::Compacted { .. }) => {
            return Err(RestError::new(StatusCode::GONE, error.to_string()).into());
        }
        reply => reply?,
    };
    let mut read = StorePages { revision: reply.revision, pages: Vec::new() };
    for reply in reply.value.replies {
        if let OpReply::Range(range) = reply {
            read.pages.push(range.into());
        }
    }
    Ok(respond::ok(&read))
}
