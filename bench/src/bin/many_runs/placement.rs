//! Compares the CPU time that the scheduler needs to place one run, with 10 nodes and 500 waiting runs, and with 1,000
//! nodes and 50,000. No process is started: nodes and jobs are records in an in-memory copy of the store.
//!
//! Each node has four job slots, and all are taken. Repeatedly, one job leaves its node and one run arrives. Only the
//! scheduler's planning passes (*rounds*) are timed. The target is at most 3 times the time of the small cluster.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use kv_client::Snapshot;
use kv_types::{Event, EventKind, KeyRange, KeyValue, Op};
use records::jobs::{Driven, Round, Scheduler};
use records::keys::{JobKey, JobOwnerKey, NodeKey};
use records::record::{Encrypted, Job, JobOwner, Node, NodeRef, Offer};
use records::secrets::Cipher;
use records::{JobId, TxnBuilder, View};
use serde_json::{from_value, json};

use crate::report;

const SLOTS: usize = 4;
const REPETITIONS: usize = 2_000;
/// Runs differ in their user and memory, which makes 24 separate wait queues.
const USERS: usize = 8;
const MEMORY: [&str; 3] = ["512MiB", "1GiB", "2GiB"];

struct NoSecrets;

impl Cipher for NoSecrets {
    fn decrypt(&self, _: &str, _: &Encrypted) -> Result<Vec<u8>, String> {
        Err("no key".into())
    }

    fn seal(&self, _: &str, _: &str, _: &[u8]) -> Result<String, String> {
        Err("no key".into())
    }
}

#[derive(Default)]
struct Simulation {
    records: Snapshot,
    scheduler: Scheduler,
    running: VecDeque<JobId>,
    submitted: usize,
    now_ms: u64,
    planning_time: Duration,
}

pub(crate) fn measure() -> Result<()> {
    let (small, large) = (micros_per_run(10, 500)?, micros_per_run(1_000, 50_000)?);
    report("placing one run, µs: 10 nodes and 500 waiting runs; 1,000 and 50,000", small, large, "at most 3");
    Ok(())
}

fn micros_per_run(nodes: usize, waiting: usize) -> Result<f64> {
    let mut cluster =
        Simulation { records: Snapshot::new(0, vec![KeyRange::prefix("")], []), ..Simulation::default() };
    (0..nodes).try_for_each(|number| cluster.add_node(number))?;
    (0..nodes * SLOTS + waiting).try_for_each(|_| cluster.submit())?;
    // The first call fills the slots. The second, after the scheduler's delay, records why the other runs wait.
    for _ in 0..2 {
        cluster.schedule_after(1_000)?;
    }
    cluster.planning_time = Duration::ZERO;
    for _ in 0..REPETITIONS {
        let oldest = cluster.running.pop_front().context("no job runs")?;
        cluster.apply(TxnBuilder::new().delete(&JobKey::new(&oldest)).delete(&JobOwnerKey::new(&oldest)))?;
        cluster.submit()?;
        cluster.schedule_after(10)?;
        ensure!(cluster.running.len() == nodes * SLOTS, "the free slot was not filled");
    }
    Ok(cluster.planning_time.as_secs_f64() * 1e6 / REPETITIONS as f64)
}

impl Simulation {
    /// Applies the writes of a transaction (`steps`) to the records. There is no other writer, so compares are skipped.
    fn apply(&mut self, txn: TxnBuilder) -> Result<()> {
        let (revision, mut events) = (self.records.revision() + 1, Vec::new());
        for op in &txn.returning(()).txn().success {
            let (kind, key, value) = match op {
                Op::Put(put) => (EventKind::Put, put.key.clone(), put.value.clone()),
                Op::DeleteRange(delete) => (EventKind::Delete, delete.range.key.clone(), Default::default()),
                Op::Range(_) | Op::Txn(_) => bail!("unexpected operation {op:?}"),
            };
            let create_revision = self.records.get(&key).map_or(revision, |kv| kv.create_revision);
            let kv = KeyValue { key, value, create_revision, mod_revision: revision, version: 1, lease: 0 };
            events.push(Event { kind, kv: Arc::new(kv), prev: None });
        }
        self.records.advance(revision, &events);
        Ok(())
    }

    fn add_node(&mut self, number: usize) -> Result<()> {
        let mut node: Node = from_value(json!({ "roles": ["jobmaster"], "slots": SLOTS, "boot": "1" }))?;
        let mut offer = Offer::default();
        (offer.memory_bytes, offer.cpu_millis) = (16 << 30, 8_000);
        node.offer = offer;
        self.apply(TxnBuilder::new().put(&NodeKey { node: format!("node-{number}") }, &node))
    }

    fn submit(&mut self) -> Result<()> {
        self.submitted += 1;
        let number = self.submitted;
        let program = json!({ "unit": { "name": "app", "version": "1" }, "op": "op" });
        let spec = json!({ "name": "app", "program": program, "jar_file": "app.jar", "parallelism": 1 });
        let job: Job = from_value(json!({
            "spec": spec, "trigger": format!("run-{number}"), "state": "INITIALIZING", "admitted_at_ms": self.now_ms,
            "created_by": format!("user-{}", number % USERS), "memory": MEMORY[number % 3], "cpus": 1,
        }))?;
        self.apply(TxnBuilder::new().put(&JobKey::new(&JobId::from_random(number as u128)), &job))
    }

    /// Advances the clock, and runs rounds until one has nothing to write. A node claims a placed job at once.
    fn schedule_after(&mut self, delay_ms: u64) -> Result<()> {
        self.now_ms += delay_ms;
        loop {
            let view = View::from(self.records.clone());
            let started = Instant::now();
            let scheduled =
                self.scheduler.plan(&view, Round::new("dispatcher", self.now_ms, self.now_ms, &NoSecrets))?;
            self.planning_time += started.elapsed();
            if scheduled.steps.is_empty() && scheduled.next_due_ms.is_none_or(|due_ms| due_ms > self.now_ms) {
                return Ok(());
            }
            for planned in scheduled.steps {
                self.apply(planned.step.writes)?;
                if let Driven::Placed(NodeRef { node, incarnation, .. }) = planned.step.driven {
                    let owner: JobOwner =
                        from_value(json!({ "node": node, "incarnation": incarnation, "slots": 1 }))?;
                    self.apply(TxnBuilder::new().put(&JobOwnerKey::new(&planned.id), &owner))?;
                    self.running.push_back(planned.id);
                }
            }
        }
    }
}
