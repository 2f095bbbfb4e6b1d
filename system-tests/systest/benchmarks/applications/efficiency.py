"""The parts of the benchmark that compare the records that a settled job processes for each CPU second.

The speed of a shared machine drifts by far more than 2%. So both jobs of a round run at once, each on one core, and they swap
their cores twice a second. Two JVMs also compile the same code differently, so each round starts new ones.
"""
import math
import os
import random
import statistics
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from systest.benchmarks.applications.sides import Bench
from systest.harness.checks import check_quietly, until

SWAP_SECONDS = 0.5
# Multiples of the intervals of checkpoints and of scrapes.
MEASURED_SECONDS, SETTLE_SECONDS = 30, 10
# The compilers have settled once they take less than this share of a TaskManager's CPU time.
SETTLED_SHARE, MAX_SETTLE_SECONDS = 0.02, 300
ROCKSDB = {"state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true"}
JOBS: dict[str, dict[str, str]] = {"keyed": {}, "join": ROCKSDB}


class Side(NamedTuple):
    file: Path
    # The ids of its processes, by their roles.
    processes: dict[str, list[int]]


def cpu_seconds(process: int) -> float:
    """Reads the process's CPU clock, which also counts its ended threads. The id is that of clock_getcpuclockid(3)."""
    return time.clock_gettime(~process << 3 | 2)


def compiler_seconds(process: int) -> float:
    total = 0.0
    for thread in Path(f"/proc/{process}/task").iterdir():
        with suppress(OSError):
            if "CompilerThre" in (thread / "comm").read_text():
                total += int((thread / "schedstat").read_text().split()[0]) / 1e9
    return total


def usage(side: Side) -> dict[str, float]:
    """The CPU seconds of each role. Those of the compilers are also part of the TaskManager's."""
    roles = {role: sum(map(cpu_seconds, processes)) for role, processes in side.processes.items()}
    return roles | {"all": sum(roles.values()), "compilers": compiler_seconds(side.processes["taskmanager"][0])}


def run_for(sides: list[Side], seconds: int) -> list[dict[str, float]]:
    """Returns what each side has used, and its `records`."""
    cores, before, began = sorted(os.sched_getaffinity(0))[:2], [usage(side) for side in sides], time.time()
    for turn in range(int(seconds / SWAP_SECONDS)):
        for at, side in enumerate(sides):
            for thread in os.listdir(f"/proc/{side.processes['taskmanager'][0]}/task"):
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread), [cores[(at + turn) % 2]])
        time.sleep(max(0, began + (turn + 1) * SWAP_SECONDS - time.time()))
    after, ended = [usage(side) for side in sides], time.time()
    used = [{key: last[key] - first[key] for key in first} for first, last in zip(before, after, strict=True)]
    for side, own in zip(sides, used, strict=True):
        lines = [[int(word) for word in line.split()] for line in side.file.read_text().splitlines()]
        first, *_, last = [line for line in lines if began <= line[1] / 1000 <= ended]
        check_quietly("the job has not restarted", lines == sorted(lines), side.file)
        own["records"] = (last[0] - first[0]) / (last[1] - first[1]) * 1000 * (ended - began)
    return used


def measure(sides: list[Side]) -> list[dict[str, float]]:
    def is_settled() -> bool:
        return all(used["compilers"] < SETTLED_SHARE * used["taskmanager"] for used in run_for(sides, SETTLE_SECONDS))
    until("the compilers settle", is_settled, within=MAX_SETTLE_SECONDS, every=0)
    return run_for(sides, MEASURED_SECONDS)


def interval(ratios: list[float]) -> str:
    """The geometric mean, with its 95% confidence interval. Student's t is sampled, because Python has no table of it."""
    logs, rng = [math.log(ratio) for ratio in ratios], random.Random(1)
    mean, freedom = statistics.fmean(logs), len(logs) - 1
    if freedom == 0:
        return f"{ratios[0]:.3f}"
    samples = [abs(rng.gauss(0, 1)) / math.sqrt(rng.gammavariate(freedom / 2, 2) / freedom) for _ in range(100_000)]
    margin = statistics.quantiles(samples, n=20)[-1] * statistics.stdev(logs) / math.sqrt(len(logs))
    return f"{math.exp(mean):.3f} ({math.exp(mean - margin):.3f} to {math.exp(mean + margin):.3f})"


def compare(bench: Bench, names: tuple[str, str], kind: str) -> None:
    """Prints the efficiency of the first side as a ratio to that of the second, and each role's share of the CPU time."""
    ratios: list[float] = []
    totals: list[Counter[str]] = [Counter(), Counter()]
    for number in bench.rounds:
        with ExitStack() as stack:
            clusters = {}
            for at in (number % 2, 1 - number % 2):
                job = bench.tally(f"{'-'.join(names)}-{kind}-{number}-{at}", "Steady")
                clusters[at] = bench.start(stack, names[at], job, [kind], JOBS[kind])
            for cluster in clusters.values():
                until("the job runs", lambda cluster=cluster: cluster.tally.file.stat().st_size > 0, within=300)
            used = measure([Side(clusters[at].tally.file, clusters[at].process_ids()) for at in (0, 1)])
            if "ours" in names:
                check_quietly("Prometheus scrapes the job", bench.prometheus.series("flink_taskmanager_job_task_numRecordsIn > 0"), "")
        first, second = (own["records"] / own["all"] for own in used)
        ratios.append(first / second)
        for total, own in zip(totals, used, strict=True):
            total.update(own)
    print(f"records for each CPU second, {kind}, {' to '.join(names)}: {interval(ratios)}; {[round(ratio, 3) for ratio in ratios]}")
    for name, total in zip(names, totals, strict=True):
        shares = ", ".join(f"{role} {total[role] / total['all']:.1%}" for role in total if role not in ("all", "records"))
        print(f"  {name}: {total['records'] / total['all']:.0f} records; {shares}", flush=True)


def part(names: tuple[str, str], kind: str) -> Callable[[Bench, ExitStack], None]:
    return lambda bench, _stack: compare(bench, names, kind)


# With the same side twice, the interval shows how exact the method is.
PARTS = {kind: part(("ours", "hand"), kind) for kind in JOBS} | {"control": part(("hand", "hand"), "keyed")}
