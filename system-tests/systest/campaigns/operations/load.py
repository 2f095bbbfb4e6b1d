"""Writes keys and submits jobs while the cluster changes, and then checks what became of them."""
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from systest.campaigns.operations.installation import InstalledCluster
from systest.campaigns.operations.machines import until_on_hosts
from systest.harness.checks import check


class Load:
    """One client writes, and another submits jobs that may start at most once. A third job never ends, and moves."""

    def __init__(self, cluster: InstalledCluster, jar: str, pause: float) -> None:
        self.cluster, self.ledger = cluster, cluster.machines.shared / "ledger"
        self.written: list[str] = []
        self.submitted: list[str] = []
        self.failures: list[str] = []
        self.exposed: set[str] = set()
        self.is_over, self.is_crashing = threading.Event(), False
        self.jar = cluster.run("jar", "upload", jar)
        # Only jobmaster-1 has this package, and that node is removed later.
        cluster.run("icp", "create", "rare:1", jar, "--nodes", "jobmaster-1")
        cluster.run("run", "submit", "--trigger-id", "service", self.jar, "service")
        self.threads = [threading.Thread(target=self.repeat, args=[work, pause], daemon=True) for work in (self.write, self.submit)]
        for thread in self.threads:
            thread.start()
        until_on_hosts("the load has begun", lambda: self.written and self.submitted)

    def repeat(self, work: Callable[[int], None], pause: float) -> None:
        number = 0
        while not self.is_over.wait(pause):
            number += 1
            work(number)

    def write(self, number: int) -> None:
        if self.cluster.attempt("put", f"load/{number}", number).returncode == 0:
            self.written.append(f"load/{number}")

    def submit(self, number: int) -> None:
        name = f"job-{number}"
        if self.is_crashing:
            self.exposed.add(name)
        done = self.cluster.attempt("run", "submit", "--trigger-id", name, "-D", "restart-strategy.type=none", self.jar, name)
        if done.returncode == 0:
            self.submitted.append(name)
        else:
            self.failures.append(f"{name}: {done.stderr}")

    @contextmanager
    def crash(self) -> Iterator[None]:
        """Marks the jobs that may be placed on a host when it dies, or before its death is known."""
        self.is_crashing = True
        finished = {name for name, state in self.states().items() if state == "FINISHED"}
        self.exposed |= {f"job-{number}" for number in range(1, len(self.submitted) + len(self.failures) + 2)} - finished
        yield
        self.is_crashing = False

    def states(self) -> dict[str, str]:
        return {job["trigger"]: job["state"] for job in self.cluster.json("job", "list", "--limit", "0")}

    def verify(self, endpoints: list[str]) -> None:
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        check(f"all {len(self.submitted)} submissions succeeded", not self.failures, self.failures)
        for endpoint in endpoints:
            keys = self.cluster.run("--endpoints", endpoint, "get", "load/", "--prefix", "--keys-only")
            lost = set(self.written) - set(keys.split())
            check(f"{endpoint} has all {len(self.written)} acknowledged writes", not lost, lost)

        def has_settled() -> bool:
            states = self.states()
            return states["service"] == "RUNNING" and all(states.get(name) in ("FINISHED", "FAILED") for name in self.submitted)

        until_on_hosts("every job has ended, and the service runs", has_settled)
        states, starts = self.states(), Counter(self.ledger.read_text().split())
        failed = {name for name in self.submitted if states[name] == "FAILED"}
        check(f"no job failed, except {len(failed)} on the host that died", failed <= self.exposed, failed - self.exposed)
        wrong = {name: starts[name] for name in self.submitted if starts[name] > 1 or (starts[name] == 0 and name not in failed)}
        check("every job that finished ran once, and none twice", not wrong, wrong)
        check(f"the {starts['service']} attempts of the service did not overlap", not starts["overlap"])
        check("the package of the removed node is not lost", self.cluster.attempt("doctor").returncode == 0, self.cluster.attempt("doctor"))
