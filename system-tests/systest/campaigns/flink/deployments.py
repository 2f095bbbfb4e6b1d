"""Deployments on a real Flink cluster.

    python3 -m systest.campaigns.flink.deployments FLINK_HOME METASTORED DIR UPGRADES [--no-tour | --short]

A tour shows each feature once. Then every upgrade has a dispatcher, a node or the store's leader killed at a random time.
`--short` leaves out the scenarios that the node's tests `flink::contract` and `flink::faults` have too.
"""
import json
import os
import random
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

from systest.harness.checks import check, check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.deployment import local_path
from systest.harness.flink import compile_jobs
from systest.harness.paths import make_empty, path_arguments
from systest.harness.processes import Command
from systest.harness.rest import http_request
from systest.harness.session import SessionCluster
from systest.harness.tally import Tally


def runs(tally: Tally, flink: SessionCluster) -> str:
    """Savepoints of a plain run. Returns a job that Flink's own client has started from the last one."""
    setting = f"execution.checkpointing.dir={tally.checkpoints}"
    tally.ok("run", "submit", "--trigger-id", "plain", "-D", setting, tally.jar, tally.file, "plain")
    until("the record has a checkpoint", lambda: "checkpoint  " in tally.ok("run", "describe", "plain"))
    first, last = tally.ok("run", "savepoint", "plain"), tally.ok("run", "stop", "plain")
    tally.ok("run", "wait", "plain")
    described = tally.ok("run", "describe", "plain")
    check("a run keeps its savepoints", first in described and last in described and local_path(last).is_dir(), described)
    command: Command = [flink.home / "bin/flink", "run", "-d", "-m", flink.url.removeprefix("http://"), f"-D{setting}", "-s", last]
    output = subprocess.run([*command, tally.jar, tally.file, "v1"], env=flink.environment, capture_output=True, check=True)
    return output.stdout.split()[-1].decode()


def upgrades(tally: Tally, foreign: str) -> None:
    tally.ok(*tally.write("v1"), "--adopt", foreign, "--wait")
    check("a running job is adopted", tally.describe()["job"] == foreign)
    check("an equal file changes nothing", "stays at generation 1" in tally.ok(*tally.write("v1"), "--wait"))
    preview = tally.ok(*tally.write("v2"), "--dry-run")
    check("a dry run shows the change and the state", "+ run.args" in preview and f"job {foreign} stops" in preview, preview)
    tally.ok(*tally.write("v2"), "--wait")
    for version, cause in [("alien", "Cannot map"), ("crash", "always crashes")]:
        code, output = tally.ctl(*tally.write(version), "--wait")
        check(f"{version} fails with Flink's reason", code == 10 and cause in output, output)
        tally.ok(*tally.write("v2"), "--wait")
    code, output = tally.ctl(*tally.write("v3", savepoint_dir="nowhere://x"), "--wait")
    check("a job whose savepoint fails keeps running", code == 10 and "keeps running" in output, output)
    tally.ok(*tally.write("v2"))
    tally.ok("deployment", "suspend", tally.name, "--wait")
    tally.ok("deployment", "resume", tally.name, "--wait")
    tally.check_exact()
    check("state is exact through an adoption, an upgrade, two rollbacks and a suspension", len(tally.handovers()) == 5)


def retention(tally: Tally) -> None:
    def listed() -> list[str]:
        return [it["path"] for it in tally.describe()["savepoints"]]

    needed, manual = tally.describe()["savepoints"][-1]["path"], tally.ok("deployment", "savepoint", tally.name)
    tally.ok(*tally.write("v2", savepoint_interval="1s", savepoint_keep=1))
    periodic = until("a periodic savepoint", lambda: next((it for it in listed() if it not in (needed, manual)), None))
    until("old savepoints are deleted", lambda: periodic not in listed() and len(listed()) <= 4)
    kept = [local_path(path).is_dir() for path in (needed, manual, periodic)]
    check("retention keeps what is needed", kept == [True, True, False], kept)


def health(tally: Tally, flink: SessionCluster) -> None:
    tally.ok(*tally.write("v2", stall_timeout="3s"))
    rate = until("the job has a rate", lambda: (tally.describe()["totals"] or {}).get("records-in-per-second") or None)
    check("the rate is that of a job that sleeps 5 ms for each record", 1 < rate <= 220, rate)
    taskmanager = flink.processes["taskmanager"].pid
    os.killpg(taskmanager, signal.SIGSTOP)
    try:
        problem = until("a problem", lambda: next(iter(tally.describe()["problems"]), None), within=40)
    finally:
        os.killpg(taskmanager, signal.SIGCONT)
    check("a frozen task stalls the checkpoints", problem["kind"] == "stalled-checkpoints" and "waiting for Source" in problem["cause"], problem)
    until("the deployment is healthy again", lambda: tally.describe()["health"] == "healthy")


def failures(tally: Tally, flink: SessionCluster) -> None:
    def continues(what: str, version: str) -> None:
        before, after = tally.handovers()[-1]
        snapshots = [line.count for line in tally.lines() if line.task == before.task and line.event == "snapshot"]
        check(what, after.version == version and after.count in snapshots[-2:], (snapshots[-3:], after))

    tally.ok(*tally.write("v4", upgrade_mode="last-state"), "--wait")
    continues("last-state continues from the last checkpoint", "v4")
    for what in ("cancelled on Flink", "lost with its JobManager"):
        job = tally.describe()["job"]
        if what.startswith("cancelled"):
            http_request(f"{flink.url}/jobs/{job}?mode=cancel", "PATCH")
        else:
            for process in ("taskmanager", "jobmanager"):
                flink.kill(process)
            for process in ("jobmanager", "taskmanager"):
                flink.start(process)
        # This may include a start of Flink, and the time for which a lost job is awaited.
        until("another job runs", lambda job=job: (it := tally.describe())["job"] != job and it["status"] == "RUNNING", within=240)
        continues(f"a job that is {what} restarts from its last checkpoint", "v4")
    tally.ok(*tally.write("v4"))


def missing_state(tally: Tally) -> None:
    check("a manual savepoint is printed", local_path(tally.ok("deployment", "savepoint", tally.name)).is_dir())
    tally.ok("deployment", "suspend", tally.name, "--wait")
    state = local_path(tally.describe()["starts-from"])
    moved = state.rename(state.with_name("moved"))
    code, output = tally.ctl("deployment", "resume", tally.name, "--wait")
    check("without its state, a deployment waits and says what to do", code == 10 and "--from-savepoint" in output, output)
    tally.ok("deployment", "resume", tally.name, "--from-savepoint", moved.as_uri(), "--wait")
    tally.check_exact(since=-1)


def campaign(tally: Tally, cluster: Cluster, count: int) -> None:
    seed = random.randrange(1 << 32)
    rng, since = random.Random(seed), len(tally.handovers())
    print(f"seed {seed}", flush=True)
    for number in range(count):
        version, job = f"u{number}", tally.describe()["job"]
        owner = json.loads(tally.ok("-o", "json", "run", "describe", job))["history"]["attempts"][-1]["node"]
        # The stop takes a fraction of a second, and the submission several.
        victim, delay = rng.choice(["leader", "dispatcher-1", "dispatcher-2", owner, "jobmaster-1"]), rng.choice([0.3, 5])
        tally.ok(*tally.write(version))
        time.sleep(rng.random() * delay)
        cluster.start(cluster.kill(victim))
        tally.ok(*tally.write(version), "--wait")
        tally.check_exact(since)
        check(f"upgrade {number + 1} with {victim} killed", tally.handovers()[-1][1].version == version, tally.describe())
    check_quietly("each upgrade started one task", len(tally.handovers()) == since + count, tally.file)


def main() -> None:
    home, program, scratch = path_arguments()
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        settings = {"engine.flink.forgotten-after": "2s", "engine.flink.sample-interval": "3s"}
        cluster = Cluster(stack, program, scratch, settings, replicas=3, dispatchers=2, nodes=2, session=flink)
        tally = Tally(cluster.admin_command, jars["Tally"], "tally")
        if "--no-tour" in sys.argv:
            tally.ok(*tally.write("v1"), "--wait")
        else:
            upgrades(tally, runs(tally, flink))
            if "--short" not in sys.argv:
                health(tally, flink)
                retention(tally)
                failures(tally, flink)
            missing_state(tally)
        campaign(tally, cluster, int(sys.argv[4]))
        tally.ok("doctor")
        last = tally.ok("deployment", "delete", tally.name).split()[-1]
        is_idle = not {"RUNNING", "RESTARTING"} & set(flink.jobs().values())
        check("a deleted deployment leaves its savepoint and no job", local_path(last).is_dir() and is_idle, last)


if __name__ == "__main__":
    main()
