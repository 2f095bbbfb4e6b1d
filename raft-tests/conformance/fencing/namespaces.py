"""Makes hosts out of network, PID and mount namespaces, on a bridge in the caller's own network namespace."""
import os
import signal
import subprocess
from pathlib import Path

from hosts import run
from scene import until


def children(pid: int) -> list[int]:
    found = subprocess.run(["pgrep", "--parent", str(pid)], capture_output=True, text=True, check=False)
    return [int(word) for word in found.stdout.split()]


class Host:
    """Runs one process of Metastore. It cannot see the processes of other hosts, so it cannot hide an overlap by killing one."""

    def __init__(self, address: str, command: list[str | Path], log: Path) -> None:
        self.address, self.command, self.log = address, command, log
        self.is_frozen = False
        # The shell reaps orphans, as an init does. When its sleep ends, the kernel kills every process of the host.
        self.holder = subprocess.Popen(["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", "sleep infinity & wait"])
        self.init = until("the host's init", lambda: next(iter(children(self.holder.pid)), None), every=0.02)
        self.sleeper = until("the host has booted", lambda: next(iter(children(self.init)), None), every=0.02)
        self.link = f"host{self.init}"
        run("ip", "link", "add", self.link, "up", "master", "br0", "type", "veth", "peer", "name", "eth0", "netns", self.init)
        # A clone gets the same hardware address, so that its peers need not find it again.
        self.shell(f"ip link set lo up; ip addr add {address}/24 dev eth0; ip link set eth0 address 02:00:00:00:00:{address[-2:]} up")

    def inside(self) -> list[str]:
        return ["nsenter", "--net", "--pid", "--mount", "--target", str(self.init)]

    def shell(self, script: str) -> None:
        run(*self.inside(), "sh", "-ec", script)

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
        run("ip", "link", "set", self.link, *(["nomaster"] if is_cut else ["master", "br0"]))

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self.inside(), *self.command], stdout=log, stderr=log)

    def send(self, number: signal.Signals) -> None:
        os.kill(children(self.process.pid)[0], number)

    def stop(self, number: signal.Signals) -> None:
        self.send(number)
        self.process.wait(60)

    def restart(self, number: signal.Signals = signal.SIGUSR2) -> None:
        self.stop(number)
        self.start()

    def turn_off(self) -> None:
        # A process that waits for a frozen disk cannot be killed.
        if self.is_frozen:
            self.thaw()
        os.kill(self.sleeper, signal.SIGKILL)
        self.holder.wait(60)
