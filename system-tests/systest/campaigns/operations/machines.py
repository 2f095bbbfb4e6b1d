"""Provides hosts with a real systemd, sshd and sudo (`system-tests/hosts/hosts.sh`)."""
import re
import subprocess
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal, Self

from systest.harness.checks import until
from systest.harness.own_faults import check_logs, own_faults
from systest.harness.paths import ROOT

HOSTS = ROOT / "system-tests/hosts/hosts.sh"
ADDRESSES = [f"10.0.0.{number}" for number in range(1, 7)]
FIRST = ADDRESSES[:3]
DISPATCHERS = [f"https://{address}:8081" for address in FIRST]
ADMIN = "10.0.0.100"
ROLES = ("replica", "dispatcher", "jobmaster")
WITHIN = 300
# Where the machines have the archives of this version and of the earlier release. The packages are beside them.
NEW, OLD = "/srv/release/archive", "/srv/old/archive"
# Units write to the journal, and the processes of the start scripts to files. journalctl would reject a pattern that matches no unit.
PRINT_LOGS = """journalctl --sync; journalctl --quiet --output short-precise --unit=metastore-{replica,dispatcher,jobmaster,backup}
    [ ! -d /home/admin/metastore/log ] || cat /home/admin/metastore/log/*.log"""


def attempt(*command: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=900, check=False)


def run(*command: object) -> str:
    """Returns the output of a command that must succeed."""
    done = attempt(*command)
    if done.returncode:
        raise SystemExit(f"FAILED: {' '.join(map(str, command))}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def until_on_hosts[T](what: str, probe: Callable[..., T | Literal[False] | None], every: float = 0.3) -> T:
    """Calls `until` with a timeout that allows for the boot of a host."""
    return until(what, probe, WITHIN, every)


def mounts_of(release: Path, old: Path | None, flink: Path) -> dict[str, Path]:
    directories = {"/srv/release": release, "/srv/old": old, "/srv/flink": flink}
    return {target: source.resolve() for target, source in directories.items() if source}


class Machines:
    """An administration machine and servers, whose addresses are their names. All have `scratch/shared` at /srv/shared."""

    def __init__(self, scratch: Path, mounts: dict[str, Path]) -> None:
        self.scratch, self.shared = scratch, scratch / "shared"
        self.servers: list[str] = []
        self.saved_logs: list[Path] = []
        self.shared.mkdir(parents=True)
        self.shared.chmod(0o777)
        binds = [f"{self.shared}:/srv/shared", *(f"{source}:{target}" for target, source in mounts.items())]
        self.holder = subprocess.Popen([HOSTS, "serve", scratch, *binds], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.holder.stdout
        if self.holder.stdout.readline() != "ready\n":
            raise SystemExit("FAILED: hosts.sh has not started")
        run(HOSTS, "boot", scratch, name_of(ADMIN), ADMIN)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        for address in self.servers if failure else []:
            log = attempt(*self.command(address, PRINT_LOGS)).stdout
            (self.scratch / f"{address}.log").write_text(log)
            print(f"--- the log of {address}", *log.splitlines()[-15:], sep="\n")
        assert self.holder.stdin
        self.holder.stdin.close()
        self.holder.wait()

    def boot(self, *addresses: str) -> None:
        for address in addresses:
            run(HOSTS, "boot", self.scratch, name_of(address), address)
            self.servers.append(address)

    def command(self, address: str, script: str, *arguments: object, user: str | None = None) -> list[str]:
        """A shell script as `admin` on the administration machine, or as root on a server."""
        user = user or ("admin" if address == ADMIN else "root")
        return [str(word) for word in (HOSTS, user, self.scratch, name_of(address), "bash", "-euc", script, "bash", *arguments)]

    def on(self, address: str, script: str, *arguments: object, user: str | None = None) -> str:
        return run(*self.command(address, script, *arguments, user=user)).strip()

    def try_on(self, address: str, script: str, *arguments: object, user: str | None = None) -> subprocess.CompletedProcess[str]:
        return attempt(*self.command(address, script, *arguments, user=user))

    def reboot(self, address: str) -> None:
        """Returns once the host has shut down. systemd sends SIGSTOP to every process at the end of a shutdown. The nsenter
        of a command that ran then would stop as well, and would block the reboot."""
        console = self.scratch / f"{name_of(address)}.console"
        before = console.read_bytes().count(b"Rebooting.")
        self.save_log(address)
        self.try_on(address, "systemctl reboot")
        until_on_hosts("the host has shut down", lambda: console.read_bytes().count(b"Rebooting.") > before)

    def destroy(self, address: str) -> None:
        """Ends a host without a last packet."""
        self.save_log(address)
        run(HOSTS, "wipe", self.scratch, name_of(address))
        self.servers.remove(address)

    def save_log(self, address: str) -> None:
        """Keeps what a host's processes have logged so far for `check_own_faults`. A reboot clears the journal."""
        self.saved_logs.append(self.scratch / f"{address}-{len(self.saved_logs)}.log")
        self.saved_logs[-1].write_text(self.on(address, PRINT_LOGS))

    def faults_so_far(self) -> list[str]:
        """Returns a pattern for each line that `check_own_faults` would now fail for."""
        logs = [*(log.read_text() for log in self.saved_logs), *(self.on(address, PRINT_LOGS) for address in self.servers)]
        return [re.escape(line) for log in logs for line in own_faults(log)]

    def lines_of_processes(self) -> list[str]:
        """Returns a pattern for the journal's lines of each server that runs now."""
        return [rf" {name_of(address)} \S+\[{pid}\]: " for address in self.servers for pid in self.processes(address)]

    def check_own_faults(self, expected: Iterable[str] = ()) -> None:
        """Fails if one of our processes was denied a request or a reconciler failed, unless the line matches a pattern."""
        for address in self.servers:
            self.save_log(address)
        check_logs(self.saved_logs, expected)
        print("ok: no process was denied a request, and no reconciler failed without a cause", flush=True)

    @contextmanager
    def cut_off(self, address: str) -> Iterator[None]:
        """Takes a host off the network for the time of the block. Its processes keep running."""
        self.on(address, "ip link set eth0 down")
        yield
        self.on(address, "ip link set eth0 up")

    def processes(self, address: str) -> dict[str, str]:
        """The process id of each server on a host, and the checksum of the binary that it runs."""
        script = 'for pid in $(grep -lszxE "replica|dispatcher|jobmaster" /proc/[0-9]*/cmdline | cut -d / -f 3); do ' \
                 '[ "$(cat /proc/$pid/comm)" != metastored ] || echo $pid $(cksum < /proc/$pid/exe); done'
        return dict(line.split(" ", 1) for line in self.on(address, script).splitlines())


def name_of(address: str) -> str:
    return "r" + address.split(".")[-1]
