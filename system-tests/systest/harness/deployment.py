"""Drives a deployment with metactl."""
import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from systest.harness.checks import check_quietly
from systest.harness.processes import Command, Settings


class Deployment:
    """The deployment of a JAR or a script. `command` is metactl with its credentials, and each call may take `timeout` seconds."""

    def __init__(self, command: Command, jar: Path, name: str) -> None:
        self.command = command
        self.jar, self.name = jar, name
        self.yaml = jar.parent / f"{name}.yaml"
        self.timeout = 180

    def ctl(self, *args: str | Path) -> tuple[int, str]:
        """The exit code and the output of metactl, with stderr if it fails."""
        done = subprocess.run([*self.command, *args], capture_output=True, text=True, timeout=self.timeout, check=False)
        return done.returncode, done.stdout + (done.stderr if done.returncode else "")

    def ok(self, *args: str | Path) -> str:
        code, output = self.ctl(*args)
        check_quietly(" ".join(map(str, args)), code == 0, output)
        return output.strip()

    def write_file(self, run: Settings, **policy: object) -> Command:
        """Writes the deployment's file, and returns the command that applies it."""
        run = {"engine": "flink", "jar": self.jar.name, **run}
        settings = {key.replace("_", "-"): value for key, value in policy.items()}
        self.yaml.write_text(json.dumps({"name": self.name, "run": run, **settings}))
        return ["deployment", "apply", "-f", self.yaml]

    def describe(self) -> Any:
        return json.loads(self.ok("-o", "json", "deployment", "describe", self.name))

    @contextmanager
    def described_on_failure(self) -> Iterator[None]:
        try:
            yield
        except (SystemExit, subprocess.TimeoutExpired):
            print(self.ctl("deployment", "describe", self.name)[1], flush=True)
            raise


def local_path(uri: str) -> Path:
    return Path(uri.removeprefix("file:"))
