"""Gives each process of a `Cluster` its own wall clock, with raft-tests/shift-clock.c, and knows the majority's time."""
import math
import shutil
import struct
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from systest.harness.paths import ROOT, make_empty
from systest.harness.processes import run_quietly

YEAR = 365 * 86_400
# The cluster's certificates are issued this long ago, and are valid for the CA's ten years.
CERTIFICATE_AGE = 5 * YEAR
# Flink's JVMs check the store's certificates by their own clock, so they cannot connect with other offsets.
JOB_OFFSETS = range(-CERTIFICATE_AGE + YEAR, CERTIFICATE_AGE)
# For this many seconds after all clocks have stepped, a process may still use the time from before.
SETTLE = 10

METASTORED = """#!/bin/sh
# A process's config is NAME.toml, and is its third argument. A node has its name as a label.
name=$(basename "${{3:-admin}}" .toml)
export LD_PRELOAD='{dir}/shift-clock.so' SHIFT_CLOCK_FILE="{dir}/offsets/$name"
case $name in jobmaster-*) set -- "$@" --set "node.labels=name=$name" ;; esac
[ ! -e "{dir}/$name/metastored" ] || exec "{dir}/$name/metastored" "$@"
exec '{dir}/bin/metastored' "$@"
"""
METACTL = """#!/bin/sh
export LD_PRELOAD='{dir}/shift-clock.so' SHIFT_CLOCK_FILE='{dir}/offsets/admin'
[ "$1 $2" != 'cluster init' ] || SHIFT_CLOCK_FILE='{dir}/offsets/issuer' exec '{dir}/bin/metactl' "$@" --valid-for 3650d
exec '{dir}/bin/metactl' "$@"
"""


@dataclass
class Period:
    """A span of monotonic time in which the majority's clocks have one offset from the machine's."""

    offset: int
    start: float
    end: float = math.inf

    def date(self, monotonic: float) -> float:
        """Returns the majority's Unix time at a monotonic time."""
        return monotonic + time.time() - time.monotonic() + self.offset


class Clocks:
    """Start a cluster with `metastored` and `settings`. Those run the binaries beside `program`, each on its own clock.

    `programs` gives single processes another metastored. metactl always has the majority's time.
    """

    def __init__(self, directory: Path, program: Path, names: Iterable[str], programs: Mapping[str, Path]) -> None:
        make_empty(directory)
        self.names, self.offsets = list(names), directory / "offsets"
        self.periods = [Period(0, time.monotonic())]
        library = directory / "shift-clock.so"
        run_quietly("cc", "-shared", "-fPIC", "-O2", "-o", library, ROOT / "raft-tests/shift-clock.c", "-ldl")
        for folder, file in [("bin", program), ("bin", program.with_name("metactl")), *programs.items()]:
            (directory / folder).mkdir(exist_ok=True)
            shutil.copy(file, directory / folder)
        for name, script in [("metastored", METASTORED), ("metactl", METACTL)]:
            (directory / name).write_text(script.format(dir=directory))
            (directory / name).chmod(0o755)
        self.metastored = directory / "metastored"
        self.settings = {"job.sandbox.read-paths": f"{library},{self.offsets}", "job.sandbox.pass-env": "LD_PRELOAD,SHIFT_CLOCK_FILE"}
        self.offsets.mkdir()
        for name in [*self.names, "admin", "issuer"]:
            (self.offsets / name).write_bytes(bytes(16))
        self._write("issuer", -CERTIFICATE_AGE, 0)

    @property
    def majority(self) -> int:
        """The offset of the majority's clocks from the machine's, in seconds."""
        return self.periods[-1].offset

    def shift(self, name: str, seconds: int) -> None:
        """Sets a process's clock that far ahead of the majority's. A node's jobs follow it within `JOB_OFFSETS`."""
        self._write(name, self.majority + seconds, self.majority + (seconds if seconds in JOB_OFFSETS else 0))

    def shift_all(self, seconds: int) -> None:
        """Sets all clocks, with those of the jobs, that far ahead of the machine's."""
        self.periods[-1].end = time.monotonic()
        self.periods.append(Period(seconds, time.monotonic()))
        for name in [*self.names, "admin"]:
            self._write(name, seconds, seconds)

    def dates(self, start: float, end: float) -> list[tuple[float, float]]:
        """Returns the ranges of Unix times that were right between two monotonic times."""
        spans = [(period, max(start, period.start), min(end, period.end + SETTLE)) for period in self.periods]
        return [(period.date(first), period.date(last)) for period, first, last in spans if first <= last]

    def _write(self, name: str, own: int, of_jobs: int) -> None:
        with open(self.offsets / name, "r+b") as file:
            file.write(struct.pack("qq", own, of_jobs))
