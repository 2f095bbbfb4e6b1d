"""Provides hosts with a real systemd, sshd and sudo (`raft-tests/hosts/hosts.sh`), and the checks of the campaigns."""
import subprocess
import time
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[3]
HOSTS = SOURCE / "raft-tests/hosts/hosts.sh"
ADDRESSES = [f"10.0.0.{number}" for number in range(1, 7)]
FIRST = ADDRESSES[:3]
ADMIN = "10.0.0.100"
ROLES = ("replica", "dispatcher", "jobmaster")
WITHIN = 300


def attempt(*command, **options):
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=900, check=False, **options)


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    done = attempt(*command, **options)
    if done.returncode:
        raise SystemExit(f"FAILED: {' '.join(map(str, command))}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def until(what, holds, pause=0.3):
    end = time.monotonic() + WITHIN
    while not (found := holds()):
        if time.monotonic() > end:
            raise SystemExit(f"FAILED: not within {WITHIN} s: {what}")
        time.sleep(pause)
    return found


def check(what, holds, evidence=""):
    if not holds:
        raise SystemExit(f"FAILED: {what}: {evidence}")
    print(f"ok: {what}", flush=True)


class Machines:
    """An administration machine and servers, whose addresses are their names. All have `place/shared` at /srv/shared."""

    def __init__(self, place, mounts):
        self.place, self.shared, self.servers = place, place / "shared", []
        self.shared.mkdir(parents=True)
        self.shared.chmod(0o777)
        mounts = [f"{self.shared}:/srv/shared", *(f"{source}:{target}" for target, source in mounts.items())]
        self.holder = subprocess.Popen([HOSTS, "serve", place, *mounts], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        if self.holder.stdout.readline() != "ready\n":
            raise SystemExit("FAILED: hosts.sh has not started")
        run(HOSTS, "boot", place, name_of(ADMIN), ADMIN)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for address in self.servers if failure else []:
            journal = attempt(*self.command(address, "journalctl --quiet --unit 'metastore-*'")).stdout
            (self.place / f"{address}.log").write_text(journal)
            print(f"--- the journal of {address}", *journal.splitlines()[-15:], sep="\n")
        self.holder.stdin.close()
        self.holder.wait()

    def boot(self, *addresses):
        for address in addresses:
            run(HOSTS, "boot", self.place, name_of(address), address)
            self.servers.append(address)

    def command(self, address, script, *arguments, user=None):
        """A shell script as `admin` on the administration machine, or as root on a server."""
        user = user or ("admin" if address == ADMIN else "root")
        return [str(word) for word in (HOSTS, user, self.place, name_of(address), "bash", "-euc", script, "bash", *arguments)]

    def on(self, address, script, *arguments, user=None):
        return run(*self.command(address, script, *arguments, user=user)).strip()

    def try_on(self, address, script, *arguments, user=None):
        return attempt(*self.command(address, script, *arguments, user=user))

    def destroy(self, address):
        """Ends a host without a last packet."""
        run(HOSTS, "wipe", self.place, name_of(address))
        self.servers.remove(address)

    def processes(self, address):
        """The process id of each server on a host, and the checksum of the binary that it runs."""
        script = 'for pid in $(grep -lszxE "replica|dispatcher|jobmaster" /proc/[0-9]*/cmdline | cut -d / -f 3); do ' \
                 '[ "$(cat /proc/$pid/comm)" != metastored ] || echo $pid $(cksum < /proc/$pid/exe); done'
        return dict(line.split(" ", 1) for line in self.on(address, script).splitlines())


def name_of(address):
    return "r" + address.split(".")[-1]
