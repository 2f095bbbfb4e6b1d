"""Measures the autoscaler beside an ideal that is computed from the known rates, and prints a table.

    python3 -m systest.benchmarks.autoscaling FLINK_HOME METASTORED DIR [LOAD]...

The loads are the keys of `LOADS`; the default is all, two at a time. The dispatcher is killed every 45 seconds, and the output of
every load must be exact. The machine must be otherwise idle, or the producers fall behind their rates.
"""
import math
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from systest.harness.autoscaled import CAPACITY, CATCH_UP_SECONDS, UTILIZATION, WITHIN, Autoscaled, AutoscalingFixture
from systest.harness.checks import until
from systest.harness.paths import path_arguments
from systest.harness.processes import jvms

DAY_SECONDS = 1200
OUTAGE_SECONDS = 300
SEVERAL_SLOTS = 3
KILL_EVERY_SECONDS = 45
# A job without lag has yet to commit the records of up to one checkpoint interval, and those in its buffers.
UNCOMMITTED_SECONDS = 15
CAUGHT_UP_SECONDS = 5


def ideal_slots(rate: float) -> int:
    return math.ceil(rate / (CAPACITY * UTILIZATION))


def rise(fixture: AutoscalingFixture) -> str:
    job, rate = Autoscaled(fixture, "rise", ideal_slots(24), slots_each=2), 24
    job.set_rate(rate)
    time.sleep(45)
    job.set_rate(5 * rate)
    began = time.monotonic()
    until("a lag builds up", lambda: job.backlog() > 5 * rate * UNCOMMITTED_SECONDS)
    # Just after a commit, only the lag is left.
    until("the lag is gone", lambda: job.backlog() < 5 * rate * CAUGHT_UP_SECONDS, 3 * WITHIN, every=1)
    seconds = time.monotonic() - began
    # Long enough for a reversal.
    time.sleep(90)
    steps = job.steps()
    job.end()
    reversals = sum(after < before for before, after in steps)
    return (f"rises fivefold | {len(steps)} rescales {steps}, {reversals} reversals, ideal {ideal_slots(5 * rate)} slots; "
            f"the lag is gone after {seconds:.0f} s of a catch-up of {CATCH_UP_SECONDS} s")


def day(fixture: AutoscalingFixture, kind: str, slots_each: int) -> str:
    def rate_at(seconds: float) -> float:
        return 12 + 110 * math.sin(math.pi * seconds / DAY_SECONDS) ** 4

    def ideal_task_managers(rate: float) -> int:
        return math.ceil(ideal_slots(rate) / slots_each)

    # At 1, Flink would chain the script's work to the end of its file sink, which cannot grow.
    job = Autoscaled(fixture, f"day-{kind}", 2 if kind == "windows" else ideal_slots(rate_at(0)), slots_each, kind)
    began = last = time.monotonic()
    used = ideal = worst = 0.0
    while last - began < DAY_SECONDS:
        job.set_rate(rate := rate_at(last - began))
        time.sleep(3)
        count, worst = job.task_managers(), max(worst, job.backlog() / rate)
        elapsed, last = time.monotonic() - last, time.monotonic()
        used, ideal = used + count * elapsed, ideal + ideal_task_managers(rate) * elapsed
    rescales, fixed = job.scaling()["rescales"], ideal_task_managers(rate_at(DAY_SECONDS / 2)) * (last - began)
    lag = job.lag()
    job.end()
    return (f"a day's curve, {kind} | {used / ideal:.2f} of the ideal's TaskManager-seconds, {used / fixed:.2f} of those of a fixed "
            f"size; {rescales} rescales; at most {worst:.0f} s of input uncommitted; a lag of {lag} records at the end")


def outage(fixture: AutoscalingFixture) -> str:
    rate = 24
    job = Autoscaled(fixture, "outage", ideal_slots(rate), SEVERAL_SLOTS, "sink")
    job.set_rate(rate)
    time.sleep(60)
    (job.directory / "down").touch()
    time.sleep(OUTAGE_SECONDS)
    during, count, reason = job.steps(), job.task_managers(), job.advice()
    (job.directory / "down").unlink()
    began = time.monotonic()
    # The source's lag has stood still. It is also too low just after a restart, which the backlog then shows.
    until("the lag is gone", lambda: job.lag() < rate and job.backlog() < rate * UNCOMMITTED_SECONDS, 3 * WITHIN, every=1)
    seconds, steps = time.monotonic() - began, job.steps()
    job.end()
    return (f"a sink is down for {OUTAGE_SECONDS} s | {len(during)} rescales and {count} TaskManagers meanwhile ({reason}); "
            f"then {steps}, and the lag is gone after {seconds:.0f} s of a catch-up of {CATCH_UP_SECONDS} s")


def steady(fixture: AutoscalingFixture) -> str:
    job, rng = Autoscaled(fixture, "steady", ideal_slots(48)), random.Random(69)

    def noise(seconds: int) -> None:
        for _ in range(seconds // 5):
            job.set_rate(48 * rng.uniform(0.7, 1.3))
            time.sleep(5)

    def jvm(process: int) -> int:
        owner = until("the dispatcher responds", lambda: jobs_or_none(job))[process]
        return int(until("the process runs", lambda: next(iter(jvms(owner)), None)))

    noise(60)
    for process in (1, 0):
        os.kill(jvm(process), signal.SIGKILL)
        noise(90)
    # Its metrics are missing, and its heartbeats do not time out yet.
    os.kill(paused := jvm(2), signal.SIGSTOP)
    noise(25)
    os.kill(paused, signal.SIGCONT)
    noise(90)
    steps = job.steps()
    job.end()
    return f"steady, with noise, two kills and a paused TaskManager | {len(steps)} rescales {steps}"


def jobs_or_none(job: Autoscaled) -> list[str] | None:
    try:
        return job.fixture.testbed.jobs(job.deployment)
    except SystemExit:
        return None


def hot_key(fixture: AutoscalingFixture) -> str:
    job = Autoscaled(fixture, "hot", 2, slots_each=4)
    job.set_rate(50, hot_share=0.6)
    reason = until("the autoscaler stops", lambda: job.advice() or None, 2 * WITHIN, every=2)
    time.sleep(60)
    steps = job.steps()
    job.end()
    return f"one hot key | {len(steps)} rescales {steps}; {reason}"


def kill_dispatchers(fixture: AutoscalingFixture, is_done: threading.Event) -> int:
    kills = 0
    while not is_done.wait(KILL_EVERY_SECONDS):
        fixture.testbed.cluster.start(fixture.testbed.cluster.kill("dispatcher-1"))
        kills += 1
    return kills


LOADS: dict[str, Callable[[AutoscalingFixture], str]] = {
    **{kind: partial(day, kind=kind, slots_each=SEVERAL_SLOTS) for kind in ("quota", "lookups", "windows")},
    "outage": outage, "day": partial(day, kind="sleep", slots_each=1), "steady": steady, "hot_key": hot_key, "rise": rise,
}


def main() -> None:
    chosen = [LOADS[name] for name in sys.argv[4:] or LOADS]
    with ExitStack() as stack, ThreadPoolExecutor(1) as killer:
        home, program, scratch = path_arguments()
        fixture, is_done = AutoscalingFixture(stack, home, program, scratch, "application", slots=48), threading.Event()
        kills = killer.submit(kill_dispatchers, fixture, is_done)
        try:
            with ThreadPoolExecutor(2) as lanes:
                for row in lanes.map(lambda load: load(fixture), chosen):
                    print(f"| {row} |", flush=True)
        finally:
            is_done.set()
        print(f"The dispatcher was killed {kills.result()} times.")


if __name__ == "__main__":
    main()
