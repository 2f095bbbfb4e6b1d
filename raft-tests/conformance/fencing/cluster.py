"""Runs a secured cluster with one host for each process, and a job whose output shows two attempts at once."""
import json
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import Any

from hosts import run
from namespaces import Host
from scene import until

NAMES = ("replica-1", "dispatcher-1", "dispatcher-2", "jobmaster-1", "jobmaster-2")
ADDRESSES = {name: f"10.77.0.{number}" for number, name in enumerate(NAMES, 11)}
JAR = Path(__file__).parents[3] / "examples/hello.jar"
# Stands in for java. It appends its attempt to the file in its last argument, which is not on the node's disk.
PROGRAM = """#!/bin/sh
for file; do :; done
until [ -e "$file.end" ]; do echo "$JOB_ATTEMPT" >> "$file"; sleep 0.2; done
echo 0 >> "$file.ended"
"""


class OverlapError(Exception):
    """An attempt has written after its successor."""


class Cluster:
    """One replica, two dispatchers, and two nodes with a disk each."""

    def __init__(self, binaries: Path, place: Path) -> None:
        self.binaries, self.place = binaries, place
        self.hosts: dict[str, Host] = {}
        self.booted: list[Host] = []

    def start(self) -> None:
        place, shared = self.place, self.place / "shared"
        shared.mkdir()
        shared.chmod(0o777)
        java = place / "jdk/bin/java"
        java.parent.mkdir(parents=True)
        java.write_text(PROGRAM)
        java.chmod(0o755)
        roles = [word for name, address in ADDRESSES.items() for word in (f"--{name.split('-')[0]}s", address)]
        run(self.binaries / "metactl", "cluster", "init", "--dir", place / "cluster", "--secrets-dir", place / "cluster/processes",
            "--data-dir", place / "data", *roles)
        for name in NAMES:
            host = self.boot(name)
            if name.startswith("jobmaster"):
                disk = place / f"{name}.img"
                run("mkfs.ext4", "-q", "-m", "0", disk, "64M")
                host.mount(disk, place / "disk")
                self.configure(name, {
                    "work-dir": str(place / "disk/work"), "engine.process.java": str(java), "icp.min-free": "1MiB",
                    "job.sandbox.write-paths": [str(shared)], "jobmaster.stop-timeout": "2s",
                })
            host.start()

    def boot(self, name: str) -> Host:
        command: list[str | Path] = [self.binaries / "metastored", name.split("-")[0], "--config", self.config(name)]
        host = self.hosts[name] = Host(ADDRESSES[name], command, self.place / f"{name}.log")
        self.booted.append(host)
        return host

    def turn_off(self) -> None:
        for host in reversed(self.booted):
            if host.holder.poll() is None:
                host.turn_off()

    def config(self, name: str) -> Path:
        return self.place / "cluster/processes" / name / "config.toml"

    def configure(self, name: str, settings: dict[str, object]) -> None:
        kept = [line for line in self.config(name).read_text().splitlines() if line.split(" = ")[0] not in settings]
        self.config(name).write_text("\n".join([*(f"{key} = {json.dumps(value)}" for key, value in settings.items()), *kept]))

    def command(self, *words: str | Path) -> list[str | Path]:
        return [self.binaries / "metactl", "--context", self.place / "cluster/users/admin/context.toml", *words]

    def spawn(self, *words: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(self.command(*words), stderr=subprocess.DEVNULL)

    def attempt(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*words), capture_output=True, text=True, timeout=120, check=False)

    def ctl(self, *words: str | Path) -> str:
        done = self.attempt(*words)
        if done.returncode:
            raise SystemExit(f"FAILED: metactl {words}: {done.stderr}")
        return done.stdout

    def await_nodes(self) -> None:
        until("all processes are registered", lambda: self.attempt("node", "list").stdout.count("alive") == len(NAMES) - 1, every=1)


class Job:
    """A running job that has its fence, unless it is kept."""

    def __init__(self, cluster: Cluster, name: str, is_kept: bool = False) -> None:
        self.cluster, self.name, self.file = cluster, name, cluster.place / "shared" / name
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
