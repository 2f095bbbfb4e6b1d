"""Runs the clients that live through a fault. Their threads end with the process."""
import time
from itertools import cycle
from threading import Event, Thread

from systest.campaigns.faults.json_gateway import Endpoint, encode

TTL = 12
RETRY_PAUSE = 1.5
WATCHED_KEY = encode("watched")
CONTESTS = {"lock": "lock/lock", "election": "election/campaign"}


class Holder:
    """Renews a lease that holds a key, a lock and an election. A rival waits for the lock, and one for the election."""

    def __init__(self, name: str, endpoints: list[Endpoint]) -> None:
        self.name = name
        self.endpoints = endpoints
        self.dead = Event()
        self.rival_won = {contest: Event() for contest in CONTESTS}
        first = endpoints[0]
        self.lease = first.require("lease/grant", {"TTL": TTL})["ID"]
        Thread(target=self.renew, daemon=True).start()
        first.require("kv/put", {"key": encode(name), "lease": self.lease})
        rival_lease = first.require("lease/grant", {"TTL": 3600})["ID"]
        for contest, method in CONTESTS.items():
            first.require(method, {"name": encode(f"{contest}/{name}"), "lease": self.lease})
            Thread(target=self.compete, args=(contest, rival_lease), daemon=True).start()

    def renew(self) -> None:
        for endpoint in cycle(self.endpoints):
            while "result" in endpoint.call("lease/keepalive", {"ID": self.lease}, timeout=2):
                if self.dead.wait(RETRY_PAUSE):
                    return
            if self.dead.wait(RETRY_PAUSE / len(self.endpoints)):
                return

    def compete(self, contest: str, lease: str) -> None:
        request = {"name": encode(f"{contest}/{self.name}"), "lease": lease}
        for endpoint in cycle(self.endpoints):
            if endpoint.call(CONTESTS[contest], request, timeout=None):
                self.rival_won[contest].set()
                return
            time.sleep(RETRY_PAUSE)


class Watcher:
    """Watches one key on one member, and resumes after its last event if the stream ends."""

    def __init__(self, endpoint: Endpoint, headers: dict[str, str]) -> None:
        self.is_open = False
        self.revision = 0
        self.version = 0
        self.is_in_order = True
        Thread(target=self.follow, args=(endpoint, headers), daemon=True).start()

    def follow(self, endpoint: Endpoint, headers: dict[str, str]) -> None:
        while True:
            for response in endpoint.watch({"key": WATCHED_KEY, "start_revision": self.revision + 1}, headers):
                self.is_open = True
                for event in response.get("events", []):
                    self.version += 1
                    self.is_in_order &= int(event["kv"]["version"]) == self.version
                    self.revision = int(event["kv"]["mod_revision"])
            self.is_open = False
            time.sleep(RETRY_PAUSE)


class MemberClients:
    """The clients of one member. Only the roaming holder knows the other members too."""

    def __init__(self, endpoint: Endpoint, others: list[Endpoint]) -> None:
        self.endpoint = endpoint
        self.pinned = Holder(f"pinned-{endpoint.address}", [endpoint])
        self.roaming = Holder(f"roaming-{endpoint.address}", [endpoint, *others])
        # This holder stops renewing when the fault is injected.
        self.dying = Holder(f"dying-{endpoint.address}", [endpoint])
        self.watcher = Watcher(endpoint, {})
        self.leader_watcher = Watcher(endpoint, {"Grpc-Metadata-hasleader": "true"})
