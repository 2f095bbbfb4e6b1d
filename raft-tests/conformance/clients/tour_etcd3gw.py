"""The tour with etcd3gw, which uses only the JSON gateway. One client talks to the leader and one to a follower."""

import os
import queue
import subprocess
import threading
import time

import etcd3gw
from etcd3gw.exceptions import ConnectionFailedError, Etcd3Exception

PREFIX = "etcd3gw/"


def connect(endpoint):
    host, port = endpoint.split(":")
    return etcd3gw.client(host=host, port=int(port), timeout=10)


def is_leader(client):
    status = client.status()
    return status.get("leader") == status["header"]["member_id"]


def retry(write):
    """Repeats an idempotent write while the cluster has no leader."""
    for _ in range(100):
        try:
            return write()
        except ConnectionFailedError:
            time.sleep(0.1)
    return write()


def error_of(call):
    try:
        call()
    except Etcd3Exception as error:
        return error
    raise AssertionError("the call succeeded")


clients = sorted(map(connect, os.environ["ENDPOINTS"].split(",")), key=is_leader)
follower, leader = clients[0], clients[-1]
assert len(follower.members()) == 3

leader.put(PREFIX + "a", "1")
assert follower.get(PREFIX + "a") == [b"1"]
assert follower.create(PREFIX + "b", "2") and not follower.create(PREFIX + "b", "3")
assert follower.replace(PREFIX + "b", "2", "4")
assert [value for value, _ in follower.get_prefix(PREFIX, sort_order="descend")] == [b"4", b"1"]

lease = follower.lease(60)
follower.put(PREFIX + "leased", "x", lease=lease)
assert lease.refresh() == 60 and lease.keys() == [b"etcd3gw/leased"]
lock = follower.lock("tour", ttl=60)
assert lock.acquire() and not leader.lock("tour").acquire()

events, cancel = follower.watch_prefix(PREFIX + "w")
received = queue.Queue()
threading.Thread(target=lambda: [received.put(event) for event in events], daemon=True).start()
try:
    # etcd3gw expects each message in one HTTP chunk, however large it is.
    large = b"v" * 1_000_000
    leader.put(PREFIX + "w1", large)
    subprocess.run(os.environ["KILL_LEADER"], shell=True, check=True, stdout=subprocess.DEVNULL)
    assert isinstance(error_of(leader.status), ConnectionFailedError)
    retry(lambda: follower.delete(PREFIX + "w1"))
    assert received.get(timeout=30)["kv"]["value"] == large
    assert received.get(timeout=30)["type"] == "DELETE"
finally:
    cancel()

assert lease.refresh() == 60 and lock.is_acquired() and lock.release()
lease.revoke()
assert follower.get(PREFIX + "leased") == [] and lease.ttl() == -1

revision = int(follower.status()["header"]["revision"])
follower.post(follower.get_url("/kv/compaction"), json={"revision": revision})
assert "has been compacted" in error_of(lambda: follower.get(PREFIX + "a", revision=revision - 1)).detail_text
assert follower.delete_prefix(PREFIX)
