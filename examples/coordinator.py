#!/usr/bin/env python3
"""A coordinator that is elected in the store, and whose writes are fenced once it has been replaced.

Start several with different names. The elected one writes its name to shop/plan every second. It uses etcd's API as JSON,
so that it needs no library; every etcd client has the same three calls.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import ssl
import sys
import time
import urllib.error
import urllib.request
from typing import Any

LEADER_KEY = "shop/leader"
PLAN_KEY = "shop/plan"
LEASE_SECONDS = 5
# Short enough to pass over two frozen replicas before the lease expires.
REQUEST_TIMEOUT_SECONDS = 1
# Not a deadline, which a pause of this process would use up.
MAX_ATTEMPTS = 100


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class LeaseExpiredError(Exception):
    """A request named a lease that no longer exists."""


class Store:
    """Sends each request to the replicas in turn until one responds. Every request below is safe to repeat."""

    def __init__(self, endpoints: list[str], tls: ssl.SSLContext | None) -> None:
        scheme = "https" if tls else "http"
        self.urls = [endpoint if "://" in endpoint else f"{scheme}://{endpoint}" for endpoint in endpoints]
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))

    def call(self, route: str, request: dict[str, Any]) -> dict[str, Any]:
        for _ in range(MAX_ATTEMPTS):
            url = f"{self.urls[0]}/v3/{route}"
            try:
                with self.opener.open(url, json.dumps(request).encode(), REQUEST_TIMEOUT_SECONDS) as body:
                    response = json.load(body)
                # A streaming call, such as a renewal, reports its error in the body.
                if "error" not in response:
                    return response
                failure = str(response["error"])
            except urllib.error.HTTPError as error:
                failure = error.read().decode()
                if "lease not found" in failure:
                    raise LeaseExpiredError from error
                if error.code < 500:
                    sys.exit(f"{url}: {failure}")
            except (OSError, http.client.HTTPException) as error:
                failure = str(error)
            self.urls.append(self.urls.pop(0))
            time.sleep(0.2)
        sys.exit(f"{url}: {failure}")


def leader_was_created_at(revision: int) -> dict[str, Any]:
    """Returns a precondition. The create revision of a key that does not exist is 0."""
    return {"key": encode(LEADER_KEY), "target": "CREATE", "result": "EQUAL", "create_revision": revision}


def campaign(store: Store, name: str) -> tuple[str, int]:
    """Waits until this process has created the leader key. Returns its lease, and its create revision as the epoch."""
    read = {"request_range": {"key": encode(LEADER_KEY)}}
    while True:
        lease = store.call("lease/grant", {"TTL": LEASE_SECONDS})["ID"]
        create = {"request_put": {"key": encode(LEADER_KEY), "value": encode(name), "lease": lease}}
        try:
            response = store.call("kv/txn", {"compare": [leader_was_created_at(0)], "success": [create, read], "failure": [read]})
        except LeaseExpiredError:
            continue
        leader = response["responses"][-1]["response_range"]["kvs"][0]
        # The lease also shows that an earlier try has won, whose response was lost.
        if leader.get("lease") == lease:
            return lease, int(leader["create_revision"])
        time.sleep(1)


def write_if_leader(store: Store, epoch: int, plan: str) -> bool:
    """The store checks the epoch in the write's own transaction, so no pause of this process can come between the two."""
    write = {"request_put": {"key": encode(PLAN_KEY), "value": encode(plan)}}
    return store.call("kv/txn", {"compare": [leader_was_created_at(epoch)], "success": [write]}).get("succeeded", False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("--endpoints", default="127.0.0.1:2379", help="the replicas' client addresses, separated by commas")
    parser.add_argument("--cacert", help="the CA of a secured cluster")
    parser.add_argument("--cert", help="the certificate of a store user who may write below shop/")
    parser.add_argument("--key", help="the key of that certificate")
    args = parser.parse_args()
    tls = ssl.create_default_context(cafile=args.cacert) if args.cacert or args.cert else None
    if tls and args.cert:
        tls.load_cert_chain(args.cert, args.key)
    store = Store(args.endpoints.split(","), tls)

    lease, epoch = campaign(store, args.name)
    print(f"{args.name}: elected with epoch {epoch}", flush=True)
    while write_if_leader(store, epoch, f"by {args.name}"):
        store.call("lease/keepalive", {"ID": lease})
        time.sleep(1)
    print(f"{args.name}: fenced; the store rejected a write with epoch {epoch}", flush=True)


if __name__ == "__main__":
    main()
