"""Starts a Flink session cluster on loopback."""
import os
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import until
from systest.harness.processes import Settings, free_port
from systest.harness.rest import http_request

SLOTS = 8
# The packages of the JDK that Flink needs opened.
PACKAGES = [
    "lang", "net", "io", "nio", "lang.reflect", "text", "time", "util", "util.concurrent",
    "util.concurrent.atomic", "util.concurrent.locks",
]
ELECTED = b"DefaultDispatcherRunner was granted leadership"


class SessionCluster:
    """A JobManager and a TaskManager, which run until `stack` closes.

    With the high availability settings `elected_by`, there are two JobManagers. `more` overrides settings.
    """

    def __init__(self, stack: ExitStack, home: Path, scratch: Path, elected_by: Settings | None = None, more: Settings | None = None) -> None:
        self.home, self.scratch = home, scratch
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.log_offsets: dict[str, int] = {}
        self.ports = {"jobmanager": free_port()}
        if elected_by:
            self.ports = {f"jobmanager-{n}": free_port() for n in (1, 2)}
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports.values()]
        self.url = self.urls[0]
        conf = scratch / "conf"
        shutil.copytree(self.home / "conf", conf, dirs_exist_ok=True)
        opens = " ".join(f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in PACKAGES)
        opens += " --add-opens=java.base/sun.nio.ch=ALL-UNNAMED"
        local = "127.0.0.1"
        settings: dict[str, object] = {
            "env.java.opts.all": opens, "jobmanager.rpc.address": local, "jobmanager.rpc.port": free_port(),
            "jobmanager.bind-host": local, "jobmanager.memory.process.size": "1024m", "taskmanager.bind-host": local,
            "taskmanager.host": local, "taskmanager.numberOfTaskSlots": SLOTS,
            "taskmanager.memory.process.size": "1024m", "rest.address": local, "rest.bind-address": local,
            "io.tmp.dirs": scratch / "tmp", "execution.checkpointing.savepoint-dir": (scratch / "savepoints").as_uri(),
        }
        if elected_by:
            settings |= {"jobmanager.rpc.port": 0, **elected_by}
        settings |= more or {}
        (scratch / "tmp").mkdir(exist_ok=True)
        name = "flink-conf.yaml" if (conf / "flink-conf.yaml").exists() else "config.yaml"
        (conf / name).write_text("".join(f"{key}: {value}\n" for key, value in settings.items()))
        self.environment = {**os.environ, "FLINK_CONF_DIR": str(conf), "FLINK_LOG_DIR": str(scratch)}
        stack.callback(self.stop)
        for name in [*self.ports, "taskmanager"]:
            self.start(name)
        until("Flink serves", self.is_ready)

    def is_ready(self) -> bool:
        return all((http_request(f"{url}/overview")[1] or {}).get("slots-total", 0) >= SLOTS for url in self.urls)

    def start(self, name: str) -> None:
        script = self.home / "bin" / f"{name.split('-')[0]}.sh"
        args = ["-D", f"rest.port={self.ports[name]}"] if name in self.ports else []
        with open(self.scratch / f"{name}.out", "ab") as log:
            self.log_offsets[name] = log.tell()
            self.processes[name] = subprocess.Popen(
                [script, "start-foreground", *args], env=self.environment, stdout=log, stderr=log, start_new_session=True)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def output(self, name: str) -> bytes:
        """Returns what a process has written since its last start."""
        return (self.scratch / f"{name}.out").read_bytes()[self.log_offsets[name]:]

    def leader(self) -> str:
        """Waits until a JobManager is elected, and returns its name."""
        def find() -> str | None:
            return next((name for name in self.ports if name in self.processes and ELECTED in self.output(name)), None)

        return until("a JobManager leads", find)

    def jobs(self) -> dict[str, str]:
        for url in self.urls:
            if found := http_request(f"{url}/jobs")[1]:
                return {job["id"]: job["status"] for job in found.get("jobs", [])}
        return {}

    def stop(self) -> None:
        for name in list(self.processes):
            self.kill(name)
