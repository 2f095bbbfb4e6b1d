"""Runs jobs/Beat.java, a service without Flink, and reads the lines that it writes."""
import json
from itertools import pairwise
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.deployment import Deployment


class BeatService:
    """`admin` submits the run `name`, whose job writes to a file in `shared`."""

    def __init__(self, admin: Deployment, jar: Path, shared: Path, name: str) -> None:
        self.admin, self.file = admin, shared / f"{name}.txt"
        self.file.touch()
        self.file.chmod(0o666)
        admin.ok("run", "submit", "--trigger-id", name, jar, "--", self.file)
        self.job = json.loads(admin.ok("-o", "json", "run", "describe", name))["job"]
        self.await_beat()

    def beats(self) -> list[tuple[int, ...]]:
        return [tuple(map(int, line.split())) for line in self.file.read_text().splitlines(keepends=True) if line.endswith("\n")]

    def await_beat(self) -> None:
        known = len(self.beats())
        until("the service runs", lambda: len(self.beats()) > known + 30)

    def node(self) -> str:
        job = json.loads(self.admin.ok("-o", "json", "job", "describe", self.job))
        return str(job["history"]["attempts"][-1]["node"])

    def moves(self, attempt: int) -> float:
        """Waits for that attempt, and returns the time of its first beat. Fails if attempts have overlapped."""
        first = until(f"attempt {attempt} runs", lambda: next((ms for number, ms in self.beats() if number == attempt), None))
        self.await_beat()
        check_quietly("one attempt at a time", all(one[0] <= other[0] for one, other in pairwise(self.beats())), self.file)
        return first / 1000

    def stop(self) -> None:
        self.admin.ok("job", "cancel", self.job)
