//! Implements the Lock service. The first waiter in a queue holds the lock.

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_server::Kv;
use etcd_api::pb::v3lockpb::lock_server::Lock;
use etcd_api::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::wait_queue::{WaitQueues, as_etcd};

/// Handles `v3lockpb.Lock`.
#[derive(Clone)]
pub(crate) struct LockService(pub(crate) WaitQueues);

impl LockService {
    async fn acquire(&self, request: Request<LockRequest>) -> Result<LockResponse, Status> {
        let (call, LockRequest { name, lease }) = self.0.begin(request);
        let waiter = self.0.join(&call, &name, lease, Bytes::new()).await?;
        if !self.0.wait(&call, &waiter).await? {
            return Err(Status::unknown("mutex: session is expired"));
        }
        Ok(LockResponse { header: waiter.header, key: waiter.key })
    }
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        self.acquire(request).await.map(Response::new).map_err(as_etcd)
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let delete =
            request.map(|UnlockRequest { key }| pb::DeleteRangeRequest { key, ..Default::default() });
        let response = self.0.kv.delete_range(delete).await.map_err(as_etcd)?.into_inner();
        Ok(Response::new(UnlockResponse { header: response.header }))
    }
}
