"""Deploys jobs/Tally.java, and checks its state by the lines that it writes."""
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from systest.harness.checks import WITHIN, check_quietly, until
from systest.harness.deployment import Deployment
from systest.harness.processes import Command, Settings


@dataclass(frozen=True)
class Line:
    version: str
    task: str
    event: str
    count: int
    millis: int


class Tally(Deployment):
    def __init__(self, command: Command, jar: Path, name: str) -> None:
        super().__init__(command, jar, name)
        self.file = jar.parent / f"{name}.txt"
        self.checkpoints = (jar.parent / "checkpoints").as_uri()
        self.file.touch()
        # A sandboxed job runs as another user.
        self.file.chmod(0o666)

    def write(self, version: str, more: Settings | None = None, **policy: object) -> Command:
        """Writes the deployment's file, with `more` keys in its run, and returns the command that applies it."""
        run = {"args": [str(self.file), version], "config": {"execution.checkpointing.dir": self.checkpoints}}
        return self.write_file({**run, **(more or {})}, **policy)

    def lines(self) -> list[Line]:
        rows = [line.split() for line in self.file.read_text().splitlines()]
        return [Line(row[0], row[1], row[2], int(row[3]), int(row[4])) for row in rows if len(row) == 5]

    def processes(self, version: str) -> None:
        """Waits for a new snapshot of that version."""
        known = len(self.lines())
        until(f"{version} runs", lambda: any((it.version, it.event) == (version, "snapshot") for it in self.lines()[known:]))

    def handovers(self) -> list[tuple[Line, Line]]:
        """The last line of each task, with the first line of the next. Fails if tasks overlap or miscount."""
        lines = self.lines()
        changes = [(before, after) for before, after in pairwise(lines) if before.task != after.task]
        check_quietly("every number is the next one", all(line.event != "wrong" for line in lines), self.file)
        check_quietly("one task at a time", len(changes) == len({line.task for line in lines}) - 1, self.file)
        return changes

    def check_exact(self, since: int = 0) -> None:
        """Fails unless each task, from that handover on, continues exactly where the one before stopped."""
        for before, after in self.handovers()[since:]:
            check_quietly("the state is exact", before.event == "last" and before.count == after.count, (before, after))

    def checkpoints_again(self, within: float = WITHIN) -> None:
        """Waits until a checkpoint that begins from now on is complete."""
        known = len(self.lines())

        def is_complete() -> bool:
            lines = self.lines()[known:]
            taken = {(it.task, it.count) for it in lines if it.event == "snapshot"}
            return any(it.event == "complete" and (it.task, it.count) in taken for it in lines)
        until("a checkpoint completes", is_complete, within)

    def starts(self) -> list[Line]:
        """The first record of each task."""
        return [line for line in self.lines() if line.event == "first"]

    def check_recoveries(self) -> None:
        """Fails unless each task counts correctly, from a snapshot that is no older than the last complete checkpoint."""
        snapshots, complete, tasks = {0}, 0, set()
        for line in self.lines():
            check_quietly("every number is the next one", line.event != "wrong", line)
            if line.task not in tasks:
                check_quietly("the state is exact", line.count in snapshots and line.count >= complete, (line, complete))
                tasks.add(line.task)
            if line.event == "snapshot":
                snapshots.add(line.count)
            elif line.event == "complete":
                complete = max(complete, line.count)
