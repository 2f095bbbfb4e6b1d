"""Starts a secured cluster whose nodes each have a network namespace, on a bridge in the caller's own namespace."""
import base64
import json
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from systest.harness.checks import until
from systest.harness.namespace_cluster import NamespaceCluster
from systest.harness.namespaces import GATEWAY, Isolation
from systest.harness.own_faults import check_logs
from systest.harness.processes import Settings
from systest.harness.rest import decode_body, tls_opener

NODES = {f"jobmaster-{number}": f"10.77.0.{10 + number}" for number in (1, 2, 3)}
REPLICAS = {f"replica-{number}": 2369 + 10 * number for number in (1, 2, 3)}
REST = f"https://{GATEWAY}:8081"


class ApplicationCluster(NamespaceCluster):
    """Three replicas and a dispatcher at the gateway's address, and three nodes with `settings`."""

    def __init__(self, stack: ExitStack, program: Path, scratch: Path, settings: Settings) -> None:
        replicas = {name: f"{GATEWAY}:{port}" for name, port in REPLICAS.items()}
        super().__init__(program, scratch, replicas | {"dispatcher-1": f"{GATEWAY}:8081"} | NODES)
        # Regular expressions for the faults in the logs that a part causes.
        self.injected: list[str] = []
        stack.callback(self.turn_off)
        for name in [*REPLICAS, "dispatcher-1"]:
            self.boot(name, Isolation.NONE)
        for name in NODES:
            self.boot(name, Isolation.NETWORK, settings)
        for host in self.hosts.values():
            host.start()
        stack.callback(self.stop)
        until("the nodes are registered", lambda: all(name in str(self.request("/nodes")) for name in NODES))

    def start(self, name: str) -> None:
        self.hosts[name].start()

    def kill(self, name: str) -> None:
        self.hosts[name].stop(signal.SIGKILL, within=None)

    def is_ready(self, name: str) -> bool:
        port = REPLICAS.get(name) or (8092 if name in NODES else 8081)
        return self.request("/readyz", url=f"https://{NODES.get(name, GATEWAY)}:{port}")[0] == 200

    def stop(self) -> None:
        for host in reversed(self.hosts.values()):
            with suppress(subprocess.TimeoutExpired):
                host.stop(signal.SIGTERM, within=20)
            host.send(signal.SIGKILL)
        check_logs([host.log for host in self.hosts.values()], self.injected)

    def request(self, path: str, token: str | None = None, body: bytes | None = None, headers: dict[str, str] | None = None,
                url: str = REST) -> tuple[int | None, Any, Any, str]:
        """Returns the status, the body, the headers and the final URL. The caller is the admin unless `token` is set."""
        opener = tls_opener(self.dir / "ca.crt", self.context.parent if token is None else None)
        headers = (headers or {}) | ({"Authorization": f"Bearer {token}"} if token else {})
        try:
            response = opener.open(urllib.request.Request(url + path, body, headers), timeout=20)
        except urllib.error.HTTPError as error:
            response = error
        except OSError as error:
            return None, str(error), {}, ""
        return response.status, decode_body(response.read()), response.headers, response.url

    def read_store(self, token: str, key: str) -> int | None:
        """The HTTP status of a read with an application's token."""
        body = json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()
        return self.request("/v3/kv/range", "", body, {"Authorization": token}, f"https://{GATEWAY}:{REPLICAS['replica-1']}")[0]
