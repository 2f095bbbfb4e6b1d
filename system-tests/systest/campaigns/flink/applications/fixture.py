"""Holds the cluster and the deployment of Tally that all parts of the campaign share."""
import json
import os
import shutil
import signal
import sys
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from systest.campaigns.flink.applications.cluster import REST, ApplicationCluster
from systest.harness.checks import check_quietly, until
from systest.harness.examples import fetch_examples
from systest.harness.flink import with_plugin
from systest.harness.high_availability import prepare
from systest.harness.paths import path_arguments
from systest.harness.processes import jvms, run_quietly
from systest.harness.prometheus import Prometheus
from systest.harness.rest import Json
from systest.harness.tally import Tally

SMALL = {"jobmanager.memory.process.size": "900m"}


class ApplicationFixture:
    """`run` has the keys of the deployment's run as they were last applied."""

    def __init__(self, stack: ExitStack, parts: Collection[str]) -> None:
        original, program, self.scratch = path_arguments()
        self.home, _, jar = prepare(original, self.scratch)
        self.shared, self.state = self.scratch / "shared", self.scratch / "state"
        for directory in (self.shared, self.state):
            directory.mkdir()
        self.shared.chmod(0o777)
        settings = {
            "engine.flink.home": self.home, "engine.flink.state-dir": self.state, "node.slots": 4,
            "job.sandbox.write-paths": self.shared, "job.sandbox.pass-env": "JVM_ARGS", "engine.flink.listen-range": "20000-20099",
        }
        if "examples" in parts:
            self.examples = fetch_examples(original)
            settings["job.sandbox.read-paths"] = f"{self.examples},{sys.base_prefix}"
        if "versions" in parts and (newer := [it for it in original.parent.glob("flink-[0-9]*") if it > original]):
            with_plugin(max(newer), self.scratch / "newer")
            settings["engine.flink.other-homes"] = self.scratch / "newer"
        if "metrics" in parts:
            shutil.copytree(original / "plugins/metrics-prometheus", self.home / "plugins/metrics-prometheus")
        self.cluster = ApplicationCluster(stack, program, self.scratch, settings)
        run_quietly(self.cluster.metactl, "cluster", "cert", "issue", "prometheus", "--role", "viewer", "--dir", self.cluster.dir)
        self.prometheus = Prometheus(stack, self.scratch, self.cluster.dir / "users/prometheus", REST, 3)
        self.tally = Tally(self.cluster.admin_command, jar, "tally")
        self.tally.file = self.shared / "tally.txt"
        self.tally.file.touch()
        self.tally.file.chmod(0o666)
        adaptive = {"jobmanager.scheduler": "adaptive", "jobmanager.adaptive-scheduler.scaling-interval.min": "1 s"}
        self.run: Json = {"mode": "application", "memory": "1GiB", "config": SMALL | adaptive}

    def apply(self, version: str, **run: object) -> None:
        self.run |= run
        self.tally.ok(*self.tally.write(version, self.run), "--wait")

    def describe(self, job: str) -> Any:
        return json.loads(self.tally.ok("-o", "json", "job", "describe", job))

    def processes(self) -> list[tuple[str, str]]:
        """The job and the node of the JobManager, and then of each TaskManager."""
        job = self.tally.describe()["job"]
        found = self.describe(job)
        return [(job, found["history"]["attempts"][-1]["node"]), *((it["job"], it["node"]) for it in found["taskManagers"])]

    def recovers(self, starts: int) -> None:
        until("the job runs again", lambda: len(self.tally.starts()) > starts, within=180)
        self.tally.checkpoints_again(within=180)

    def kill(self, job: str) -> None:
        starts = len(self.tally.starts())
        os.kill(until("a JVM", lambda: next(iter(jvms(job)), None)), signal.SIGKILL)
        self.recovers(starts)

    def submit(self, name: str, program: Path, *args: str | Path, flags: Sequence[str] = ()) -> str:
        """Starts an application, and returns its job."""
        settings = [f"-D{key}={value}" for key, value in SMALL.items()]
        self.tally.ok("run", "submit", "--trigger-id", name, "--mode", "application", "--memory", "1GiB", *settings, *flags, program,
                      "--", *args)
        return str(json.loads(self.tally.ok("-o", "json", "run", "describe", name))["job"])

    def ended(self, job: str) -> tuple[str, Json]:
        """Waits until nothing is left of an application, and returns its state and its description."""
        until(f"{job} ends", lambda: self.state_of(job) in ("FINISHED", "FAILED", "CANCELED"), within=240)
        until(f"nothing is left of {job}", lambda: not self.keys(job))
        found = self.describe(job)
        check_quietly("no process is left", not any(map(jvms, [job, *(it["job"] for it in found["taskManagers"])])), found)
        return self.state_of(job), found

    def state_of(self, job: str) -> str:
        return str(json.loads(self.tally.ctl("-o", "json", "job", "status", job)[1].splitlines()[0])["state"])

    def keys(self, job: str) -> list[str]:
        listed = self.tally.ok("get", "--prefix", "--keys-only", "/").split()
        return [key for key in listed if job in key and key.startswith(("/flink-", "/job-application/", "/run-secret/"))]
