//! Implements `metactl mirror`: copies keys from a source store, such as etcd, and replicates its changes.

mod fault;
mod leases;
mod pages;
mod source;
mod writes;

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure, OK},
    show,
};
use futures_util::StreamExt as _;
use kv_client::{EtcdKv, Kv as _, KvError, WatchRequest, Watcher};
use kv_types::{EventKind, KeyRange, Revision};
use serde_json::json;
use tokio::time::{Instant, interval, timeout};

use self::{fault::Fault, leases::Leases, pages::Content, source::Source, writes::Writes};

const EXAMPLES: &str = "Examples:
  metactl --endpoints r1:2379 mirror --from old-etcd:2379          copy, then replicate until Ctrl-C
  metactl --endpoints r1:2379 mirror --from old-etcd:2379 --once   copy the current keys and exit
  metactl --context admin.toml mirror --from https://old-etcd:2379 --from-cacert ca.crt --from-cert c.crt --from-key c.key

The target is the store that --endpoints or the context selects. To migrate, stop the clients that write to the source,
stop the mirror with Ctrl-C, and start the clients with the target's endpoints. The command exits 0 only if both stores
have the same keys and values. Revisions are not preserved. Leases keep their ids, and the mirror renews them while they
exist in the source.";

/// Interval between progress lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long the source may make no progress while the last changes arrive.
const CATCH_UP: Duration = Duration::from_secs(60);
/// How long to wait for a watch progress notification before requesting another.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Copy keys from etcd or another Metastore into this store, and replicate their changes.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Mirror {
    #[command(flatten)]
    source: Source,
    /// Mirror only the keys with this prefix, which must not be empty [default: all keys]
    #[arg(long)]
    prefix: Option<String>,
    /// Allow a target that already has keys in the range. Overwrites them, and deletes those that the source lacks.
    #[arg(long)]
    overwrite: bool,
    /// With --overwrite, also replace and delete Metastore's own records in the target, such as runs, packages and tokens.
    #[arg(long, requires = "overwrite")]
    include_records: bool,
    /// Exit after the initial copy instead of replicating changes.
    #[arg(long)]
    once: bool,
}

/// A running mirror: the source, the writer for the target, and the number of changes so far.
struct Copy {
    source: EtcdKv,
    range: KeyRange,
    writes: Writes,
    leases: Leases,
    changes: u64,
}

impl Mirror {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        if self.prefix.as_deref() == Some("") {
            return Err(Failure::usage(
                "--prefix is empty: pass a prefix, or omit the flag to mirror all keys",
            ));
        }
        let from = self.source.connect(globals).await?;
        let source = from.client().kv()?;
        let range = KeyRange::prefix(self.prefix.clone().unwrap_or_default());
        let target = globals.client().kv()?;
        let held = pages::count(&target, &range).await.map_err(Fault::Target)?;
        if !self.include_records {
            reject_records(&target, &range).await?;
        }
        if held > 0 && !self.overwrite {
            let message =
                format!("the target already has {held} keys in the range: pass --overwrite to replace them");
            return Err(Failure::new(CONFLICT, message));
        }
        let leases = Leases::new(from, source.clone(), target.clone());
        let mut copy = Copy { source, range, writes: Writes::new(target), leases, changes: 0 };
        let mut seen = copy.copy_all().await?;
        let stop = tokio::signal::ctrl_c();
        tokio::pin!(stop);
        let once = self.once;
        loop {
            let until_interrupted = async {
                if !once {
                    // If the signal handler cannot be installed, the mirror could not be stopped cleanly, so it ends now.
                    let _ = stop.as_mut().await;
                }
            };
            match copy.follow(&mut seen, until_interrupted).await {
                Ok(()) => break,
                Err(Fault::Source(KvError::Compacted { .. })) => {
                    eprintln!("the source has compacted the next revision; copying all keys again");
                    // Dispatchers may have started on the target since. Records that the source has are the mirror's own.
                    if !self.include_records
                        && pages::find_records(&copy.source, &copy.range)
                            .await
                            .map_err(Fault::Source)?
                            .is_none()
                    {
                        reject_records(copy.writes.target(), &copy.range).await?;
                    }
                    seen = copy.copy_all().await?;
                }
                Err(fault) => return Err(fault.into()),
            }
        }
        copy.compare(globals, seen).await
    }
}

/// Fails if a copy would replace records. The replica cannot tell, because the mirror writes one key at a time.
async fn reject_records(target: &EtcdKv, range: &KeyRange) -> Result<(), Failure> {
    let Some(prefix) = pages::find_records(target, range).await.map_err(Fault::Target)? else {
        return Ok(());
    };
    let message = format!(
        "the target has Metastore's own records in the range, such as those under {prefix}: pass a --prefix that \
         excludes them, or --overwrite --include-records to replace them"
    );
    Err(Failure::new(CONFLICT, message))
}

impl Copy {
    /// Makes the target's range equal to the source's at one revision, and returns that revision.
    async fn copy_all(&mut self) -> Result<Revision, Fault> {
        let mut theirs = Content::new(self.source.clone(), self.range.clone());
        let mut ours = Content::new(self.writes.target().clone(), self.range.clone());
        let (mut their, mut our) =
            (theirs.next().await.map_err(Fault::Source)?, ours.next().await.map_err(Fault::Target)?);
        let mut copied = 0_u64;
        loop {
            let order = match (&their, &our) {
                (None, None) => break,
                (Some(_), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some(their), Some(our)) => their.key.cmp(&our.key),
            };
            if let Some(kv) = their.as_ref().filter(|_| order.is_le()) {
                let same = our.as_ref().is_some_and(|our| order.is_eq() && our.value == kv.value);
                if !same || kv.lease != 0 {
                    let lease = self.leases.ensure(kv.lease).await?;
                    self.writes.put(kv.key.clone(), kv.value.clone(), lease).await?;
                }
                copied += 1;
            } else if let Some(kv) = &our {
                self.writes.delete(kv.key.clone()).await?;
            }
            if order.is_le() {
                their = theirs.next().await.map_err(Fault::Source)?;
            }
            if order.is_ge() {
                our = ours.next().await.map_err(Fault::Target)?;
            }
        }
        self.writes.flush().await?;
        let revision = theirs.revision();
        eprintln!("copied {copied} keys as of revision {revision}");
        Ok(revision)
    }

    /// Replicates the changes after `seen` until `end` completes, then catches up to the source's current revision.
    async fn follow(&mut self, seen: &mut Revision, end: impl Future<Output = ()>) -> Result<(), Fault> {
        let request =
            WatchRequest { range: self.range.clone(), start_revision: *seen + 1, ..WatchRequest::default() };
        let mut watcher = self.source.watch(request).await.map_err(Fault::Source)?;
        let mut report = interval(REPORT_INTERVAL);
        report.tick().await;
        tokio::pin!(end);
        loop {
            tokio::select! {
                () = &mut end => break,
                batch = watcher.batches.next() => self.apply(batch, seen).await?,
                _ = report.tick() => eprintln!("replicated up to revision {seen} ({} changes)", self.changes),
            }
        }
        self.catch_up(&mut watcher, seen).await
    }

    async fn catch_up(&mut self, watcher: &mut Watcher, seen: &mut Revision) -> Result<(), Fault> {
        let newest = pages::revision(&self.source).await.map_err(Fault::Source)?;
        let mut end = Instant::now() + CATCH_UP;
        while *seen < newest {
            watcher.progress.ask();
            match timeout(RETRY_INTERVAL, watcher.batches.next()).await {
                Ok(batch) => {
                    let before = *seen;
                    self.apply(batch, seen).await?;
                    if *seen > before {
                        end = Instant::now() + CATCH_UP;
                    }
                }
                Err(_) if Instant::now() < end => {}
                Err(_) => {
                    let reason = format!("the watch did not reach revision {newest} in time");
                    return Err(Fault::Source(KvError::NotSent(reason)));
                }
            }
        }
        Ok(())
    }

    async fn apply(
        &mut self,
        batch: Option<Result<kv_client::WatchBatch, KvError>>,
        seen: &mut Revision,
    ) -> Result<(), Fault> {
        let batch = batch.unwrap_or_else(|| Err(KvError::NotSent("the watch ended".into())));
        let batch = batch.map_err(Fault::Source)?;
        for event in &batch.events {
            let kv = &event.kv;
            match event.kind {
                EventKind::Put => {
                    let lease = self.leases.ensure(kv.lease).await?;
                    self.writes.put(kv.key.clone(), kv.value.clone(), lease).await?;
                }
                EventKind::Delete => self.writes.delete(kv.key.clone()).await?,
            }
        }
        self.writes.flush().await?;
        self.changes += batch.events.len() as u64;
        *seen = batch.revision.max(*seen);
        Ok(())
    }

    /// Compares a hash of all keys and values in both stores, and fails if they differ.
    async fn compare(&self, globals: &Globals, seen: Revision) -> CommandResult {
        let theirs = pages::digest(Content::at(self.source.clone(), self.range.clone(), seen));
        let theirs = theirs.await.map_err(Fault::Source)?;
        let ours = pages::digest(Content::new(self.writes.target().clone(), self.range.clone()))
            .await
            .map_err(Fault::Target)?;
        let equal = theirs == ours;
        if globals.json() {
            show::json_line(&json!({
                "equal": equal, "revision": seen, "keys": ours.keys, "hash": ours.hash, "fromKeys": theirs.keys,
                "fromHash": theirs.hash,
            }))?;
        } else if equal {
            show::line(format_args!("equal as of revision {seen}: {} keys, hash {}", ours.keys, ours.hash))?;
        }
        if equal {
            return Ok(OK);
        }
        Err(Failure::failed(format!(
            "not equal as of revision {seen}: {} keys in the source, {} in the target; stop all clients that write to \
             the target, and run the mirror again with --overwrite",
            theirs.keys, ours.keys
        )))
    }
}

/// The raw bytes of a key.
type Key = Bytes;
