//! Encodes a snapshot in etcd's format. All work runs on blocking threads, without the state's lock and at the client's
//! pace.

use std::sync::{Arc, OnceLock};

use consensus::blocking;
use etcd_snapshot::{Header, KeyVersion, Lease, Records, Role, Source, User, WriteError, Writer};
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_types::Revision;
use state_machine::{LoadError, Pinned};
use tonic::Status;

use super::{Chunks, unsound};
use crate::context::Context;
use crate::context::values::load_error;

/// Pins the current state, and returns its revision and its chunks.
pub(super) fn chunks(context: &Context) -> (Revision, Chunks) {
    let unreadable = Arc::new(OnceLock::new());
    let state = State(context.core.read().pin(), unreadable.clone());
    let (revision, workers) = (state.0.keys().revision(), context.workers.clone());
    let begin = async move {
        let measure =
            move || if state.0.is_sound() { Writer::new(&state).map_err(status) } else { Err(unsound()) };
        let writer = blocking(&*workers, measure).await;
        let writer = writer.map_err(|_| Status::internal("failed to measure the snapshot"))??;
        let chunks = stream::try_unfold((writer.file_bytes(), writer), move |(remaining, mut writer)| {
            let (workers, unreadable) = (workers.clone(), unreadable.clone());
            async move {
                let next = blocking(&*workers, move || writer.next().map(|chunk| (chunk, writer))).await;
                let next = next.map_err(|_| Status::internal("failed to encode the snapshot"))?;
                unreadable.get().map_or(Ok(()), |error| Err(load_error(error)))?;
                let Some((chunk, writer)) = next else { return Ok(None) };
                let chunk = chunk.map_err(status)?;
                let remaining = remaining.saturating_sub(chunk.len() as u64);
                Ok::<_, Status>(Some(((chunk, remaining), (remaining, writer))))
            }
        });
        Ok::<_, Status>(chunks)
    };
    (revision, stream::once(begin).try_flatten().boxed())
}

fn status(error: WriteError) -> Status {
    Status::failed_precondition(format!(
        "metastore: cannot write a snapshot in etcd's format: {error}; metactl snapshot save writes the native format"
    ))
}

/// The pinned state, and the error that ended its versions early, which must fail the stream.
struct State(Pinned, Arc<OnceLock<LoadError>>);

impl Source for State {
    fn header(&self) -> Header {
        let (keys, auth) = (self.0.keys(), self.0.auth());
        Header {
            revision: keys.revision(),
            compact_revision: keys.compact_revision(),
            index: self.0.index(),
            auth_enabled: auth.is_enabled(),
            auth_revision: auth.revision(),
        }
    }

    fn versions(&self) -> Records<KeyVersion> {
        let unreadable = self.1.clone();
        let versions =
            self.0.versions().map_while(move |version| version.map_err(|error| unreadable.set(error)).ok());
        Box::new(versions.map(|(kv, sub)| KeyVersion { kv, sub }))
    }

    fn versions_for_measuring(&self) -> Records<KeyVersion> {
        Box::new(self.0.versions_for_measuring().map(|(kv, sub)| KeyVersion { kv, sub }))
    }

    /// Omits the remaining time. Unless its LeaseCheckpoint feature is on, etcd never clears that field, and would
    /// renew the lease for only that long.
    fn leases(&self) -> Records<Lease> {
        Box::new(self.0.leases().map(|(id, ttl_s)| Lease { id, ttl_s, remaining_s: 0 }))
    }

    fn users(&self) -> Records<User> {
        Box::new(self.0.auth().users().clone().into_iter().map(|(name, user)| User {
            name,
            password: user.password,
            roles: user.roles.into_iter().collect(),
        }))
    }

    fn roles(&self) -> Records<Role> {
        Box::new(
            self.0.auth().roles().clone().into_iter().map(|(name, permissions)| Role { name, permissions }),
        )
    }
}
