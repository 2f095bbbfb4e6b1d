"""Drives a deployment of jobs/Tally.java with metactl, and reads what that job writes."""
import json
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from scene import check_quietly, until


class Line(NamedTuple):
    version: str
    task: str
    event: str
    count: int
    millis: int


class Tally:
    def __init__(self, metactl, endpoints, jar, name):
        self.command, self.jar, self.name = [metactl, "--endpoints", ",".join(endpoints)], jar, name
        self.file, self.yaml = jar.parent / f"{name}.txt", jar.parent / f"{name}.yaml"
        self.checkpoints = (jar.parent / "checkpoints").as_uri()
        self.file.touch()

    def ctl(self, *args):
        """The exit code and the output of metactl, with stderr if it fails."""
        done = subprocess.run([*self.command, *args], capture_output=True, text=True, timeout=180, check=False)
        return done.returncode, done.stdout + (done.stderr if done.returncode else "")

    def ok(self, *args):
        code, output = self.ctl(*args)
        check_quietly(" ".join(map(str, args)), code == 0, output)
        return output.strip()

    def write(self, version, **policy):
        """Writes the deployment's file, and returns the command that applies it."""
        config = {"execution.checkpointing.dir": self.checkpoints}
        run = {"engine": "flink", "jar": self.jar.name, "args": [str(self.file), version], "config": config}
        settings = {key.replace("_", "-"): value for key, value in policy.items()}
        self.yaml.write_text(json.dumps({"name": self.name, "run": run, **settings}))
        return ["deployment", "apply", "-f", self.yaml]

    def describe(self):
        return json.loads(self.ok("-o", "json", "deployment", "describe", self.name))

    def lines(self):
        rows = [line.split() for line in self.file.read_text().splitlines()]
        return [Line(*row[:3], int(row[3]), int(row[4])) for row in rows if len(row) == 5]

    def processes(self, version):
        """Waits for a new snapshot of that version."""
        known = len(self.lines())
        until(f"{version} runs", lambda: any((it.version, it.event) == (version, "snapshot") for it in self.lines()[known:]))

    def handovers(self):
        """The last line of each task, with the first line of the next. Fails if tasks overlap or miscount."""
        lines = self.lines()
        changes = [(before, after) for before, after in pairwise(lines) if before.task != after.task]
        check_quietly("every number is the next one", all(line.event != "wrong" for line in lines), self.file)
        check_quietly("one task at a time", len(changes) == len({line.task for line in lines}) - 1, self.file)
        return changes

    def check_exact(self, since=0):
        """Fails unless each task, from that handover on, continues exactly where the one before stopped."""
        for before, after in self.handovers()[since:]:
            check_quietly("the state is exact", before.event == "last" and before.count == after.count, (before, after))


def local(uri):
    return Path(uri.removeprefix("file:"))
