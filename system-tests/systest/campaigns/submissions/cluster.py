"""Runs a secured cluster whose processes are grouped into machines and zones, with a stand-in for Java."""
import json
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from systest.harness.checks import check_quietly, until
from systest.harness.namespace_cluster import NamespaceCluster
from systest.harness.processes import Command

# The name under which a load balancer verifies the dispatchers.
REST_NAME = "metastore.example.com"
# Stands in for java. Its last argument is the job's name, which must also be the content of the job's file.
PROGRAM = """#!/bin/sh
[ "$1" != -version ] || exit 0
for name; do :; done
[ "$(head -n 1 name.txt)" = "$name" ] || exit 7
echo "$JOB_ID" >> "{shared}/$name"
case $name in service*) exec sleep infinity ;; esac
"""


@dataclass(frozen=True)
class Machine:
    """Processes that fail together. Each has a network namespace of its own."""

    zone: str
    processes: tuple[str, ...]


def attempt(command: Command, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=600, check=False)


def succeed(command: Command, stdin: str = "") -> subprocess.CompletedProcess[str]:
    done = attempt(command, stdin)
    check_quietly(" ".join(map(str, command)), done.returncode == 0, done.stdout + done.stderr)
    return done


class ZonedCluster(NamespaceCluster):
    def __init__(self, binaries: Path, scratch: Path, machines: list[Machine]) -> None:
        names = sorted(name for machine in machines for name in machine.processes)
        addresses = {name: f"10.77.0.{number}" for number, name in enumerate(names, 11)}
        super().__init__(binaries / "metastored", scratch, addresses, ["--rest-names", REST_NAME])
        self.machines, self.shared, self.ca = machines, scratch / "shared", self.dir / "ca.crt"
        # Further settings, and another metastored, by the name of the process.
        self.settings: dict[str, dict[str, object]] = {}
        self.programs: dict[str, Path] = {}

    def java(self, node: str) -> Path:
        return self.scratch / f"jdk-{node}/bin/java"

    def start(self) -> None:
        self.shared.mkdir()
        self.shared.chmod(0o777)
        for machine in self.machines:
            for name in machine.processes:
                if name.startswith("jobmaster"):
                    java = self.java(name)
                    java.parent.mkdir(parents=True)
                    java.write_text(PROGRAM.format(shared=self.shared))
                    java.chmod(0o755)
                    self.configure(name, {
                        "node.labels": [f"zone={machine.zone}"], "node.slots": 4,
                        "engine.process.java": str(java), "job.sandbox.write-paths": [str(self.shared)],
                        **self.settings.get(name, {}),
                    })
                host = self.boot(name)
                host.command[0] = self.programs.get(name, self.metastored)
                host.start()
        self.await_processes()

    def await_processes(self) -> None:
        count = len(self.named("dispatcher") + self.named("jobmaster"))
        until("all processes are registered", lambda: attempt([*self.admin_command, "node", "list"]).stdout.count("alive") == count, every=1)

    def named(self, role: str) -> list[str]:
        return [name for name in self.addresses if name.startswith(role)]

    def lose(self, machines: list[Machine]) -> None:
        """Their packets are dropped first, so that no peer sees a connection close."""
        hosts = [self.hosts[name] for machine in machines for name in machine.processes]
        for host in hosts:
            host.cut()
        for host in hosts:
            host.turn_off()

    def create_token(self, name: str, role: str) -> Path:
        file = self.scratch / f"{name}.token"
        file.touch(0o600)
        file.write_text(succeed([*self.admin_command, "token", "create", name, "--role", role]).stdout)
        return file

    def started_jobs(self, name: str) -> list[str]:
        """Returns the job id of each attempt that has found its file."""
        file = self.shared / name
        return file.read_text().split() if file.exists() else []


def read_json(command: Command, *words: str) -> Any:
    """Repeats the command, because the cluster may be failing over."""
    def read() -> list[Any] | None:
        done = attempt([*command, "-o", "json", *words])
        return [json.loads(done.stdout)] if done.returncode == 0 else None

    return until(" ".join(words), read, every=1)[0]


def holders(package: dict[str, Any]) -> list[str]:
    return [copy["node"] for copy in package["nodes"] if copy["alive"] and copy["status"] == "PRESENT"]
