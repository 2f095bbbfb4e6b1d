"""Two instances of Patroni's etcd3 client pass on its leader key, while the store's leader is killed. No PostgreSQL runs."""

import os
import subprocess
import time

from patroni.dcs import get_dcs


def connect(name):
    hosts = {"hosts": os.environ["ENDPOINTS"]}
    return get_dcs({"scope": "tour", "name": name, "ttl": 60, "loop_wait": 1, "retry_timeout": 20, "etcd3": hosts})


def wait_for(dcs, condition):
    """Patroni reads from a cache that only its watch keeps up to date."""
    deadline = time.monotonic() + 30
    while not condition(cluster := dcs.get_cluster()):
        assert time.monotonic() < deadline, cluster
        time.sleep(0.1)
    return cluster


def leader_of(cluster):
    return cluster.leader and cluster.leader.name


one, two = connect("one"), connect("two")
assert one.initialize(sysid="1") and not two.initialize(sysid="2")
assert one.touch_member({"state": "running"}) and two.touch_member({"state": "running"})
assert one.attempt_to_acquire_leader() and not two.attempt_to_acquire_leader()
wait_for(two, lambda cluster: leader_of(cluster) == "one" and len(cluster.members) == 2)

subprocess.run(os.environ["KILL_LEADER"], shell=True, check=True, stdout=subprocess.DEVNULL)
assert one.update_leader(wait_for(one, leader_of), 100)
wait_for(two, lambda cluster: leader_of(cluster) == "one" and cluster.status.last_lsn == 100)

assert one.delete_leader(one.get_cluster().leader)
wait_for(two, lambda cluster: not leader_of(cluster))
assert two.attempt_to_acquire_leader()
wait_for(one, lambda cluster: leader_of(cluster) == "two")
assert two.delete_cluster()
