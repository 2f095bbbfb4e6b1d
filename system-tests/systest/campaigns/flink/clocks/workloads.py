"""Runs jobs/Stamp.java beside the Flink job: on a schedule, with time limits, and as a service. Each checks when its jobs ran."""
import json
import math
import time
from dataclasses import dataclass
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.clocks import SETTLE, Clocks
from systest.harness.deployment import Deployment
from systest.harness.processes import Command

# The product tolerates this difference between two clocks, in seconds.
TOLERANCE = 2


@dataclass(frozen=True)
class Stamp:
    """`at` is a monotonic time, and `date` is the Unix time on the job's clock."""

    job: str
    at: float
    date: float


def stamps(file: Path) -> list[Stamp]:
    rows = [line.split() for line in file.read_text().split("\n")[:-1]] if file.exists() else []
    return [Stamp(job, int(nanos) / 1e9, int(millis) / 1e3) for job, nanos, millis in rows]


class Schedule:
    NAME = "tick"
    SECONDS = 5

    def __init__(self, admin: Deployment, jar: Path, clocks: Clocks) -> None:
        self.admin, self.clocks, self.dir = admin, clocks, jar.parent
        run = {"jar": jar.name, "args": [f"{self.dir}/due-${{timestamp}}", "0"]}
        file = self.dir / "schedule.yaml"
        file.write_text(json.dumps({"name": self.NAME, "cron": f"@every {self.SECONDS}s", "overlap": "allow", "run": run}))
        admin.ok("schedule", "apply", "-f", file)
        # Each fault is reported once: these are the monotonic times up to which the checks have looked.
        self.starts_checked = self.due_checked = time.monotonic()

    def runs(self) -> dict[int, list[Stamp]]:
        """Returns the stamps of each due time that has run."""
        return {int(file.name.removeprefix("due-")): found for file in self.dir.glob("due-*") if (found := stamps(file))}

    def check_starts(self) -> None:
        since, self.starts_checked = self.starts_checked, time.monotonic()
        runs = {due: found for due, found in self.runs().items() if found[-1].at > since - 1}
        leads = {due: due - max(last for _, last in self.clocks.dates(found[0].at, found[0].at)) for due, found in runs.items()}
        early = sorted(round(lead) for lead in leads.values() if lead > TOLERANCE)
        check_quietly("no run starts before its due time", not early, f"early by these seconds: {early}")
        repeated = [due for due, found in runs.items() if len({stamp.job for stamp in found}) > 1]
        check_quietly("no due time has two runs", not repeated, repeated)

    def check_due_times(self) -> None:
        """Waits for the runs that were due one interval ago. Around a step of all clocks, a due time may be skipped."""
        since, self.due_checked = self.due_checked, time.monotonic() - self.SECONDS
        due: set[int] = set()
        for period in self.clocks.periods:
            start, end = max(since, period.start + SETTLE), min(self.due_checked, period.end - SETTLE)
            first = math.ceil(period.date(start) / self.SECONDS) * self.SECONDS
            due.update(range(first, math.ceil(period.date(end)), self.SECONDS))
        try:
            until("each due time has a run", lambda: due <= self.runs().keys(), within=15)
        except SystemExit as failure:
            described = self.admin.ctl("schedule", "describe", self.NAME)[1]
            raise SystemExit(f"{failure}: {sorted(due - self.runs().keys())}\n{described}") from None

    def end(self) -> None:
        def unfinished() -> list[object]:
            jobs = json.loads(self.admin.ok("-o", "json", "job", "list", "--limit", "0"))
            return [job for job in jobs if (job["trigger"] or "").startswith(f"{self.NAME}-") and job["state"] != "FINISHED"]

        self.admin.ok("schedule", "pause", self.NAME)
        until("every scheduled job has finished", lambda: not unfinished(), within=30, every=1)


class TimeLimits:
    """Jobs that would run for longer than their time limit."""

    SECONDS = 10
    # A node that restarts ends its jobs late. It is less than the smallest offset of a clock.
    MAX_DELAY = 15

    def __init__(self, admin: Deployment, jar: Path) -> None:
        self.admin, self.jar = admin, jar
        self.count = 0
        self.running: list[str] = []

    def start(self, node: str) -> Stamp:
        """Starts a job on that node, and returns its first stamp."""
        self.count += 1
        name = f"limited-{self.count}"
        file, flags = self.jar.parent / name, ["--trigger-id", name, "--time-limit", f"{self.SECONDS}s", "--require", f"name={node}"]
        self.admin.ok("run", "submit", *flags, self.jar, file, str(self.SECONDS + self.MAX_DELAY + 1))
        first = until(f"{name} starts on {node}", lambda: stamps(file), within=30)[0]
        self.running.append(name)
        return first

    def check(self) -> None:
        """Waits for the end of each job. It must have failed at its limit."""
        running, self.running = self.running, []
        for name in running:
            status = until(f"{name} ends", lambda name=name: self.final_status(name), every=1)
            found = stamps(self.jar.parent / name)
            seconds = found[-1].at - found[0].at
            # The limit includes the start of the JVM.
            is_in_time = self.SECONDS - TOLERANCE - 2 <= seconds <= self.SECONDS + self.MAX_DELAY
            evidence = f"{name} ran for {seconds:.1f} s: {status}"
            check_quietly(f"a job ends at its time limit of {self.SECONDS} s", is_in_time and "TIME_LIMIT" in status, evidence)

    def final_status(self, name: str) -> str | None:
        status = self.admin.ctl("run", "status", name)[1]
        return status if status.startswith(("FAILED", "FINISHED", "CANCELED")) else None


class Service(Deployment):
    """A deployment without checkpoints, so only the time for which a job has run makes its generation healthy."""

    def __init__(self, command: Command, jar: Path) -> None:
        super().__init__(command, jar, "service")
        self.upgrades = 0
        self.ok(*self.write("service", 86_400, healthy_after="2s"), "--wait")

    def write(self, file: str, seconds: int, **policy: object) -> Command:
        return self.write_file({"engine": "process", "args": [str(self.jar.parent / file), str(seconds)]}, **policy)

    def check_broken_upgrade(self) -> None:
        self.upgrades += 1
        self.ok(*self.write(f"broken-{self.upgrades}", 5, healthy_after="20s"))
        number = max(generation["number"] for generation in self.describe()["generations"] if generation["cause"] == "apply")

        def verdict() -> str | None:
            code, output = self.ctl("-o", "json", "deployment", "describe", self.name)
            generations = json.loads(output)["generations"] if code == 0 else []
            return next((it["verdict"] for it in generations if it["number"] == number and it["verdict"] != "pending"), None)

        found = until("the broken generation has a verdict", verdict, every=1)
        check_quietly("a job that exits after 5 s fails a healthy-after of 20 s", found == "failed", f"generation {number} is {found}")
        ran = stamps(self.jar.parent / f"broken-{self.upgrades}")
        check_quietly("a generation fails only when its job has ended", ran and ran[-1].at - ran[0].at > 4, ran)
