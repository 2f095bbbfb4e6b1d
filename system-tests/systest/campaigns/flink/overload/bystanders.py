"""Uses the cluster lightly during a flood: as another user, as the holder of a lease, and as its operator.

Each function runs until the monotonic clock reaches `end`.
"""
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from systest.campaigns.flink.overload.users import NOWHERE, TIMEOUT_SECONDS, Connection, Response, User, put_body
from systest.harness.checks import check_quietly
from systest.harness.deployment import Deployment

LEASE_SECONDS = 10
STATUS_INTERVAL = 3


@dataclass(frozen=True)
class Sample:
    request: str
    outcome: str
    seconds: float


class Visit:
    """A new connection of a light user, which records each request."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.samples: list[Sample] = []

    def record(self, request: str, send: Callable[[Connection], Response]) -> bool:
        began = time.monotonic()
        response = send(self.connection)
        self.samples.append(Sample(request, response.outcome, time.monotonic() - began))
        return response.is_success


def use_store(user: User, end: float) -> list[Sample]:
    def put(visit: Visit) -> None:
        visit.record("put", lambda connection: connection.send("POST", "/v3/kv/put", put_body(f"{user.name}/key", b"value")))

    return visit_regularly(user, put, 0.2, end)


def use_dispatchers(user: User, jar_id: str, end: float) -> list[Sample]:
    def submit_and_cancel(visit: Visit) -> None:
        trigger = uuid.uuid4().hex
        if visit.record("submit", lambda connection: connection.post("/run-async", {"triggerId": trigger, "jarId": jar_id, **NOWHERE})):
            visit.record("status", lambda connection: connection.send("GET", f"/run-async/{trigger}"))
            visit.record("cancel", lambda connection: connection.send("DELETE", f"/run-async/{trigger}?timeout_ms=0"))

    return visit_regularly(user, submit_and_cancel, 1, end)


def visit_regularly(user: User, act: Callable[[Visit], None], interval: float, end: float) -> list[Sample]:
    """Starts a visit every `interval` seconds, however long the earlier ones take."""
    tls = user.tls()

    def run() -> list[Sample]:
        with closing(Connection(user, tls)) as connection:
            visit = Visit(connection)
            act(visit)
        return visit.samples

    with ThreadPoolExecutor(int(3 * TIMEOUT_SECONDS / interval)) as pool:
        visits = []
        while time.monotonic() < end:
            visits.append(pool.submit(run))
            time.sleep(interval)
    return [sample for visit in visits for sample in visit.result()]


class Lease:
    """A lease that is renewed after a third of its TTL, and then twice a second until a renewal succeeds."""

    def __init__(self, user: User) -> None:
        self.connection = Connection(user, user.tls())
        granted = self.connection.post("/v3/lease/grant", {"TTL": LEASE_SECONDS})
        check_quietly("a lease is granted", granted.is_success, granted)
        self.id, self.renewed_at = granted.body["ID"], time.monotonic()

    def hold(self, end: float) -> float:
        """Returns the longest time without a renewal. From `LEASE_SECONDS` on, a client must consider its lease lost."""
        longest = 0.0
        while time.monotonic() < end and longest < LEASE_SECONDS:
            time.sleep(max(0.5, self.renewed_at + LEASE_SECONDS / 3 - time.monotonic()))
            response = self.connection.post("/v3/lease/keepalive", {"ID": self.id})
            longest = max(longest, time.monotonic() - self.renewed_at)
            if response.is_success and int(response.body.get("result", {}).get("TTL", 0)) > 0:
                self.renewed_at = time.monotonic()
        self.connection.close()
        return longest


def cluster_status(admin: Deployment) -> str:
    return admin.ctl("cluster", "status")[1]


def poll_status(admin: Deployment, start: float, end: float) -> list[str]:
    """Returns the outputs of `cluster status` from `start` on."""
    time.sleep(max(0, start - time.monotonic()))
    outputs = []
    while time.monotonic() < end:
        outputs.append(cluster_status(admin))
        time.sleep(STATUS_INTERVAL)
    return outputs
