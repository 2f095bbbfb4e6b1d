//! Prints checksums of a store's keys, events, leases, users and roles, which it reads through etcd's API. The migration
//! test treats an etcd and a Metastore as equal if this output is equal.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use etcd_api::pb::etcdserverpb::{self as pb, watch_request::RequestUnion};
use etcd_api::pb::mvccpb::KeyValue;
use futures_util::{StreamExt as _, stream};
use tonic::Code;

use crate::client::{ALL_KEYS, Client, PASSWORD};

const PAGE_KEYS: i64 = 10_000;
/// Logins show that the passwords were migrated. They are slow, so at most this many users are tried.
const MAX_LOGINS: usize = 4;

#[derive(Default)]
struct Digest {
    records: u64,
    bytes: usize,
    crc: u32,
}

impl Digest {
    fn add(&mut self, parts: &[&[u8]]) {
        self.records += 1;
        for part in parts {
            self.bytes += part.len();
            self.crc =
                crc32c::crc32c_append(crc32c::crc32c_append(self.crc, &part.len().to_le_bytes()), part);
        }
    }

    fn add_version(&mut self, kv: &KeyValue) {
        let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease].map(i64::to_le_bytes);
        self.add(&[&kv.key, &kv.value, numbers.as_flattened()]);
    }

    fn print(&self, name: &str) {
        println!("{name}: {} ({} bytes, CRC {:08x})", self.records, self.bytes, self.crc);
    }
}

pub(crate) async fn describe(client: &mut Client) -> Result<()> {
    let revision = client.revision().await?;
    let oldest = oldest_revision(client, revision).await?;
    println!("revisions: {oldest} to {revision}");
    let mut revisions = vec![oldest, oldest.midpoint(revision), revision];
    revisions.dedup();
    for revision in revisions {
        digest_keys(client, revision).await?.print(&format!("keys at revision {revision}"));
    }
    if oldest < revision {
        digest_history(client, oldest, revision).await?.print("events");
    }
    let mut leases = Digest::default();
    for id in client.leases().await? {
        let lease = client.lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true }).await?;
        let mut lease = lease.into_inner();
        lease.keys.sort();
        leases.add(&[&id.to_le_bytes(), &lease.granted_ttl.to_le_bytes(), &lease.keys.concat()]);
    }
    leases.print("leases");
    describe_auth(client).await
}

/// Finds the oldest readable revision by bisection.
async fn oldest_revision(client: &mut Client, mut readable: i64) -> Result<i64> {
    let mut compacted = 0;
    while compacted + 1 < readable {
        let revision = (compacted + readable) / 2;
        match client.kv.range(pb::RangeRequest { key: ALL_KEYS.into(), revision, ..Default::default() }).await
        {
            Ok(_) => readable = revision,
            Err(status) if status.code() == Code::OutOfRange => compacted = revision,
            Err(status) => return Err(status.into()),
        }
    }
    Ok(readable)
}

async fn digest_keys(client: &mut Client, revision: i64) -> Result<Digest> {
    let (mut digest, mut key) = (Digest::default(), Bytes::from(ALL_KEYS));
    loop {
        let request = pb::RangeRequest {
            key,
            range_end: ALL_KEYS.into(),
            revision,
            limit: PAGE_KEYS,
            ..Default::default()
        };
        let page = client.kv.range(request).await?.into_inner();
        page.kvs.iter().for_each(|kv| digest.add_version(kv));
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(digest) };
        key = [&last.key[..], &[0]].concat().into(); // The smallest key after the page's last one.
    }
}

async fn digest_history(client: &mut Client, start_revision: i64, last_revision: i64) -> Result<Digest> {
    let create = pb::WatchCreateRequest {
        key: ALL_KEYS.into(),
        range_end: ALL_KEYS.into(),
        start_revision,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses =
        client.watch.watch(stream::iter([request]).chain(stream::pending())).await?.into_inner();
    let (mut digest, mut last_seen) = (Digest::default(), 0);
    while last_seen < last_revision {
        let response = responses.message().await?.context("the watch ended")?;
        ensure!(!response.canceled, "the watch was canceled: {response:?}");
        for event in response.events {
            let kv = event.kv.context("an event has no key")?;
            digest.add_version(&kv);
            last_seen = kv.mod_revision;
        }
    }
    Ok(digest)
}

async fn describe_auth(client: &mut Client) -> Result<()> {
    let status = client.auth.auth_status(pb::AuthStatusRequest {}).await?.into_inner();
    println!("authentication: {} at revision {}", status.enabled, status.auth_revision);
    let (mut users, mut roles, mut logins) = (Digest::default(), Digest::default(), Vec::new());
    for name in client.users().await? {
        let user = client.auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?.into_inner();
        users.add(&[name.as_bytes(), user.roles.join(",").as_bytes()]);
        if logins.len() < MAX_LOGINS {
            let login = pb::AuthenticateRequest { name, password: PASSWORD.into() };
            logins.push(client.auth.authenticate(login).await.is_ok());
        }
    }
    for role in client.auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
        let found = client.auth.role_get(pb::AuthRoleGetRequest { role: role.clone() }).await?.into_inner();
        roles.add(&[role.as_bytes(), format!("{:?}", found.perm).as_bytes()]);
    }
    users.print("users");
    roles.print("roles");
    println!("logins: {logins:?}");
    Ok(())
}
