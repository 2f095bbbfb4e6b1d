"""Provides hosts that run a real sshd, each with its own network, processes and disk, on a bridge that nothing else reaches."""
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
ADDRESSES = [f"10.78.0.{10 + number}" for number in range(1, 7)]
WITHIN = 180


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=600, check=False, **options)
    if done.returncode:
        raise SystemExit(f"FAILED: {' '.join(map(str, command))}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def until(what, holds):
    end = time.monotonic() + WITHIN
    while not holds():
        if time.monotonic() > end:
            raise SystemExit(f"FAILED: not within {WITHIN} s: {what}")
        time.sleep(0.1)


def check(what, holds, evidence=""):
    if not holds:
        raise SystemExit(f"FAILED: {what}: {evidence}")
    print(f"ok: {what}", flush=True)


def leave_the_host_network():
    """Runs this program again in namespaces of its own, so that everything that it starts ends with it."""
    if "HAS_OWN_NETWORK" not in os.environ:
        unshare = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]
        os.execvpe("unshare", [*unshare, sys.executable, *sys.argv], os.environ | {"HAS_OWN_NETWORK": "1"})
    for command in ("link set lo up", "link add br0 up type bridge", "addr add 10.78.0.1/24 dev br0"):
        run("ip", *command.split())


def accepts(address):
    with socket.socket() as connection:
        connection.settimeout(1)
        return connection.connect_ex((address, 22)) == 0


class Machines:
    """Each host sees its own disk at `root`. This program is the administration machine, and has the real `root`."""

    def __init__(self, place):
        self.place, self.root, self.processes = place, place / "root", {}
        self.root.mkdir()
        Path("/run/sshd").mkdir(exist_ok=True)
        for key in ("host-key", "key"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", place / key)
        (place / "sshd_config").write_text(
            f"HostKey {place}/host-key\nAuthorizedKeysFile {place}/key.pub\nPidFile none\nStrictModes no\nUsePAM no\n"
            f"PasswordAuthentication no\nPermitRootLogin prohibit-password\nKexAlgorithms curve25519-sha256\n"
            f"SetEnv PATH={HERE}:/usr/bin:/bin HOST_ROOT={self.root} HOME={self.root}\n")
        (place / "known").write_text(f"* {(place / 'host-key.pub').read_text()}")
        (place / "ssh_config").write_text(f"IdentityFile {place}/key\nIdentitiesOnly yes\nUserKnownHostsFile {place}/known\n")
        self.ssh_options = ["-F", str(place / "ssh_config")]
        for address in ADDRESSES:
            self.boot(address)
        for address in ADDRESSES:
            until(f"sshd on {address}", lambda address=address: accepts(address))
        found = self.ssh(ADDRESSES[0], "command -v systemctl").strip()
        check("the hosts use the stand-in for systemctl", found == str(HERE / "systemctl"), found)

    def disk(self, address):
        return self.place / address

    def boot(self, address):
        self.disk(address).mkdir()
        script = 'mount --bind "$1" "$2" && exec /usr/sbin/sshd -D -e -f "$3"'
        command = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", script, "sh"]
        with open(self.place / f"sshd-{address}.log", "wb") as log:
            host = subprocess.Popen([*command, self.disk(address), self.root, self.place / "sshd_config"], stderr=log)
        self.processes[address] = host
        until("a namespace", lambda: os.readlink(f"/proc/{host.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        run("ip", "link", "add", address, "up", "master", "br0", "type", "veth", "peer", "name", "eth0", "netns", host.pid)
        run("nsenter", "--net", "--target", host.pid, "ip", "-batch", "-",
            input=f"link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n")

    def ssh(self, address, command):
        return run("ssh", "-n", *self.ssh_options, address, command)

    def destroy(self, address):
        """Ends a host without a last packet."""
        run("ip", "link", "del", address)
        host = self.processes.pop(address)
        host.kill()
        host.wait()

    def stop(self):
        for address in list(self.processes):
            self.destroy(address)
