"""Starts real, secured clusters with deploy/local-cluster.sh, from the binaries in METASTORE_BIN."""

import os
import subprocess
import sys
import time
import uuid
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

from metastore import RunSpec

ROOT = Path(__file__).resolve().parents[4]
HELLO = ROOT / "examples/hello.jar"
# The limit of every wait, in seconds. It is long because the machine may be loaded.
LIMIT = 120


def hello(steps=0, step_ms=0, exit_code=0, **fields):
    """Returns a job that prints a greeting, one line a step, and "Goodbye"."""
    return RunSpec(jar=HELLO, args=[steps, step_ms, exit_code], **fields)


def endless(**fields):
    return hello(100_000, 200, **fields)


def unique():
    return f"t{uuid.uuid4().hex[:12]}"


def until(condition, limit=LIMIT):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + limit
    while not (result := condition()):
        assert time.monotonic() < deadline, f"a condition is still false after {limit} s"
        time.sleep(0.2)
    return result


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * LIMIT, check=False, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


class Cluster:
    def __init__(self, directory):
        self.directory = directory
        self.facts = {}
        self.pids = {}

    @property
    def dispatchers(self):
        return self.facts["dispatchers"].split(",")

    @cached_property
    def credentials(self) -> dict[str, str]:
        """The arguments with which a client acts as a submitter."""
        token = self.metactl("token", "create", "tests", "--role", "submitter").strip()
        return {"ca_file": self.facts["ca"], "token": token}

    def script(self, *arguments):
        return run(ROOT / "deploy/local-cluster.sh", *arguments, "--dir", self.directory)

    def metactl(self, *arguments, **options):
        """Runs metactl as the administrator."""
        target = ["--context", self.facts["context"]]
        return run(Path(os.environ["METASTORE_BIN"], "metactl"), *target, "--command-timeout=60s", *arguments, **options)


@contextmanager
def started(directory, *flags, dispatchers=2, jobmasters=2):
    """Yields a cluster. Fails at its end if one of its processes was denied a request, or a reconciler failed."""
    cluster = Cluster(directory)
    try:
        sizes = ["--replicas", "1", "--dispatchers", str(dispatchers), "--jobmasters", str(jobmasters)]
        lines = cluster.script("start", "--secure", *sizes, *flags).splitlines()
        cluster.facts = dict(line.split("=", 1) for line in lines if "=" in line)
        cluster.pids = {line.split()[1]: int(line.split()[2]) for line in lines if line.startswith("pid ")}
        yield cluster
    finally:
        if (directory / "cluster").exists():
            cluster.script("stop")
    run(sys.executable, ROOT / "system-tests/systest/harness/own_faults.py", directory)
