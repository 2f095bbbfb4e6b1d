//! Fills etcd with a named data set, and clears it again, for the test that migrates data to Metastore and back through
//! snapshots. The data sets give the B+trees of etcd's database different shapes. Each is the same in every run.

use std::ops::Range;

use anyhow::{Result, bail};
use bytes::Bytes;
use etcd_api::pb::authpb::{Permission, UserAddOptions};
use etcd_api::pb::etcdserverpb::{self as pb, request_op::Request};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use crate::client::{Client, PASSWORD};

/// Below etcd's limit of 128 operations in a transaction.
const KEYS_PER_TXN: usize = 100;
/// Keeps the history well below the default of `history.max-bytes`, above which Metastore compacts.
const MAX_HISTORY_KEYS: usize = 50_000;
/// Small enough that no deletion exceeds etcd's request timeout.
const KEYS_PER_DELETE: usize = 20_000;
/// Includes ids that are wider than 32 bits, and a negative one.
const LEASE_IDS: [i64; 4] = [7, 1 << 40, i64::MAX, -7];

pub(crate) async fn load(client: &mut Client, data_set: &str, size_mib: usize) -> Result<()> {
    match data_set {
        "empty" => Ok(()),
        "large-values" => {
            let sizes = [0, 4000, 4096, 8192, 300_000, 1_500_000, 1, 1_500_000];
            for (n, bytes) in sizes.into_iter().enumerate() {
                put(client, n..n + 1, |_| bytes, 0).await?;
            }
            Ok(())
        }
        // Large values give etcd's B+tree three levels, and long user names at least five.
        "many-levels" => {
            put(client, 0..3_000, |_| 1_800, 0).await?;
            add_users(client, 60, 1_900).await
        }
        "many-users" => add_users(client, 500, 0).await,
        "restored" => write_mixed(client, 1_000).await, // The test also restores it from a native snapshot.
        "mixed" => {
            write_mixed(client, size_mib * 1024).await?;
            add_users(client, 10, 0).await
        }
        _ => bail!("unknown data set {data_set:?}"),
    }
}

/// Writes `keys` live keys of 1 KiB on average, with overwrites, deletes and leases before and after a compaction.
async fn write_mixed(client: &mut Client, keys: usize) -> Result<()> {
    let size = |n: usize| n.wrapping_mul(7919) % 2048; // The prime scatters the sizes.
    let history_keys = (keys / 10).min(MAX_HISTORY_KEYS);
    put(client, 0..keys + history_keys, size, 0).await?;
    put(client, 0..history_keys, |n| size(n + 1), 0).await?;
    for (n, id) in LEASE_IDS.into_iter().enumerate() {
        client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 86_400 + n as i64 }).await?;
        put(client, n * 10..n * 10 + 10, size, id).await?;
    }
    delete(client, keys..keys + history_keys / 2).await?;
    // Compact at the revision of a delete. A watch from that revision must still see the delete events.
    delete(client, keys + history_keys / 2..keys + history_keys / 2 + 5).await?;
    compact(client).await?;
    put(client, history_keys / 2..history_keys, |n| size(n + 2), 0).await?;
    put(client, keys..keys + 20, size, LEASE_IDS[3]).await?;
    client.lease.lease_revoke(pb::LeaseRevokeRequest { id: LEASE_IDS[1] }).await?;
    put(client, history_keys / 2..history_keys, size, 0).await?;
    delete(client, keys + history_keys / 2..keys + history_keys).await
}

/// Adds users with a role each, whose names are padded to `name_bytes`, and enables authentication.
async fn add_users(client: &mut Client, count: usize, name_bytes: usize) -> Result<()> {
    let names = (0..count).map(|n| format!("{:x<name_bytes$}", format!("user{n:04}")));
    for (n, name) in ["root".to_owned()].into_iter().chain(names).enumerate() {
        let no_password = n % 3 == 2;
        let password = if no_password { String::new() } else { PASSWORD.to_owned() };
        let options = Some(UserAddOptions { no_password });
        let auth = &mut client.auth;
        auth.user_add(pb::AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() })
            .await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;
        // The role gets one key range and one single key. The type cycles through READ, WRITE and READWRITE.
        for (first, range_end) in [(n + 1, key(n + 9)), (n, Bytes::new())] {
            let perm = Some(Permission { perm_type: first as i32 % 3, key: key(first), range_end });
            auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm })
                .await?;
        }
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    }
    client.auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(())
}

/// Clears an etcd that was restored from Metastore's snapshot, so that etcd must rebalance the B+trees that Metastore
/// wrote. Starts with the last users and keys, because the last pages of each tree are the emptiest.
pub(crate) async fn clear(client: &mut Client) -> Result<()> {
    for name in client.users().await?.into_iter().rev().filter(|name| name != "root") {
        client.auth.user_delete(pb::AuthUserDeleteRequest { name }).await?;
    }
    for id in client.leases().await? {
        client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await?;
    }
    let keys = client.count(0).await?.count as usize;
    // Deletes the last keys, then the upper half, then all. Key numbers have gaps, hence the margin of 1,000.
    for first in [keys.saturating_sub(3), keys / 2, 0] {
        for from in (first..keys + 1_000).step_by(KEYS_PER_DELETE) {
            delete(client, from..from + KEYS_PER_DELETE).await?;
        }
        put(client, 0..1, |_| 1, 0).await?;
        compact(client).await?;
    }
    Ok(())
}

fn key(n: usize) -> Bytes {
    format!("/registry/{n:010}").into()
}

/// Writes `size(n)` random bytes to `key(n)`, for each `n` in `keys`. A `lease` of 0 means none.
async fn put(
    client: &mut Client,
    keys: Range<usize>,
    size: impl Fn(usize) -> usize,
    lease: i64,
) -> Result<()> {
    let mut random = vec![0; keys.clone().map(&size).max().unwrap_or(0) + KEYS_PER_TXN];
    for first in keys.clone().step_by(KEYS_PER_TXN) {
        StdRng::seed_from_u64(first as u64).fill_bytes(&mut random);
        let put = |n: usize| {
            let value = Bytes::copy_from_slice(&random[n - first..][..size(n)]);
            let put = pb::PutRequest { key: key(n), value, lease, ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        // In reverse, so that the order within a revision is not that of the keys.
        let success = (first..keys.end.min(first + KEYS_PER_TXN)).rev().map(put).collect();
        client.kv.txn(pb::TxnRequest { success, ..Default::default() }).await?;
    }
    Ok(())
}

async fn delete(client: &mut Client, keys: Range<usize>) -> Result<()> {
    let request = pb::DeleteRangeRequest { key: key(keys.start), range_end: key(keys.end), prev_kv: false };
    client.kv.delete_range(request).await?;
    Ok(())
}

async fn compact(client: &mut Client) -> Result<()> {
    let revision = client.revision().await?;
    client.kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
    Ok(())
}
