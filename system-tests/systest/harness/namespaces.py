"""Makes hosts out of network, PID and mount namespaces, on a bridge in the caller's own network namespace."""
import os
import signal
import subprocess
import sys
from enum import Enum, auto
from pathlib import Path

from systest.harness.checks import until
from systest.harness.processes import Command, run_quietly

GATEWAY = "10.77.0.1"


def leave_the_host_network() -> None:
    """Runs this program again in a network namespace of its own, unless it has one."""
    if "HAS_OWN_NETWORK" not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.orig_argv[1:]], os.environ | {"HAS_OWN_NETWORK": "1"})
    for command in ("link set lo up", "link add br0 up type bridge", f"addr add {GATEWAY}/24 dev br0"):
        run_quietly("ip", *command.split())


def children(pid: int) -> list[int]:
    found = subprocess.run(["pgrep", "--parent", str(pid)], capture_output=True, text=True, check=False)
    return [int(word) for word in found.stdout.split()]


class Isolation(Enum):
    # The process runs in the caller's namespaces, at `GATEWAY`.
    NONE = auto()
    NETWORK = auto()
    # The host has its own mounts, and cannot see the processes of other hosts. So it cannot hide an overlap by killing one.
    FULL = auto()


class Host:
    """Runs one server. `holder` is the process that keeps the host's namespaces alive."""

    def __init__(self, address: str, command: Command, log: Path, isolation: Isolation = Isolation.FULL) -> None:
        self.address, self.command, self.log, self.isolation = address, command, log, isolation
        self.is_frozen = False
        self.holder: subprocess.Popen[bytes] | None = None
        if isolation is Isolation.NETWORK:
            self.holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
            self.init = self.sleeper = self.holder.pid
            until("a namespace", lambda: os.readlink(f"/proc/{self.init}/ns/net") != os.readlink("/proc/self/ns/net"))
            self.connect()
        elif isolation is Isolation.FULL:
            # The shell reaps orphans, as an init does. When its sleep ends, the kernel kills every process of the host.
            unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
            holder = self.holder = subprocess.Popen([*unshare, "sh", "-c", "sleep infinity & wait"])
            self.init = until("the host's init", lambda: children(holder.pid), every=0.02)[0]
            self.sleeper = until("the host has booted", lambda: children(self.init), every=0.02)[0]
            self.connect()

    def connect(self) -> None:
        self.link = f"host{self.init}"
        run_quietly("ip", "link", "add", self.link, "up", "master", "br0", "type", "veth", "peer", "name", "eth0", "netns", self.init)
        # A clone gets the same hardware address, so that its peers need not find it again.
        hardware_address = f"02:00:00:00:00:{self.address[-2:]}"
        self.shell(f"ip link set lo up; ip addr add {self.address}/24 dev eth0; ip link set eth0 address {hardware_address} up")

    def inside(self) -> list[str]:
        """Returns the prefix that runs a command on this host."""
        if self.isolation is Isolation.NONE:
            return []
        others = ["--pid", "--mount"] if self.isolation is Isolation.FULL else []
        return ["nsenter", "--net", *others, "--target", str(self.init)]

    def shell(self, script: str) -> None:
        run_quietly(*self.inside(), "sh", "-ec", script)

    def mount(self, disk: Path, mount_point: Path) -> None:
        self.shell(f"mkdir -p {mount_point}; mount -o loop {disk} {mount_point}")
        self.disk, self.mount_point = disk, mount_point

    def freeze(self) -> None:
        self.shell(f"fsfreeze --freeze {self.mount_point}")
        self.is_frozen = True

    def thaw(self) -> None:
        self.shell(f"fsfreeze --unfreeze {self.mount_point}")
        self.is_frozen = False

    def cut(self, is_cut: bool = True) -> None:
        """Drops the host's packets silently, or ends that."""
        run_quietly("ip", "link", "set", self.link, *(["nomaster"] if is_cut else ["master", "br0"]))

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.inside(), *self.command], stdout=log, stderr=log)

    def send(self, number: signal.Signals) -> None:
        if self.isolation is Isolation.FULL:
            # nsenter forks to enter a PID namespace.
            os.kill(children(self.process.pid)[0], number)
        else:
            self.process.send_signal(number)

    def stop(self, number: signal.Signals, within: float | None = 60) -> None:
        self.send(number)
        self.process.wait(within)

    def restart(self, number: signal.Signals = signal.SIGUSR2) -> None:
        self.stop(number)
        self.start()

    def turn_off(self) -> None:
        """Ends the holder, which kills the host's processes only with `Isolation.FULL`."""
        if self.holder is None or self.holder.poll() is not None:
            return
        # A process that waits for a frozen disk cannot be killed.
        if self.is_frozen:
            self.thaw()
        os.kill(self.sleeper, signal.SIGKILL)
        self.holder.wait(60)
