"""Flink's high availability on our store.

    python3 -m systest.campaigns.flink.ha FLINK_HOME METASTORED DIR [PART]...

The parts are tour, frozen, store, outage, kills, migration and scripts; the default is all. The store is secured, and the job is a
deployment whose nodes know only the Flink cluster's id.
"""
import base64
import json
import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import check, check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.examples import example_scripts, fetch_examples
from systest.harness.flink import settings_of
from systest.harness.high_availability import Ensemble, Replicas, client, disturb, prepare, restart, start_flink, submit
from systest.harness.paths import path_arguments
from systest.harness.tally import Tally

CLUSTER = "prices"
KILLS = 50
OUTAGE_SECONDS = 120


class HaFixture:
    def __init__(self, stack: ExitStack, parts: Collection[str]) -> None:
        original, program, self.scratch = path_arguments()
        self.home, self.settings, jar = prepare(original, self.scratch)
        keys = {"engine": "flink", "engine.flink.cluster-id": CLUSTER, "engine.flink.home": self.home}
        if "scripts" in parts:
            self.examples = fetch_examples(original)
            keys["job.sandbox.read-paths"] = f"{self.examples},{sys.base_prefix}"
        self.cluster = Cluster(stack, program, self.scratch, keys, replicas=3)
        self.tally = Tally(self.cluster.admin_command, jar, "tally")
        issued = self.tally.ok("cluster", "cert", "issue", CLUSTER, "--role", "flink", "--dir", self.cluster.dir / "secure")
        config = Path(issued.removeprefix("config="))
        for key, value in settings_of(config.read_text()).items():
            self.settings[key] = str(config.with_name(Path(json.loads(value)).name)) if key.endswith("-file") else value
        # A dead TaskManager is otherwise noticed after 20 s.
        self.settings["heartbeat.interval"] = "1000"
        if any(self.home.glob("lib/flink-dist-1.19*")):
            self.settings["state.checkpoints.dir"] = self.tally.checkpoints
            self.settings["state.savepoints.dir"] = (self.scratch / "savepoints").as_uri()
        self.flink = start_flink(stack, self.home, self.scratch / "on-store", self.settings)
        # As on a real host, the nodes' installation has the cluster's configuration.
        with open(self.home / "conf/config.yaml", "a") as shared:
            shared.writelines(f"\n{key}: {value}" for key, value in self.settings.items())

    def leader(self) -> str:
        """The JobManager that `cluster status` shows."""
        def named() -> str | None:
            code, output = self.tally.ctl("-o", "json", "cluster", "status")
            urls = [cluster["leader"] for cluster in json.loads(output)["flink-clusters"]] if code == 0 else []
            return next((name for name, url in zip(self.flink.ports, self.flink.urls, strict=True) if url in urls), None)
        return until("a JobManager leads", named)

    def keys(self) -> dict[str, int]:
        """The revision of each of the cluster's keys."""
        found = [json.loads(self.tally.ok("-o", "json", "get", "--prefix", it)) for it in ("/flink-ha/", "/flink-leader/")]
        return {base64.b64decode(kv["key"]).decode(): kv["mod_revision"] for it in found for kv in it.get("kvs", [])}

    def signal(self, name: str, number: int) -> None:
        os.killpg(self.flink.processes[name].pid, number)

    def recovers(self, starts: int) -> None:
        until("the job runs again", lambda: len(self.tally.starts()) > starts)
        self.tally.checkpoints_again()
        self.tally.check_recoveries()


def tour(fixture: HaFixture) -> None:
    tally, first = fixture.tally, fixture.leader()
    check("cluster status shows the leader", f"{CLUSTER}  " in tally.ok("cluster", "status"))
    job, starts = tally.describe()["job"], len(tally.starts())
    fixture.flink.kill(first)
    fixture.recovers(starts)
    check("the other JobManager continues the job", fixture.leader() != first and tally.describe()["job"] == job)
    restart(fixture.flink, first)
    tally.ok(*tally.write("v2"), "--wait")
    tally.check_exact(since=-1)
    check("the node finds the new leader, and upgrades the job", tally.starts()[-1].version == "v2")


def frozen(fixture: HaFixture) -> None:
    old, starts = fixture.leader(), len(fixture.tally.starts())
    fixture.signal(old, signal.SIGSTOP)
    fixture.recovers(starts)
    new = fixture.leader()
    # While its successor is paused too, for less than the lease, any write would be the old leader's.
    fixture.signal(new, signal.SIGSTOP)
    time.sleep(0.5)
    before = fixture.keys()
    fixture.signal(old, signal.SIGCONT)
    time.sleep(3)
    after = fixture.keys()
    fixture.signal(new, signal.SIGCONT)
    check("no write of a frozen leader is applied", before == after, (before, after))
    time.sleep(10)
    fixture.tally.checkpoints_again()
    # The tasks may have restarted: Flink's TaskManagers obey a disconnect from any JobManager.
    check("its successor still leads", fixture.leader() == new)
    starts = len(fixture.tally.starts())
    fixture.flink.kill(new)
    fixture.recovers(starts)
    check("it can lead again, with exact state", fixture.leader() == old)
    restart(fixture.flink, new)


def store(fixture: HaFixture) -> None:
    restarts = disturb(Replicas(fixture.cluster), [fixture.tally])
    check("20 deaths of the store's leader and a rolling restart restart no job", restarts == [(0, 0)], restarts)


def outage(fixture: HaFixture) -> None:
    replicas, starts = Replicas(fixture.cluster).names, len(fixture.tally.starts())
    for name in replicas:
        fixture.cluster.kill(name)
    time.sleep(OUTAGE_SECONDS)
    check("without the store, the job is suspended", fixture.tally.lines()[-1].event == "last")
    # The script waits for a quorum, which one replica does not have.
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: fixture.cluster.start(name), replicas))
    returned = time.time()
    fixture.recovers(starts)
    print(f"ok: the job recovers by itself, {fixture.tally.starts()[-1].millis / 1000 - returned:.1f} s after the store")


def kills(fixture: HaFixture) -> None:
    seed = random.randrange(1 << 32)
    rng, flink, counts = random.Random(seed), fixture.flink, Counter[str]()
    print(f"seed {seed}", flush=True)
    for _ in range(KILLS):
        kind = rng.choice(["leader", "leader", "jobmanager", "taskmanager", "replica", "store leader"])
        counts[kind] += 1
        if kind in ("replica", "store leader"):
            fixture.cluster.start(fixture.cluster.kill(f"replica-{rng.randint(1, 3)}" if kind == "replica" else "leader"))
        else:
            name = fixture.leader() if kind == "leader" else rng.choice(list(flink.ports)) if kind == "jobmanager" else kind
            flink.kill(name)
            flink.start(name)
        # A third of the kills strike during the recovery from the one before.
        if rng.random() < 1 / 3:
            time.sleep(rng.random() * 10)
        else:
            fixture.tally.checkpoints_again(within=300)
            time.sleep(rng.random())
        fixture.tally.check_recoveries()
    fixture.tally.checkpoints_again(within=300)
    fixture.tally.check_recoveries()
    print(f"ok: state is exact after {dict(counts)}, in {len(fixture.tally.starts())} tasks", flush=True)


def migration(fixture: HaFixture) -> None:
    """The steps of the manual, for a job without a deployment."""
    tally = Tally([], fixture.tally.jar, "moved")
    with ExitStack() as stack:
        settings = Ensemble(stack, fixture.scratch / "zookeeper").settings(CLUSTER, fixture.scratch / "ha-zookeeper")
        old = start_flink(stack, fixture.home, fixture.scratch / "on-zookeeper", settings)
        savepoint = client(old, "stop", submit(old, tally))
    client(fixture.flink, "cancel", submit(fixture.flink, tally, "-s", savepoint))
    tally.check_exact()
    check("a job moves from ZooKeeper through a savepoint", len(tally.starts()) == 2)


def scripts(fixture: HaFixture) -> None:
    sql, program, python = example_scripts(fixture.examples, fixture.scratch)
    for file, flags, line in [(sql, [], b"+I[sum;, 5050]"), (program, python, b"(to,7)")]:
        fixture.tally.ok("run", "submit", "--wait", *flags, file)
        until(f"{file.name} has run", lambda line=line: line in fixture.flink.output("taskmanager"))
    print("ok: a SQL script and a Python program run on a session cluster", flush=True)


def end(fixture: HaFixture) -> None:
    tally = fixture.tally
    tally.ok(*tally.write(tally.starts()[-1].version, upgrade_mode="stateless"), "--wait")
    tally.ok("deployment", "delete", tally.name)
    leased = {f"/flink-ha/{CLUSTER}/addresses/{name}" for name in ("dispatcher", "resource-manager", "rest")}
    until("only the leader's addresses are left", lambda: fixture.keys().keys() == leased | {f"/flink-leader/{CLUSTER}"})
    # Flink 1.20 forgets a job that ends on a JobManager which had suspended it.
    check("the job was cancelled", set(fixture.flink.jobs().values()) <= {"CANCELED", "FINISHED"}, fixture.flink.jobs())
    for name in fixture.flink.ports:
        fixture.signal(name, signal.SIGTERM)
    until("a stopped cluster has no key", lambda: not fixture.keys())
    check("nothing is left in the store", "warning" not in tally.ok("doctor"))


def main() -> None:
    parts = {part.__name__: part for part in (tour, frozen, store, outage, kills, migration, scripts)}
    chosen = sys.argv[4:] or parts
    with ExitStack() as stack:
        fixture = HaFixture(stack, chosen)
        fixture.tally.ok(*fixture.tally.write("v1"), "--wait")
        for name in chosen:
            job = fixture.tally.describe()["job"]
            parts[name](fixture)
            check_quietly("Flink recovered the job, not its deployment", name == "tour" or fixture.tally.describe()["job"] == job, name)
        end(fixture)


if __name__ == "__main__":
    main()
