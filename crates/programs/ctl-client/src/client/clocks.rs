//! Reads the cluster's time, so that a wrong clock on this machine dates no record, and is named.

use cluster_clock::{Agreement, ClusterClock, Now, TOLERANCE_MS, describe_offset, host_ms};
use kv_client::inspect::Inspect as _;
use rest_types::StoreClocks;

use super::Client;
use crate::exit::Failure;

/// How the clocks of the cluster and of this machine compare.
#[derive(Default)]
pub struct Clocks {
    /// How well the replicas' clocks agree with each other.
    pub agreement: Agreement,
    /// By how much this machine's clock is ahead.
    own_offset_ms: i64,
}

impl Clocks {
    /// Converts a dispatcher's response, which has just arrived.
    pub fn reported(clocks: Option<StoreClocks>) -> Self {
        clocks.map_or_else(Self::default, |clocks| Self {
            own_offset_ms: host_ms().cast_signed() - clocks.now.cast_signed(),
            agreement: clocks.into_agreement(),
        })
    }

    /// Returns a warning if this machine's clock is wrong.
    pub fn own_warning(&self) -> Option<String> {
        let remedy = if self.agreement.is_split { "" } else { ": correct it before you issue certificates" };
        let offset = describe_offset(self.own_offset_ms);
        (self.own_offset_ms.unsigned_abs() > TOLERANCE_MS).then(|| {
            format!("the clock of this machine is {offset}, compared with the cluster's time{remedy}")
        })
    }
}

impl Client<'_> {
    /// Makes [`crate::show::now_ms`] the cluster's time, and returns that. If the store does not report it, this machine's
    /// clock stays in use, and the command's next call reports any outage.
    pub async fn sync_clock(self) -> Now {
        let clock = ClusterClock::reading();
        drop(Box::pin(self.compare(&clock)).await);
        clock.now()
    }

    /// Asks the store, or else a dispatcher, which clocks are wrong.
    pub async fn clocks(self) -> Result<Clocks, Failure> {
        if self.globals.endpoints.is_empty() {
            return Ok(Clocks::reported(self.store_members().await?.clocks));
        }
        let agreement = Box::pin(self.compare(&ClusterClock::reading())).await?;
        Ok(Clocks { agreement, own_offset_ms: cluster_clock::offset_ms().unwrap_or(0) })
    }

    async fn compare(self, clock: &ClusterClock) -> Result<Agreement, Failure> {
        let kv = self.kv()?;
        let mut agreement = None;
        // The first call includes the handshake and the login, so only the second one measures well.
        for _ in 0..2 {
            let verdict = clock.compare(|query| kv.compare_clocks(query)).await;
            let verdict = verdict.map_err(|error| Failure::unavailable(error.to_string()))?;
            agreement = verdict.and_then(|verdict| verdict.agreement);
        }
        Ok(agreement.unwrap_or_default())
    }
}
