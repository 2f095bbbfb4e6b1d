"""Runs the jobs of the upgrade campaign: Flink deployments, JVM services and a schedule. Each checks its own output."""
import json
import shutil
import time
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

from systest.campaigns.operations.installation import Client
from systest.campaigns.operations.machines import ADMIN, Machines, run, until_on_hosts
from systest.harness.checks import check
from systest.harness.flink import build_job
from systest.harness.paths import JOB_SOURCES
from systest.harness.tally import Tally

# Jobs write their output here. The hosts have it below their shared mount.
DIRECTORY = "jobs"
ON_HOSTS = f"/mnt/shared/{DIRECTORY}"
# Two cores must run five JVMs of Flink.
FLINK_CONFIG = {"jobmanager.memory.process.size": "1g", "env.java.opts.all": "-XX:TieredStopAtLevel=1"}


def build_jars(machines: Machines, flink: Path) -> None:
    directory = machines.shared / DIRECTORY
    directory.mkdir()
    for name in ("Tally", "Beat", "Day"):
        shutil.copy(build_job(flink, machines.scratch, [JOB_SOURCES / f"{name}.java"]), directory)
    run("chmod", "-R", "a+rX", directory)


def attempts_of(admin: Client, job: str) -> list[str]:
    """Returns the node of each attempt."""
    return [attempt["node"] for attempt in admin.json("job", "describe", job)["history"]["attempts"]]


class Application(Tally):
    """A deployment of jobs/Tally.java, which `owner` applies. Its processes run on the nodes of `pool`."""

    def __init__(self, owner: Client, name: str, pool: str) -> None:
        super().__init__([owner.metactl], owner.machines.shared / DIRECTORY / "Tally.jar", name)
        self.owner, self.pool = owner, pool

    def ctl(self, *args: object) -> tuple[int, str]:
        done = self.owner.attempt(*args)
        return done.returncode, done.stdout + (done.stderr if done.returncode else "")

    def apply(self, version: str, *flags: str, **policy: Any) -> None:
        settings = {"mode": "application", "memory": "1GiB", "require": {"pool": self.pool}, "config": FLINK_CONFIG}
        self.write_file(settings | {"args": [f"{ON_HOSTS}/{self.file.name}", version]}, **policy)
        self.yaml.chmod(0o644)
        self.ok("deployment", "apply", "-f", f"/srv/shared/{DIRECTORY}/{self.yaml.name}", *flags)

    def await_running(self) -> None:
        until_on_hosts(f"{self.name} has completed a checkpoint", lambda: any(line.event == "complete" for line in self.lines()))
        until_on_hosts(f"{self.name} is running", lambda: self.describe()["status"] == "RUNNING", every=1)

    def jobs(self) -> list[str]:
        """Returns the job of the JobManager, and then those of the TaskManagers."""
        job = self.describe()["job"]
        return [job, *(process["job"] for process in self.owner.json("job", "describe", job)["taskManagers"])]

    def check_upgrade(self, version: str, **policy: Any) -> None:
        handovers = len(self.handovers())
        self.apply(version, "--wait", **policy)
        self.checkpoints_again()
        self.check_exact(since=handovers)
        start = self.starts()[-1]
        check(f"{self.name} is upgraded to {version}, and continues at {start.count}", start.version == version and start.count > 0, start)


class Service:
    """A run of jobs/Beat.java on a node of `pool`, which is submitted with `flags`."""

    def __init__(self, admin: Client, name: str, pool: str, *flags: str) -> None:
        self.admin, self.name, self.file = admin, name, admin.machines.shared / DIRECTORY / f"{name}.txt"
        self.file.touch()
        self.file.chmod(0o666)
        jar, output = f"/srv/shared/{DIRECTORY}/Beat.jar", f"{ON_HOSTS}/{self.file.name}"
        admin.run("run", "submit", "--trigger-id", name, "--require", f"pool={pool}", *flags, jar, "--", output)
        self.await_beats()
        self.job: str = admin.json("run", "describe", name)["job"]

    def beats(self) -> list[int]:
        """Returns the attempt that has written each complete line."""
        return [int(line.split()[0]) for line in self.file.read_text().split("\n")[:-1]]

    def await_beats(self) -> None:
        """Waits for two seconds of output, and fails if attempts have overlapped."""
        known = len(self.beats())
        until_on_hosts(f"{self.name} runs", lambda: len(self.beats()) > known + 20)
        overlaps = [pair for pair in pairwise(self.beats()) if pair[0] > pair[1]]
        if overlaps:
            raise SystemExit(f"FAILED: attempts of {self.name} have run at once: {overlaps}")

    def node(self) -> str:
        return attempts_of(self.admin, self.job)[-1]


class Schedule:
    """Starts a short job every few seconds."""

    NAME = "tick"
    SECONDS = 5

    def __init__(self, admin: Client, jar: str, pool: str) -> None:
        self.admin = admin
        job = {"jar": jar, "args": ["1", "100"], "require": {"pool": pool}}
        file = {"name": self.NAME, "cron": f"@every {self.SECONDS}s", "overlap": "allow", "run": job}
        admin.machines.on(ADMIN, 'echo "$1" > schedule.yaml', json.dumps(file))
        admin.run("schedule", "apply", "-f", "schedule.yaml")
        self.applied_at = time.time()

    def jobs(self) -> list[dict[str, Any]]:
        return [job for job in self.admin.json("job", "list", "--limit", "0") if (job["trigger"] or "").startswith(f"{self.NAME}-")]

    def due_times(self) -> list[int]:
        """Returns that of each job, in Unix seconds and in order."""
        return sorted(int(datetime.strptime(job["trigger"], f"{self.NAME}-%Y%m%dT%H%M%S%z").timestamp()) for job in self.jobs())

    def check(self) -> None:
        """Waits for the next due time, and checks all since the schedule was applied."""
        now = time.time()
        times = until_on_hosts("the next due time has a run", lambda: (found := self.due_times()) and found[-1] > now and found, every=1)
        expected = range(times[0], times[-1] + 1, self.SECONDS)
        is_exact = times[0] <= self.applied_at + self.SECONDS and times == list(expected)
        check(f"each of {len(expected)} due times has exactly one run", is_exact, times)

    def end(self) -> None:
        self.check()
        self.admin.run("schedule", "pause", self.NAME)
        until_on_hosts("the scheduled jobs have ended", lambda: all(job["state"] in ("FINISHED", "FAILED", "CANCELED") for job in self.jobs()))
        unfinished = [job for job in self.jobs() if job["state"] != "FINISHED"]
        check("every scheduled job has finished", not unfinished, unfinished)
