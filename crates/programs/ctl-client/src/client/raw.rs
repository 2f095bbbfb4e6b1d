//! Reads the records as they are stored, for `cluster status` and `doctor`. Through a dispatcher, that needs the role admin.

use std::time::Duration;

use kv_client::Revisioned;
use kv_types::{Op, OpReply, RangeReply, RangeRequest, Txn, TxnReply};
use records::Reader;
use reqwest::{Method, RequestBuilder, StatusCode};
use rest_types::{StoreMembers, StorePages, StoreRanges};

use super::rest::{parse, success};
use super::{Client, Dispatchers};
use crate::{exit::Failure, store::Store};

/// A connection that only reads.
pub enum RawStore {
    /// Reads from one replica.
    Replica(Store),
    /// Reads through dispatchers.
    Rest {
        /// The dispatchers of the context.
        dispatchers: Dispatchers,
        /// The timeout of each request.
        timeout: Duration,
    },
}

impl Client<'_> {
    /// Connects to a replica, or to the dispatchers if the context has no endpoints.
    pub async fn raw_store(self) -> Result<RawStore, Failure> {
        if !self.globals.endpoints.is_empty() {
            return Store::connect(self.globals).await.map(RawStore::Replica);
        }
        Ok(RawStore::Rest { dispatchers: self.dispatchers().await?, timeout: self.timeout() })
    }

    /// Returns the store's members and alarms as a dispatcher sees them.
    pub async fn store_members(self) -> Result<StoreMembers, Failure> {
        parse(self.dispatchers().await?.simple(Method::GET, "/records/members", self.timeout()).await?).await
    }
}

impl RawStore {
    /// Reads one range of keys.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeReply, Failure> {
        let reply = self.read_txn(Txn { success: vec![Op::Range(request)], ..Txn::default() }).await?;
        match reply.value.replies.into_iter().next() {
            Some(OpReply::Range(range)) => Ok(range),
            _ => Err(Failure::failed("the response to a read has no range")),
        }
    }
}

impl Reader for RawStore {
    type Error = Failure;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
        let (dispatchers, timeout) = match self {
            Self::Replica(store) => return store.read_txn(txn).await,
            Self::Rest { dispatchers, timeout } => (dispatchers, *timeout),
        };
        let mut body = StoreRanges::default();
        for operation in txn.success {
            if let Op::Range(range) = operation {
                body.ranges.push(range.into());
            }
        }
        let make =
            move |request: RequestBuilder| std::future::ready(Ok(request.timeout(timeout).json(&body)));
        let response = dispatchers.send(Method::POST, "/records/ranges", true, make).await?;
        if response.status() == StatusCode::GONE {
            return Err(Failure::failed("the store has compacted the revision of the check").compacted());
        }
        let read: StorePages = parse(success(response).await?).await?;
        let replies: Result<_, _> =
            read.pages.into_iter().map(|page| RangeReply::try_from(page).map(OpReply::Range)).collect();
        let replies = replies
            .map_err(|error| Failure::failed(format!("the dispatcher's response is invalid: {error}")))?;
        Ok(Revisioned { revision: read.revision, value: TxnReply { succeeded: true, replies } })
    }
}
