"""Floods the replicas with large puts, and the dispatchers with submissions and lists.

Each flood has more clients than the servers can serve within a client's timeout. It runs in a process of its own, so that its threads
do not delay the light users. It returns its count of each request and outcome.
"""
import json
import os
import random
import time
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from systest.campaigns.flink.overload.users import NOWHERE, Connection, Response, User, put_body
from systest.harness.paths import ROOT
from systest.harness.rest import FORM, jar_form

JAR = ROOT / "examples/hello.jar"
VALUE_BYTES = 100_000
# The writers overwrite few keys, and the store compacts their history, so it stays below its quota.
KEYS = 100
WRITERS = 500
# More than the two dispatchers handle at once (`run.submit.concurrent`).
SUBMITTERS = 700
LISTERS = 60
LISTS = ["/jobs/overview", "/run-async?order=newest&limit=100"]
# The range of a client's pause after a failure, in seconds.
BACKOFF = (1, 4)

Outcomes = Counter[tuple[str, str]]
# Sends one request, and returns its kind and its response.
Request = Callable[[Connection], tuple[str, Response]]


def flood_store(user: User, end: float) -> Outcomes:
    bodies = [put_body(f"{user.name}/{number}", random.randbytes(VALUE_BYTES)) for number in range(KEYS)]

    def put(connection: Connection) -> tuple[str, Response]:
        return "put", connection.send("POST", "/v3/kv/put", random.choice(bodies))

    return flood(user, [put] * WRITERS, end)


def flood_dispatchers(user: User, jar_id: str, end: float) -> Outcomes:
    def submit(connection: Connection) -> tuple[str, Response]:
        run = {"triggerId": uuid.uuid4().hex, **NOWHERE}
        if random.random() < 0.25:
            return "submission with a JAR", connection.send("POST", "/run-async", jar_form(JAR, request=json.dumps(run)), FORM)
        return "submission", connection.post("/run-async", run | {"jarId": jar_id})

    def poll(connection: Connection) -> tuple[str, Response]:
        time.sleep(1)
        return "list", connection.send("GET", random.choice(LISTS))

    return flood(user, [submit] * SUBMITTERS + [poll] * LISTERS, end)


def flood(user: User, clients: Sequence[Request], end: float) -> Outcomes:
    """Repeats each client's request until the monotonic clock reaches `end`."""
    # Hundreds of runnable threads would otherwise take the CPU from the servers and the light users, as no remote client can.
    os.nice(19)
    tls = user.tls()

    def repeat(request: Request) -> Outcomes:
        connection, outcomes = Connection(user, tls), Outcomes()
        time.sleep(random.uniform(0, BACKOFF[1]))
        while time.monotonic() < end:
            kind, response = request(connection)
            outcomes[kind, response.outcome] += 1
            if not response.is_success:
                time.sleep(random.uniform(*BACKOFF))
        connection.close()
        return outcomes

    with ThreadPoolExecutor(len(clients)) as pool:
        return sum(pool.map(repeat, clients), Outcomes())
