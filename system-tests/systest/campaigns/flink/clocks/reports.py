"""Checks what the cluster reports: the dates in its records, and which clocks are wrong."""
import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from threading import Event, Thread
from typing import Any

from systest.campaigns.flink.clocks.workloads import TOLERANCE
from systest.harness.checks import check_quietly, until
from systest.harness.clocks import Clocks
from systest.harness.cluster import Cluster
from systest.harness.deployment import Deployment

# The lists in the description of a deployment or a schedule, with the field that dates an entry.
DATED = {"events": "at", "generations": "created-at", "savepoints": "taken-at", "history": "at"}
# The seconds from a date to its appearance in a response, which may include an election. It is less than the smallest offset.
MAX_AGE = 20
# A savepoint has the date of its request, which the next JobManager may have to complete.
MAX_SAVEPOINT_AGE = 120
# The seconds in which a wrong clock must be named, or a corrected one forgotten.
NAMED_WITHIN = 30


class Dates:
    """Reads `routes` every second until `stack` closes, and compares each new date with the majority's time."""

    def __init__(self, stack: ExitStack, cluster: Cluster, clocks: Clocks, routes: list[str]) -> None:
        self.cluster, self.clocks = cluster, clocks
        self.read_at = dict.fromkeys(routes, clocks.periods[0].start)
        self.seen: set[tuple[str, str, int]] = set()
        self.wrong: list[str] = []
        self.done = Event()
        self.reader = Thread(target=self.keep_reading)
        self.reader.start()
        stack.callback(self.reader.join)
        stack.callback(self.done.set)

    def keep_reading(self) -> None:
        while not self.done.wait(1):
            for route in self.read_at:
                self.read(route)

    def read(self, route: str) -> None:
        sent_at = time.monotonic()
        status, body = self.cluster.request(route)
        if status != 200:
            return
        read_before, received_at = self.read_at[route], time.monotonic()
        self.read_at[route] = sent_at
        for kind, millis, entry in dated_entries(body):
            ranges = self.clocks.dates(read_before - (MAX_SAVEPOINT_AGE if kind == "savepoints" else MAX_AGE), received_at)
            is_new = (route, kind, millis) not in self.seen
            self.seen.add((route, kind, millis))
            if is_new and not any(first <= millis / 1000 <= last + TOLERANCE for first, last in ranges):
                self.wrong.append(f"{route} is {millis / 1000 - ranges[-1][1]:+.0f} s off in {kind}: {entry}")

    def check(self) -> None:
        wrong, self.wrong = self.wrong, []
        check_quietly("the dates are being read", self.reader.is_alive() and self.seen, self.read_at)
        check_quietly("every date is the majority's", not wrong, f"{len(wrong)} are not, such as {wrong[:2]}")


def dated_entries(description: Any) -> Iterator[tuple[str, int, Any]]:
    for kind, field in DATED.items():
        for entry in description.get(kind, []):
            yield kind, entry[field], entry


def check_named(admin: Deployment, names: list[str], wrong: set[str]) -> None:
    """Waits until `cluster status` names exactly the processes `wrong`, and then checks that `doctor` agrees."""
    status: Any = None

    def is_reported() -> bool:
        nonlocal status
        status = json.loads(admin.ok("-o", "json", "cluster", "status"))
        named = {reason["subject"] for reason in status["reasons"] if reason["kind"] == "wrong-clock"}
        check_quietly("no process with the right time is named", not wrong or named <= wrong, status["reasons"])
        return named == wrong and status["verdict"] == ("degraded" if wrong else "healthy")

    try:
        until(f"cluster status names {' and '.join(wrong) or 'no clock'}", is_reported, within=NAMED_WITHIN, every=0.5)
    except SystemExit as failure:
        raise SystemExit(f"{failure}: {status and (status['verdict'], status['reasons'])}") from None
    code, output = admin.ctl("doctor")
    check_quietly("doctor finds no violation", code == 0, output)
    lines = " ".join(line for line in output.splitlines() if "clock" in line)
    check_quietly("doctor names the same clocks", {name for name in names if name in lines} == wrong, output)


def check_metric(cluster: Cluster, name: str, seconds: int) -> None:
    def exports_offset() -> bool:
        found = re.search(r"^metastore_clock_offset_seconds\S* (\S+)$", cluster.metrics(name), re.MULTILINE)
        return found is not None and abs(float(found[1]) - seconds) <= TOLERANCE

    until(f"{name} exports an offset of {seconds} s", exports_offset, within=10, every=1)
