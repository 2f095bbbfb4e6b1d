//! Checks mutual exclusion of etcd's Lock and Election services in the simulated cluster. The client that holds the
//! lock reads a counter, pauses, and writes the counter plus one, on the condition that its lock key still exists. If
//! two clients write the same value, they held the lock at the same time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::pb::v3electionpb::election_client::ElectionClient;
use etcd_api::pb::v3electionpb::{CampaignRequest, LeaderKey, ResignRequest};
use etcd_api::pb::v3lockpb::lock_client::LockClient;
use etcd_api::pb::v3lockpb::{LockRequest, UnlockRequest};
use kv_client::Kv as _;
use kv_types::{Compare, LeaseId, Op, RangeRequest, Txn};
use tonic::transport::Channel;

use super::operator::{with_deadline, with_timeout};
use crate::checkers::LOCK_QUEUES;
use crate::workload::Client;

/// Mean pause between two acquisitions.
const MEAN_PAUSE: Duration = Duration::from_millis(150);
/// The longest pause between the holder's read and its write.
const MAX_HOLD: Duration = Duration::from_millis(80);
/// Leases are so short that some expire while their owner waits for the lock or holds it.
const MIN_TTL_S: usize = 1;
const MAX_TTL_S: usize = 3;

/// Maps `(service, counter value)` to the id of the client that wrote the value.
#[derive(Default)]
pub(crate) struct CounterWrites {
    writers: RefCell<BTreeMap<(&'static str, u64), u64>>,
    violations: RefCell<Vec<String>>,
}

impl CounterWrites {
    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.borrow().clone()
    }

    fn record_write(&self, service: &'static str, counter_value: u64, client: u64) {
        if let Some(other) = self.writers.borrow_mut().insert((service, counter_value), client) {
            let text = format!(
                "clients {other} and {client} held the {service} at the same time: both wrote {counter_value}"
            );
            self.violations.borrow_mut().push(text);
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Service {
    Lock,
    Election,
}

/// A client that repeatedly takes a lock or wins an election.
pub(crate) struct LockWorker {
    /// Provides the key-value client, the randomness, and the signal that the workload has ended.
    pub client: Client,
    pub replicas: Vec<(String, Channel)>, // A gRPC channel to each replica.
    /// Shared by all lock workers.
    pub counter_writes: Rc<CounterWrites>,
}

impl LockWorker {
    pub(crate) async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            loop {
                self.client.pause(MEAN_PAUSE).await;
                let service = if self.client.rng.one_in(2) { Service::Lock } else { Service::Election };
                // Any call may fail under faults, and a lock is lost when its lease expires.
                let _ = self.acquire_and_increment(service).await;
            }
        })
        .await;
    }

    async fn acquire_and_increment(&mut self, service: Service) -> Option<()> {
        let ttl = MIN_TTL_S + self.client.rng.below(MAX_TTL_S - MIN_TTL_S + 1);
        let lease = self.client.kv.lease_grant(0, Duration::from_secs(ttl as u64)).await.ok()?.id;
        let owner_key = self.acquire(service, lease).await;
        if let Some(owner_key) = &owner_key {
            self.increment(service, &owner_key.key).await;
        }
        // At random: releases the lock (0), revokes the lease (1), or lets the lease expire.
        match (owner_key, self.client.rng.below(3)) {
            (Some(owner_key), 0) => self.release(service, owner_key).await,
            (_, 1) => drop(self.client.kv.lease_revoke(lease).await),
            _ => {}
        }
        Some(())
    }

    /// Waits to take the lock or win the election. Returns the owner key, which exists while this client is the holder.
    async fn acquire(&mut self, service: Service, lease: LeaseId) -> Option<LeaderKey> {
        let (_, channel) = self.client.rng.pick(&self.replicas)?.clone();
        let name = Bytes::from(format!("{LOCK_QUEUES}{}", service.name()));
        match service {
            Service::Lock => {
                let mut lock = LockClient::new(channel);
                let request = LockRequest { name, lease };
                let key = with_timeout(lock.lock(with_deadline(request))).await.ok()?.into_inner().key;
                Some(LeaderKey { key, ..LeaderKey::default() }) // Reuses the type of an election's result.
            }
            Service::Election => {
                let value = Bytes::from(self.client.id.to_string());
                let (mut election, request) =
                    (ElectionClient::new(channel), CampaignRequest { name, lease, value });
                with_timeout(election.campaign(with_deadline(request))).await.ok()?.into_inner().leader
            }
        }
    }

    async fn increment(&mut self, service: Service, owner_key: &Bytes) -> Option<()> {
        let counter_key = format!("turn/{}", service.name());
        let current = self.client.kv.range(RangeRequest::get(counter_key.clone())).await.ok()?;
        let next = current.value.kvs.first().map_or(0, |kv| parse_counter(&kv.value)) + 1;
        self.client.sleep(Duration::ZERO, MAX_HOLD).await;
        // The checkers need every written value to be unique.
        let value = format!("{next}.{}.{:x}", self.client.id, self.client.rng.bits());
        let txn = Txn {
            compare: vec![Compare::exists(owner_key.clone())],
            success: vec![Op::put(counter_key, value)],
            ..Txn::default()
        };
        if self.client.kv.txn(txn).await.ok()?.value.succeeded {
            self.client.count("turn");
            self.counter_writes.record_write(service.name(), next, self.client.id);
        }
        Some(())
    }

    async fn release(&mut self, service: Service, owner_key: LeaderKey) {
        let Some((_, channel)) = self.client.rng.pick(&self.replicas).cloned() else { return };
        // If the request fails, the lease's expiry releases the lock.
        match service {
            Service::Lock => {
                let mut lock = LockClient::new(channel);
                drop(with_timeout(lock.unlock(with_deadline(UnlockRequest { key: owner_key.key }))).await);
            }
            Service::Election => {
                let mut election = ElectionClient::new(channel);
                let request = ResignRequest { leader: Some(owner_key) };
                drop(with_timeout(election.resign(with_deadline(request))).await);
            }
        }
    }
}

/// Parses the counter from a value `COUNTER.CLIENT.NONCE`.
fn parse_counter(value: &[u8]) -> u64 {
    let counter_value = std::str::from_utf8(value).ok().and_then(|text| text.split('.').next()?.parse().ok());
    counter_value.expect("only lock workers write the counter")
}

impl Service {
    const fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Election => "election",
        }
    }
}
