"""Creates the campaign's users, and sends their requests without retries."""
import base64
import json
import random
import re
import ssl
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from systest.harness.cluster import Cluster
from systest.harness.deployment import Deployment
from systest.harness.processes import run_quietly
from systest.harness.rest import JSON, Json, decode_body

# No node has this zone, so a run that requires it waits, and starts no JVM.
NOWHERE = {"require": {"zone": "none"}}
TIMEOUT_SECONDS = 10
IDS = re.compile(r"[0-9a-f-]{16,}")


@dataclass(frozen=True)
class User:
    """`identity` is the directory of the user's certificate, and `servers` are the HOST:PORT of the replicas or dispatchers."""

    name: str
    identity: Path
    servers: list[str]

    def tls(self) -> ssl.SSLContext:
        tls = ssl.create_default_context(cafile=self.identity / "ca.crt")
        tls.load_cert_chain(self.identity / "tls.crt", self.identity / "tls.key")
        return tls


def store_user(cluster: Cluster, admin: Deployment, name: str) -> User:
    """Creates a user who may write the keys below `name/`."""
    admin.ok("role", "add", name)
    admin.ok("role", "grant-permission", name, "readwrite", f"{name}/", "--prefix")
    admin.ok("user", "add", name, "--no-password")
    admin.ok("user", "grant-role", name, name)
    return issue(cluster, name, "store-user", cluster.endpoints)


def rest_user(cluster: Cluster, name: str) -> User:
    return issue(cluster, name, "submitter", cluster.dispatchers)


def issue(cluster: Cluster, name: str, role: str, servers: list[str]) -> User:
    directory = cluster.ca.parent
    run_quietly(cluster.metactl, "cluster", "cert", "issue", name, "--role", role, "--dir", directory)
    return User(name, directory / "users" / name, [server.removeprefix("https://") for server in servers])


@dataclass(frozen=True)
class Response:
    """`status` is None if no response arrived within `TIMEOUT_SECONDS`."""

    status: int | None
    body: Any

    @property
    def is_success(self) -> bool:
        return self.status in (200, 202)

    @property
    def outcome(self) -> str:
        """Returns a short text by which responses are counted."""
        if self.is_success:
            return "ok"
        # The first is the gateway's form of an error, and the second that of the REST API.
        error = (self.body.get("message") or self.body.get("errors")) if isinstance(self.body, dict) else self.body
        return f"{self.status or 'no response:'} {IDS.sub('ID', str(error))}"


class Connection:
    """One connection to a random server, which is opened again after an error. A TLS handshake would cost more than a request."""

    def __init__(self, user: User, tls: ssl.SSLContext) -> None:
        self._http = HTTPSConnection(random.choice(user.servers), timeout=TIMEOUT_SECONDS, context=tls)

    def send(self, method: str, path: str, body: bytes | None = None, content_type: str = JSON) -> Response:
        try:
            # A server may reject a request and close the connection before it has read the whole body.
            with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                self._http.request(method, path, body, {"Content-Type": content_type})
            response = self._http.getresponse()
            content = response.read()
        except (OSError, HTTPException) as error:
            self.close()
            return Response(None, type(error).__name__)
        return Response(response.status, decode_body(content))

    def post(self, path: str, body: Json) -> Response:
        return self.send("POST", path, json.dumps(body).encode())

    def close(self) -> None:
        self._http.close()


def put_body(key: str, value: bytes) -> bytes:
    """Returns the body of a put through etcd's JSON gateway."""
    return json.dumps({"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}).encode()
