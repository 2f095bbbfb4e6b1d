//! Floods a cluster with puts that have a deadline, and measures the *goodput*: the puts that are acknowledged in time.
//!
//! With `--rate`, the loop is open: puts follow a schedule, whatever the responses, and bystanders show what the flood costs
//! other clients. Without it, `--clients` form a closed loop, whose goodput is the cluster's capacity.

mod attempt;
mod bystanders;
mod keep_alive;
mod schedule;
mod tally;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::Rng as _;
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use crate::client::{Client, put};
use crate::metrics::Usage;
use crate::options::Options;
use bystanders::LightClient;
use keep_alive::Leases;
use tally::Tally;

/// Two deadlines, so that the queues are full and retries have begun when the measurement starts.
const OPEN_WARM_UP: Duration = attempt::DEADLINE.saturating_mul(2);
const CLOSED_WARM_UP: Duration = Duration::from_secs(2);

/// Runs the flood, and returns its report.
pub(crate) async fn run(options: &Arc<Options>, clients: &[Client]) -> Result<Value> {
    let Some(rate) = options.rate else {
        let flood = Flood::new(options, clients, CLOSED_WARM_UP);
        let closed_loop = join_all((0..options.clients as usize).map(|number| flood.put_until_end(number)));
        return Ok(tokio::join!(flood.measure(), closed_loop).0);
    };
    let leases = Leases::grant(options).await?;
    let light_client = LightClient::connect(options).await?;
    let flood = Arc::new(Flood::new(options, clients, OPEN_WARM_UP));
    let schedule = tokio::spawn(schedule::run(Arc::clone(&flood), rate));
    let (mut row, light, recovery) = tokio::join!(
        flood.measure(),
        light_client.put_until(flood.end),
        bystanders::recovery(options, flood.end),
    );
    row["late_p99_ms"] = milliseconds(schedule.await?.percentile(99)).into();
    row["light_sent"] = light.sent.into();
    row["light_acknowledged"] = light.acknowledged.into();
    row["recovery_ms"] = recovery?.map(milliseconds).into();
    row["leases"] = keep_alive::LEASES.into();
    row["leases_lost"] = leases.lost().into();
    Ok(row)
}

struct Flood {
    options: Arc<Options>,
    clients: Vec<Client>,
    value: Bytes,
    measure_from: Instant,
    end: Instant,
    /// The attempts since the start, or since the end of the warm-up.
    tally: Mutex<Tally>,
}

impl Flood {
    fn new(options: &Arc<Options>, clients: &[Client], warm_up: Duration) -> Self {
        let mut value = vec![0; options.value_bytes as usize];
        rand::rng().fill_bytes(&mut value);
        let measure_from = Instant::now() + warm_up;
        Self {
            options: Arc::clone(options),
            clients: clients.to_vec(),
            value: value.into(),
            measure_from,
            end: measure_from + Duration::from_secs(options.seconds.into()),
            tally: Mutex::default(),
        }
    }

    /// Sends one attempt on the connection with this number, and returns whether it was acknowledged in time.
    async fn attempt(&self, connection: usize, key: Bytes) -> bool {
        self.tally.lock().sent += 1;
        let sent_at = Instant::now();
        let client = &self.clients[connection % self.clients.len()];
        let result = attempt::put(client.kv.clone(), put(key, self.value.clone())).await;
        let is_acknowledged = result.is_ok();
        self.tally.lock().add(result, sent_at.elapsed());
        is_acknowledged
    }

    fn random_key(&self) -> Bytes {
        self.options.key(rand::random_range(0..self.options.keys))
    }

    async fn put_until_end(&self, connection: usize) {
        while Instant::now() < self.end {
            self.attempt(connection, self.random_key()).await;
        }
    }

    /// Reports the attempts that end between the warm-up and the end of the flood.
    async fn measure(&self) -> Value {
        let take = || (std::mem::take(&mut *self.tally.lock()), Usage::sample(&self.options.pids));
        sleep_until(self.measure_from).await;
        let (warm_up, before) = take();
        sleep_until(self.end).await;
        let (tally, after) = take();
        let mut row = tally.report(&self.options, &before, &after);
        row["rejected_in_warm_up"] = warm_up.rejections.count().into();
        row
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
