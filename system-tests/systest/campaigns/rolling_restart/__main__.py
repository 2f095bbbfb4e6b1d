"""Restarts three members in turn, first of etcd and then of Metastore, while clients that know all of them write.

No client may fail more calls on Metastore than on etcd. Arguments: ETCD_DIRECTORY BINARIES DIRECTORY, which keeps the logs.
"""
import base64
import http.client
import json
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from systest.campaigns.rolling_restart.clients import CLIENTS
from systest.harness.checks import check, check_quietly, until
from systest.harness.paths import make_empty, path_arguments
from systest.harness.processes import Command, free_port, launch

# A member takes seconds to load this many keys.
KEYS = 1_000_000
KEYS_PER_TRANSACTION = 128
# How long a member stays down, and how long the clients then get to reconnect. In seconds.
DOWNTIME = 1
SETTLING = 15


class Store:
    """Three members of `server`, which takes etcd's flags."""

    def __init__(self, stack: ExitStack, server: Command, directory: Path) -> None:
        self.stack, self.server, self.directory = stack, server, directory
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.peers = [f"http://127.0.0.1:{free_port()}" for _ in range(3)]
        self.members = [self.start(member) for member in range(3)]
        until("the members are ready", lambda: all(map(self.is_ready, range(3))))

    def start(self, member: int) -> subprocess.Popen[bytes]:
        client, peer = f"http://{self.addresses[member]}", self.peers[member]
        flags = {
            "name": f"m{member}",
            "data-dir": self.directory / f"m{member}",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(f"m{number}={url}" for number, url in enumerate(self.peers)),
        }
        command = [*map(str, self.server), *(f"--{name}={value}" for name, value in flags.items())]
        return launch(self.stack, command, self.directory / f"m{member}.log")

    def request(self, member: int, path: str, body: str | None = None, timeout: float = 30) -> int:
        connection = http.client.HTTPConnection(self.addresses[member], timeout=timeout)
        try:
            connection.request("POST" if body else "GET", path, body)
            return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return 0
        finally:
            connection.close()

    def is_ready(self, member: int) -> bool:
        return self.request(member, "/readyz", timeout=1) == 200

    def fill(self) -> None:
        for first in range(0, KEYS, KEYS_PER_TRANSACTION):
            keys = (base64.b64encode(b"data/%09d" % number).decode() for number in range(first, first + KEYS_PER_TRANSACTION))
            puts = [{"request_put": {"key": key, "value": "dmFsdWVz" * 8}} for key in keys]
            status = self.request(0, "/v3/kv/txn", json.dumps({"success": puts}))
            check_quietly("the store accepts its data", status == 200, status)

    def restart(self, member: int) -> float:
        """Returns the seconds that the start has taken."""
        self.members[member].terminate()
        self.members[member].wait(60)
        time.sleep(DOWNTIME)
        began = time.monotonic()
        self.members[member] = self.start(member)
        until(f"member {member} is ready", lambda: self.is_ready(member))
        return time.monotonic() - began


def outcomes(server: Command, writers: dict[str, Command], directory: Path) -> dict[str, Counter[str]]:
    """Returns how often each client has got each outcome."""
    make_empty(directory)
    logs = {name: directory / f"{name}.calls" for name in writers}
    with ExitStack() as stack:
        store = Store(stack, server, directory)
        store.fill()
        for name, command in writers.items():
            calls, errors = (stack.enter_context(path.open("w")) for path in (logs[name], directory / f"{name}.log"))
            writer = stack.enter_context(subprocess.Popen([*command, ",".join(store.addresses)], stdout=calls, stderr=errors))
            stack.callback(writer.kill)
        until("every client has made a call", lambda: all(log.stat().st_size for log in logs.values()))
        for member in range(3):
            print(f"{directory.name}: member {member} has started in {store.restart(member):.1f} s", flush=True)
            time.sleep(SETTLING)
        sizes = {name: log.stat().st_size for name, log in logs.items()}
        until("every client still calls", lambda: all(log.stat().st_size > sizes[name] for name, log in logs.items()))
        # Closing the stack kills the restarted members before the writers.
        return {name: Counter(log.read_text().splitlines()) for name, log in logs.items()}


def main() -> None:
    etcd, binaries, directory = path_arguments()
    (directory / "tools").mkdir(parents=True, exist_ok=True)
    writers = {name: install(directory / "tools") for name, install in CLIENTS.items()}
    on_etcd = outcomes([etcd / "etcd"], writers, directory / "etcd")
    on_metastore = outcomes([binaries / "metastored", "etcd"], writers, directory / "metastore")
    worse = {}
    for name in writers:
        theirs, ours = on_etcd[name], on_metastore[name]
        failed_on_etcd, failed = theirs.total() - theirs["ok"], ours.total() - ours["ok"]
        print(f"{name}: {failed} of {ours.total()} calls fail, and {failed_on_etcd} of {theirs.total()} on etcd")
        if failed > failed_on_etcd:
            worse[name] = ours
    check("no client fails more calls than on etcd", not worse, worse)


if __name__ == "__main__":
    main()
