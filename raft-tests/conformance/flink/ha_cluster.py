"""Starts Flink clusters with two JobManagers that are elected in our store, or in a ZooKeeper ensemble."""
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

from scene import HERE, Flink, check_quietly, compile_jobs, free_port, until

INSTALL = HERE.parents[2] / "integrations/flink-ha/install.sh"
ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")


def settings_of(text):
    return dict(line.split(": ", 1) for line in text.splitlines())


def with_plugin(original, home):
    """Copies a Flink installation and installs the plugin there. Returns the settings that the script printed."""
    home.mkdir(parents=True)
    for part in ("bin", "conf", "lib", "opt"):
        is_linkable = part != "conf" and original.stat().st_dev == home.stat().st_dev
        shutil.copytree(original / part, home / part, copy_function=os.link if is_linkable else shutil.copy)
    return settings_of(subprocess.run([INSTALL, home], stdout=subprocess.PIPE, text=True, check=True).stdout)


def prepare(arguments):
    """For `FLINK_HOME METASTORED DIR`: a copy of Flink with the plugin, the settings that it printed, and Tally's JAR."""
    original, program, place = (Path(argument).resolve() for argument in arguments)
    shutil.rmtree(place, ignore_errors=True)
    home = place / "flink"
    settings = with_plugin(original, home) | {"high-availability.storageDir": (place / "ha").as_uri()}
    return home, program, place, settings, compile_jobs(home, place)["Tally"]


def start_flink(stack, home, place, settings):
    place.mkdir()
    flink = Flink(home, place, elected_by=settings)
    stack.callback(flink.end)
    return flink


def client(flink, *args):
    """Runs `bin/flink`, which finds the leader by itself, and returns the last word of its output."""
    done = subprocess.run([flink.home / "bin/flink", *args], env=flink.environment, capture_output=True, text=True, check=False)
    check_quietly(f"flink {args[0]}", done.returncode == 0, done.stdout + done.stderr)
    return done.stdout.split()[-1]


def submit(flink, tally, *flags):
    job = client(flink, "run", "-d", f"-Dexecution.checkpointing.dir={tally.checkpoints}", *flags, tally.jar, tally.file, "v1")
    tally.checkpoints_again()
    return job


def restart(flink, name):
    """Starts a JobManager, and waits until it contends."""
    flink.start(name)
    until(f"{name} contends", lambda: b"Starting resource manager service" in output(flink, name))


def output(flink, name):
    """What a process has written since its last start."""
    return (flink.place / f"{name}.out").read_bytes()[flink.began[name]:]


class Replicas:
    """Our store, with the methods of `Ensemble`."""

    def __init__(self, ours):
        self.ours, self.names = ours, [f"replica-{number}" for number in (1, 2, 3)]

    def kill_leader(self):
        return self.ours.kill("leader")

    def terminate(self, name):
        pid = int((self.ours.dir / f"{name}.pid").read_text())
        os.kill(pid, signal.SIGTERM)
        until(f"{name} stops", lambda: not Path(f"/proc/{pid}/fd/0").exists())

    def start(self, name):
        self.ours.script("start", name)


class Ensemble:
    """Three servers of Debian's ZooKeeper, with the timing of its default configuration."""

    def __init__(self, stack, place):
        check_quietly("ZooKeeper is installed", ZOOKEEPER.exists(), "apt-get install libzookeeper-java")
        self.place, self.names, self.processes = place, ["1", "2", "3"], {}
        self.ports = {name: free_port() for name in self.names}
        servers = "".join(f"server.{name}=127.0.0.1:{free_port()}:{free_port()}\n" for name in self.names)
        stack.callback(lambda: [process.kill() for process in self.processes.values()])
        for name in self.names:
            (place / name).mkdir(parents=True)
            (place / name / "myid").write_text(name)
            (place / name / "zoo.cfg").write_text(
                f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={place / name}\nclientPort={self.ports[name]}\n"
                f"clientPortAddress=127.0.0.1\nadmin.enableServer=false\n{servers}")
            self.launch(name)
        until("ZooKeeper serves", lambda: all(map(self.mode, self.names)))

    def settings(self, cluster, storage):
        return {
            "high-availability.type": "zookeeper", "high-availability.cluster-id": cluster,
            "high-availability.zookeeper.quorum": ",".join(f"127.0.0.1:{port}" for port in self.ports.values()),
            "high-availability.storageDir": storage.as_uri(),
        }

    def launch(self, name):
        command = ["java", "-cp", ZOOKEEPER, "org.apache.zookeeper.server.quorum.QuorumPeerMain", self.place / name / "zoo.cfg"]
        with open(self.place / name / "out", "ab") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def mode(self, name):
        try:
            with socket.create_connection(("127.0.0.1", self.ports[name]), timeout=5) as connection:
                connection.sendall(b"srvr")
                return settings_of("\n".join(line for line in connection.makefile() if line.startswith("Mode"))).get("Mode")
        except OSError:
            return None

    def kill_leader(self):
        name = until("a leader", lambda: next((name for name in self.names if self.mode(name) == "leader"), None))
        self.processes[name].kill()
        self.processes[name].wait()
        return name

    def terminate(self, name):
        self.processes[name].terminate()
        self.processes[name].wait()

    def start(self, name):
        self.launch(name)
        until("ZooKeeper serves", lambda: all(map(self.mode, self.names)))


def disturb(store, tallies):
    """Kills the store's leader 20 times, and then restarts every server. Returns each job's restarts in both phases."""
    def restarts(faults):
        before = [len(tally.starts()) for tally in tallies]
        for fault in faults:
            store.start(fault())
            for tally in tallies:
                tally.checkpoints_again()
        return [len(tally.starts()) - known for tally, known in zip(tallies, before, strict=True)]

    in_turn = [lambda name=name: store.terminate(name) or name for name in store.names]
    return list(zip(restarts([store.kill_leader] * 20), restarts(in_turn), strict=True))
