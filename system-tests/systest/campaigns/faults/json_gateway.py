"""Calls one member through the JSON gateway, which etcd and Metastore both serve."""
import base64
import json
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException

from systest.harness.rest import Json

CLIENT_PORT = 2379
TIMEOUT = 4.0


def encode(key: str) -> str:
    return base64.b64encode(key.encode()).decode()


@dataclass(frozen=True)
class Endpoint:
    address: str

    def fetch(self, path: str, body: str | None = None, timeout: float | None = TIMEOUT) -> str | None:
        """Returns the body of a response with status 200, and None after any failure."""
        with suppress(OSError, HTTPException), closing(HTTPConnection(self.address, CLIENT_PORT, timeout)) as connection:
            connection.request("POST" if body else "GET", path, body)
            response = connection.getresponse()
            if response.status == 200:
                return response.read().decode()
        return None

    def call(self, method: str, request: Json, timeout: float | None = TIMEOUT) -> Json:
        """Returns the first message of the response, which is empty after a failure."""
        body = self.fetch(f"/v3/{method}", json.dumps(request), timeout)
        return json.loads(body.splitlines()[0]) if body else {}

    def require(self, method: str, request: Json) -> Json:
        """Makes a call that must succeed, because no fault is injected yet."""
        response = self.call(method, request, timeout=30)
        if not response:
            raise RuntimeError(f"{method} failed on {self.address} before the fault")
        return response

    def watch(self, request: Json, headers: dict[str, str]) -> Iterator[Json]:
        """Yields the responses of a watch until it fails or is cancelled."""
        with suppress(OSError, HTTPException), closing(HTTPConnection(self.address, CLIENT_PORT)) as connection:
            connection.request("POST", "/v3/watch", json.dumps({"create_request": request}), headers)
            response = connection.getresponse()
            while response.status == 200 and (line := response.readline()).endswith(b"\n"):
                result = json.loads(line).get("result")
                if not result or result.get("canceled"):
                    return
                yield result
