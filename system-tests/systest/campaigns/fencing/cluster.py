"""Runs a secured cluster with one host for each process, and a job whose output shows two attempts at once."""
import json
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import Any

from systest.harness.checks import until
from systest.harness.namespace_cluster import NamespaceCluster
from systest.harness.paths import ROOT
from systest.harness.processes import run_quietly

NAMES = ("replica-1", "dispatcher-1", "dispatcher-2", "jobmaster-1", "jobmaster-2")
ADDRESSES = {name: f"10.77.0.{number}" for number, name in enumerate(NAMES, 11)}
JAR = ROOT / "examples/hello.jar"
# Stands in for java. It appends its attempt to the file in its last argument, which is not on the node's disk.
PROGRAM = """#!/bin/sh
[ "$1" != -version ] || exit 0
for file; do :; done
until [ -e "$file.end" ]; do echo "$JOB_ATTEMPT" >> "$file"; sleep 0.2; done
echo 0 >> "$file.ended"
"""


class OverlapError(Exception):
    """An attempt has written after its successor."""


class FencingCluster(NamespaceCluster):
    """One replica, two dispatchers, and two nodes with a disk each."""

    def __init__(self, binaries: Path, scratch: Path) -> None:
        super().__init__(binaries / "metastored", scratch, ADDRESSES)

    def start(self) -> None:
        scratch, shared = self.scratch, self.scratch / "shared"
        shared.mkdir()
        shared.chmod(0o777)
        java = scratch / "jdk/bin/java"
        java.parent.mkdir(parents=True)
        java.write_text(PROGRAM)
        java.chmod(0o755)
        for name in NAMES:
            host = self.boot(name)
            if name.startswith("jobmaster"):
                disk = scratch / f"{name}.img"
                run_quietly("mkfs.ext4", "-q", "-m", "0", disk, "64M")
                host.mount(disk, scratch / "disk")
                self.configure(name, {
                    "work-dir": str(scratch / "disk/work"), "engine.process.java": str(java), "icp.min-free": "1MiB",
                    "job.sandbox.write-paths": [str(shared)], "jobmaster.stop-timeout": "2s",
                })
            host.start()

    def spawn(self, *words: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([*self.admin_command, *words], stderr=subprocess.DEVNULL)

    def attempt(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.admin_command, *words], capture_output=True, text=True, timeout=120, check=False)

    def ctl(self, *words: str | Path) -> str:
        done = self.attempt(*words)
        if done.returncode:
            raise SystemExit(f"FAILED: metactl {words}: {done.stderr}")
        return done.stdout

    def await_nodes(self) -> None:
        until("all processes are registered", lambda: self.attempt("node", "list").stdout.count("alive") == len(NAMES) - 1, every=1)


class Job:
    """A running job that has its fence, unless it is kept."""

    def __init__(self, cluster: FencingCluster, name: str, is_kept: bool = False) -> None:
        self.cluster, self.name, self.file = cluster, name, cluster.scratch / "shared" / name
        self.file.touch()
        self.file.chmod(0o666)
        cluster.ctl("run", "submit", "--trigger-id", name, "-D", f"on-lost-store={'keep' if is_kept else 'kill'}", JAR, self.file)
        self.await_beats(1)
        self.id, self.node = self.status()["job"], self.status()["node"]
        self.host = cluster.hosts[self.node]
        until("the job has its fence", lambda: is_kept or self.owner().count('"url"') == 2, every=1)

    def status(self) -> dict[str, Any]:
        return dict(json.loads(self.cluster.ctl("-o", "json", "job", "status", self.name)))

    def owner(self) -> str:
        return self.cluster.ctl("get", f"/job-owner/{self.id}")

    def beats(self) -> list[int]:
        """Returns the attempt of each line. This is the checker: every wait for the job goes through it."""
        beats = [int(word) for word in self.file.read_text().split()]
        if any(earlier > later for earlier, later in pairwise(beats)):
            raise OverlapError(f"two attempts of {self.name} have run at once")
        return beats

    def await_beats(self, attempt: int, seconds: float = 2) -> None:
        """Waits until that attempt has run for so much longer."""
        wanted = self.beats().count(attempt) + seconds * 5
        until(f"attempt {attempt} of {self.name} runs", lambda: self.beats().count(attempt) >= wanted)

    def end(self) -> None:
        Path(f"{self.file}.end").touch()

    def await_success(self) -> None:
        until(f"{self.name} has finished", lambda: "FINISHED" in self.cluster.attempt("job", "status", self.name).stdout, every=1)
        self.beats()
        if len(Path(f"{self.file}.ended").read_text().split()) != 1:
            raise SystemExit(f"FAILED: {self.name} has succeeded more than once")
