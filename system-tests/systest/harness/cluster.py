"""Starts a Metastore cluster on loopback with deploy/local-cluster.sh."""
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from systest.harness.checks import check_quietly, until
from systest.harness.own_faults import check_logs
from systest.harness.paths import ROOT
from systest.harness.processes import Command, Settings, set_flags
from systest.harness.rest import PLAIN, http_request, tls_opener
from systest.harness.rest_client import RestClient
from systest.harness.session import SessionCluster

SHORT_LEASE = {"node.lease": "3s", "node.keep-alive": "500ms", "node.lease.margin": "500ms"}


class Cluster:
    """Runs until `stack` closes, and then fails if a log shows a denied request or a failed reconciler.

    The cluster is secured and its jobs are sandboxed, unless `unsecured` says why not. Jobs may write to `shared`.
    With a `session`, the nodes submit to that Flink cluster, and have a short lease. With no nodes, the dispatchers run the jobs.
    """

    def __init__(self, stack: ExitStack, metastored: Path, scratch: Path, settings: Settings | None = None, *,
                 replicas: int = 1, dispatchers: int = 1, nodes: int = 1,
                 session: SessionCluster | None = None, unsecured: str | None = None) -> None:
        self.bin, self.dir, self.shared = scratch / "bin", scratch / "cluster", scratch / "shared"
        self.bin.mkdir(parents=True)
        self.shared.mkdir()
        self.shared.chmod(0o777)
        for file in [*ROOT.glob("deploy/*.sh"), metastored, metastored.with_name("metactl")]:
            shutil.copy(file, self.bin)
        self.metactl = self.bin / "metactl"
        # Regular expressions for the faults in the logs that the campaign causes.
        self.injected: list[str] = []

        flags = ["--replicas", str(replicas), "--dispatchers", str(dispatchers), "--jobmasters", str(nodes)]
        if not unsecured:
            sandbox = {"mode": "confined", "write-paths": self.shared, "pass-env": "AWS_EC2_METADATA_DISABLED"}
            flags += ["--secure", *set_flags({f"job.sandbox.{key}": value for key, value in sandbox.items()})]
        flags += set_flags(settings or {})
        if session:
            flags += set_flags({"engine": "flink", "engine.flink.rest": ",".join(session.urls), "engine.flink.home": session.home})
            flags += set_flags(SHORT_LEASE)
        self._printed = dict(line.split("=", 1) for line in self._script("start", *flags).splitlines() if "=" in line)
        stack.callback(self._stop)

        self.dispatchers = self._printed.get("dispatchers", "").split(",")
        self.url = self.dispatchers[0]
        self.endpoints = self._printed["endpoints"].split(",")
        if unsecured:
            self.admin_command: Command = [self.metactl, "--endpoints", ",".join(self.endpoints)]
            self._opener = PLAIN
        else:
            self.admin_command = [self.metactl, "--context", self.context]
            self._opener = tls_opener(self.ca, self.context.parent)
        # The administrator's client of each dispatcher.
        self.clients = [RestClient(url, self._opener) for url in self.dispatchers]

    @property
    def context(self) -> Path:
        """The administrator's context file. Like `ca`, it exists only in a secured cluster."""
        return Path(self._printed["context"])

    @property
    def ca(self) -> Path:
        return Path(self._printed["ca"])

    def start(self, name: str) -> None:
        self._script("start", name)

    def kill(self, name: str) -> str:
        """Sends SIGKILL to a process or to `leader`, and returns the process's name for `start`."""
        output = self._script("kill", name)
        if name != "leader":
            return name
        endpoint = output.split("endpoint ", 1)[1].split()[0]
        return f"replica-{self.endpoints.index(endpoint) + 1}"

    def leader(self) -> str:
        """Returns the name of the replica that leads."""
        def find() -> str | None:
            replicas = (f"replica-{number}" for number in range(1, len(self.endpoints) + 1))
            return next((name for name in replicas if "\nmetastore_raft_is_leader 1" in self.metrics(name)), None)

        return until("a replica leads", find)

    def metrics(self, name: str) -> str:
        """Returns the metrics of a process, or nothing if it does not serve them."""
        url = (self.dir / f"{name}.url").read_text().strip()
        status, text = http_request(f"{url}/metrics", opener=self._opener)
        return str(text) if status == 200 else ""

    def request(self, path: str, method: str = "GET", body: bytes | None = None) -> tuple[int | None, Any]:
        """Calls the first dispatcher as the administrator."""
        return self.clients[0].request(path, method, body)

    def upload(self, jar: Path) -> str:
        """Returns the id of the uploaded JAR."""
        return self.clients[0].upload(jar)

    def _stop(self) -> None:
        self._script("stop")
        check_logs(self.dir.glob("*.log"), self.injected)

    def _script(self, *args: str) -> str:
        # The script would prefer the caller's METASTORE_BIN to the binaries beside it.
        variables = os.environ | {"METASTORE_BIN": str(self.bin)}
        command: Command = [self.bin / "local-cluster.sh", *args, "--dir", self.dir]
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        check_quietly(f"local-cluster.sh {args[0]}", done.returncode == 0, done.stdout + done.stderr)
        return done.stdout
