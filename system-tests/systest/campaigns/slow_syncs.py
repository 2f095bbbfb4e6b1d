"""Slows every sync of a secured cluster with five replicas, and kills the leader halfway.

No job may restart, and every run must finish once, while the disks are still slow. The dispatchers' and nodes' disks are slow too.
"""
import argparse
import json
import shutil
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from systest.harness.checks import check, check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.paths import ROOT
from systest.harness.slow_disks import SlowDisks

JAR = ROOT / "examples/hello.jar"
SERVICES = [f"service-{number}" for number in range(4)]
# How often a client sends a submission before it gives up.
MAX_SENDS = 3
# Stands in for java. Its last argument is a file, to which it appends the time of each start.
PROGRAM = """#!/bin/sh
[ "$1" != -version ] || exit 0
for file; do :; done
date +%s.%N >> "$file"
case $file in */service-*) exec sleep infinity ;; esac
"""


@dataclass
class Submission:
    name: str
    sent_at: float
    errors: list[str]


def attempt(cluster: Cluster, *words: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*cluster.admin_command, *words], capture_output=True, text=True, timeout=300, check=False)


def submit(cluster: Cluster, jar: str | Path, name: str) -> Submission:
    submission = Submission(name, time.time(), [])
    for _ in range(MAX_SENDS):
        done = attempt(cluster, "run", "submit", "--trigger-id", name, jar, cluster.shared / name)
        if done.returncode == 0:
            break
        submission.errors.append(done.stderr.strip())
    return submission


def starts(cluster: Cluster, name: str) -> list[float]:
    file = cluster.shared / name
    return [float(line) for line in file.read_text().split()] if file.exists() else []


def states(cluster: Cluster) -> dict[str, str]:
    listed = attempt(cluster, "-o", "json", "job", "list", "--limit", "0")
    return {job["trigger"]: job["state"] for job in json.loads(listed.stdout)} if listed.returncode == 0 else {}


def start_cluster(stack: ExitStack, metastored: Path, scratch: Path) -> Cluster:
    java = scratch / "jdk/bin/java"
    java.parent.mkdir(parents=True)
    java.write_text(PROGRAM)
    java.chmod(0o755)
    settings = {"engine.process.java": java, "node.slots": 32}
    return Cluster(stack, metastored, scratch, settings, replicas=5, dispatchers=2, nodes=2)


def keep_submitting(cluster: Cluster, jar: str, args: argparse.Namespace) -> list[Submission]:
    """Submits at a fixed rate, however slow the responses are. The first run uploads its JAR."""
    count, began = int(args.seconds / args.interval), time.monotonic()
    with ThreadPoolExecutor(max_workers=64) as pool:
        pending, killed = [pool.submit(submit, cluster, JAR, "run-0")], None
        for number in range(1, count):
            time.sleep(max(0, began + number * args.interval - time.monotonic()))
            pending.append(pool.submit(submit, cluster, jar, f"run-{number}"))
            if number == count // 2 and not args.keep_leader:
                killed = pool.submit(cluster.kill, "leader")
        if killed:
            print(f"killed the leader, {killed.result()}", flush=True)
        return [submission.result() for submission in pending]


def verify(cluster: Cluster, submissions: list[Submission]) -> None:
    repeated = [submission for submission in submissions if submission.errors]
    for submission in repeated:
        print(f"{submission.name} was sent again: {submission.errors[0]}", flush=True)
    rejected = [submission for submission in repeated if len(submission.errors) == MAX_SENDS]
    check(f"all {len(submissions)} submissions were acknowledged", not rejected, rejected)
    check(f"few had to be sent again: {len(repeated)}", len(repeated) <= 5 + len(submissions) // 20, len(repeated))

    names = [submission.name for submission in submissions]
    until("every run has started", lambda: all(starts(cluster, name) for name in names), every=1)
    expected = dict.fromkeys(names, "FINISHED") | dict.fromkeys(SERVICES, "RUNNING")
    until("every run has finished, and the services run", lambda: states(cluster) == expected, every=2)
    restarted = [name for name in expected if len(starts(cluster, name)) != 1]
    check("every job has started exactly once", not restarted, restarted)
    lost = [log.name for log in cluster.dir.glob("*.log") if "lost the node lease" in log.read_text()]
    check("no dispatcher or node has lost its lease", not lost, lost)
    doctor = attempt(cluster, "doctor")
    check("doctor finds no violation", doctor.returncode == 0, doctor.stdout + doctor.stderr)
    delays = [starts(cluster, submission.name)[0] - submission.sent_at for submission in submissions]
    print(f"from submission to start: median {statistics.median(delays):.1f} s, maximum {max(delays):.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("metastored", type=Path, help="the binary, with metactl beside it")
    parser.add_argument("--seconds", type=int, default=600, help="how long runs are submitted")
    parser.add_argument("--sync-ms", type=int, default=500, help="the delay of each sync")
    parser.add_argument("--interval", type=float, default=2, help="seconds between two submissions")
    parser.add_argument("--keep-leader", action="store_true", help="do not kill the leader")
    args = parser.parse_args()
    scratch = Path(tempfile.mkdtemp(prefix="metastore-slow-syncs-"))
    scratch.chmod(0o755)
    print(f"in {scratch}, which stays after a failure", flush=True)
    with ExitStack() as stack:
        disks = SlowDisks(scratch)
        cluster = start_cluster(stack, args.metastored.resolve(), scratch)
        jar = cluster.upload(JAR)
        for name in SERVICES:
            errors = submit(cluster, jar, name).errors
            check_quietly(f"submit {name}", not errors, errors)
        until("the services run", lambda: states(cluster) == dict.fromkeys(SERVICES, "RUNNING"), every=1)
        disks.delay_syncs(stack, args.sync_ms)
        verify(cluster, keep_submitting(cluster, jar, args))
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
