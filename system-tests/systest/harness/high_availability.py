"""Starts Flink clusters with two JobManagers that are elected in our store, or in a ZooKeeper ensemble."""
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs, settings_of, with_plugin
from systest.harness.processes import Command, Settings, free_port
from systest.harness.session import SessionCluster
from systest.harness.tally import Tally

ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")


def prepare(original: Path, scratch: Path) -> tuple[Path, dict[str, str], Path]:
    """Empties `scratch`, and returns a copy of Flink with the plugin, its high availability settings, and Tally's JAR."""
    shutil.rmtree(scratch, ignore_errors=True)
    home = scratch / "flink"
    settings = with_plugin(original, home) | {"high-availability.storageDir": (scratch / "ha").as_uri()}
    return home, settings, compile_jobs(home, scratch)["Tally"]


def start_flink(stack: ExitStack, home: Path, scratch: Path, settings: Settings) -> SessionCluster:
    scratch.mkdir()
    return SessionCluster(stack, home, scratch, elected_by=settings)


def client(flink: SessionCluster, *args: str | Path) -> str:
    """Runs `bin/flink`, which finds the leader by itself, and returns the last word of its output."""
    done = subprocess.run([flink.home / "bin/flink", *args], env=flink.environment, capture_output=True, text=True, check=False)
    check_quietly(f"flink {args[0]}", done.returncode == 0, done.stdout + done.stderr)
    return done.stdout.split()[-1]


def submit(flink: SessionCluster, tally: Tally, *flags: str) -> str:
    job = client(flink, "run", "-d", f"-Dexecution.checkpointing.dir={tally.checkpoints}", *flags, tally.jar, tally.file, "v1")
    tally.checkpoints_again()
    return job


def restart(flink: SessionCluster, name: str) -> None:
    """Starts a JobManager, and waits until it contends."""
    flink.start(name)
    until(f"{name} contends", lambda: b"Starting resource manager service" in flink.output(name))


class Replicas:
    """Our store, with the methods of `Ensemble`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.names = cluster, [f"replica-{number}" for number in (1, 2, 3)]

    def kill_leader(self) -> str:
        return self.cluster.kill("leader")

    def terminate(self, name: str) -> None:
        pid = int((self.cluster.dir / f"{name}.pid").read_text())
        os.kill(pid, signal.SIGTERM)
        until(f"{name} stops", lambda: not Path(f"/proc/{pid}/fd/0").exists())

    def start(self, name: str) -> None:
        self.cluster.start(name)


class Ensemble:
    """Three servers of Debian's ZooKeeper, with the timing of its default configuration."""

    def __init__(self, stack: ExitStack, scratch: Path) -> None:
        check_quietly("ZooKeeper is installed", ZOOKEEPER.exists(), "apt-get install libzookeeper-java")
        self.scratch, self.names = scratch, ["1", "2", "3"]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.ports = {name: free_port() for name in self.names}
        servers = "".join(f"server.{name}=127.0.0.1:{free_port()}:{free_port()}\n" for name in self.names)
        stack.callback(self.kill_all)
        for name in self.names:
            (scratch / name).mkdir(parents=True)
            (scratch / name / "myid").write_text(name)
            (scratch / name / "zoo.cfg").write_text(
                f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={scratch / name}\nclientPort={self.ports[name]}\n"
                f"clientPortAddress=127.0.0.1\nadmin.enableServer=false\n{servers}")
            self.launch(name)
        until("ZooKeeper serves", lambda: all(map(self.mode, self.names)))

    def kill_all(self) -> None:
        for process in self.processes.values():
            process.kill()

    def settings(self, cluster: str, storage: Path) -> dict[str, str]:
        return {
            "high-availability.type": "zookeeper", "high-availability.cluster-id": cluster,
            "high-availability.zookeeper.quorum": ",".join(f"127.0.0.1:{port}" for port in self.ports.values()),
            "high-availability.storageDir": storage.as_uri(),
        }

    def launch(self, name: str) -> None:
        command: Command = ["java", "-cp", ZOOKEEPER, "org.apache.zookeeper.server.quorum.QuorumPeerMain", self.scratch / name / "zoo.cfg"]
        with open(self.scratch / name / "out", "ab") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def mode(self, name: str) -> str | None:
        try:
            with socket.create_connection(("127.0.0.1", self.ports[name]), timeout=5) as connection:
                connection.sendall(b"srvr")
                return settings_of("\n".join(line for line in connection.makefile() if line.startswith("Mode"))).get("Mode")
        except OSError:
            return None

    def kill_leader(self) -> str:
        name = until("a leader", lambda: next((name for name in self.names if self.mode(name) == "leader"), None))
        self.processes[name].kill()
        self.processes[name].wait()
        return name

    def terminate(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes[name].wait()

    def start(self, name: str) -> None:
        self.launch(name)
        until("ZooKeeper serves", lambda: all(map(self.mode, self.names)))


def disturb(store: Replicas | Ensemble, tallies: list[Tally]) -> list[tuple[int, int]]:
    """Kills the store's leader 20 times, and then restarts every server. Returns each job's restarts in both phases."""
    def restarts(faults: Sequence[Callable[[], str]]) -> list[int]:
        before = [len(tally.starts()) for tally in tallies]
        for fault in faults:
            store.start(fault())
            for tally in tallies:
                tally.checkpoints_again()
        return [len(tally.starts()) - known for tally, known in zip(tallies, before, strict=True)]

    def terminate(name: str) -> str:
        store.terminate(name)
        return name

    in_turn = [partial(terminate, name) for name in store.names]
    return list(zip(restarts([store.kill_leader] * 20), restarts(in_turn), strict=True))
