"""Submits runs that each bring a JAR and a file of their own, and verifies what has become of them."""
import itertools
import random
import shutil
import threading
import time
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from systest.campaigns.submissions.cluster import ZonedCluster, attempt, read_json, succeed
from systest.harness.checks import check, until
from systest.harness.paths import ROOT
from systest.harness.processes import Command

# A run that refers to this secret waits until the secret exists.
GATE = "gate"
CLIENTS = 3
PADDING_BYTES = 200_000


@dataclass
class Submission:
    name: str
    seconds: float
    error: str | None


def write_job(cluster: ZonedCluster, name: str) -> Path:
    """Returns a directory with job.jar and name.txt. No other job has the same files, so no other package can supply them."""
    directory = cluster.scratch / "jobs" / name
    if not directory.exists():
        directory.mkdir(parents=True)
        (directory / "name.txt").write_text(f"{name}\n")
        with zipfile.ZipFile(shutil.copyfile(ROOT / "examples/hello.jar", directory / "job.jar"), "a") as jar:
            jar.writestr("padding", random.Random(name).randbytes(PADDING_BYTES))
    return directory


def submit_words(cluster: ZonedCluster, name: str, waits: bool) -> Command:
    directory = write_job(cluster, name)
    gate = ["--secret-env", f"GATE={GATE}"] if waits else []
    return ["run", "submit", "--trigger-id", name, *gate, "--file", directory / "name.txt", directory / "job.jar", name]


class Clients:
    """Each command is run once: only metactl itself may repeat a request."""

    def __init__(self, cluster: ZonedCluster, metactl: Command, gated: bool = True) -> None:
        self.cluster, self.metactl, self.gated = cluster, metactl, gated
        self.submissions: list[Submission] = []
        self._numbers = itertools.count()

    def submit(self) -> None:
        """With `gated`, every other run waits."""
        number, began = next(self._numbers), time.monotonic()
        name = f"run-{number}"
        done = attempt([*self.metactl, *submit_words(self.cluster, name, waits=self.gated and number % 2 == 0)])
        self.submissions.append(Submission(name, time.monotonic() - began, done.stderr.strip() if done.returncode else None))

    @contextmanager
    def submitting(self) -> Iterator[None]:
        stop = threading.Event()

        def keep_submitting() -> None:
            while not stop.wait(0.2):
                self.submit()

        with ThreadPoolExecutor(CLIENTS) as pool:
            running = [pool.submit(keep_submitting) for _ in range(CLIENTS)]
            try:
                yield
            finally:
                stop.set()
            for client in running:
                client.result()

    def await_more(self, count: int) -> None:
        wanted = len(self.submissions) + count
        until(f"{count} more submissions have ended", lambda: len(self.submissions) >= wanted, within=300)

    def verify(self) -> None:
        failed = [submission for submission in self.submissions if submission.error is not None]
        slowest = max(submission.seconds for submission in self.submissions)
        check(f"all {len(self.submissions)} submissions were acknowledged, the slowest after {slowest:.1f} s", not failed, failed)
        succeed([*self.metactl, "secret", "put", GATE], "open")

        def ended_jobs() -> list[tuple[str, str]] | None:
            jobs = [(job["trigger"], job["state"]) for job in read_json(self.metactl, "job", "list", "--limit", "0")]
            return jobs if all(state in ("FINISHED", "FAILED", "CANCELED") for _, state in jobs) else None

        jobs = until("every job has ended", ended_jobs, within=180, every=2)
        expected = [(submission.name, "FINISHED") for submission in self.submissions]
        check("every run has finished as one job", sorted(jobs) == sorted(expected), set(jobs) ^ set(expected))
        wrong = [name for name, _ in expected if len(set(self.cluster.started_jobs(name))) != 1]
        check("every job has found its file", not wrong, wrong)
