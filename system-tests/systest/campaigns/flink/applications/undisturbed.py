"""Parts of the campaign that check P10 and P5 with a JVM service beside the application.

RESTARTS and OUTAGE_SECONDS set the size. OTHER_BUILD is the metastored to upgrade to.
"""
import os
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from systest.campaigns.flink.applications.cluster import NODES, REPLICAS, ApplicationCluster
from systest.campaigns.flink.applications.fixture import ApplicationFixture
from systest.harness.beat import BeatService
from systest.harness.checks import check, check_quietly, until
from systest.harness.processes import jvms, run_quietly

LEASE_SECONDS = 15


def start_service(fixture: ApplicationFixture, name: str) -> BeatService:
    return BeatService(fixture.tally, fixture.scratch / "Beat.jar", fixture.shared, name)


@contextmanager
def nothing_restarts(fixture: ApplicationFixture, what: str) -> Iterator[None]:
    service = start_service(fixture, what.replace(" ", "-"))
    processes, starts = fixture.processes(), len(fixture.tally.starts())
    pids = [jvms(job) for job, _ in processes]
    yield
    fixture.tally.checkpoints_again(within=120)
    service.await_beat()
    check_quietly("the service has one attempt", {number for number, _ in service.beats()} == {1}, service.file)
    check_quietly("Flink's processes stay", [jvms(job) for job, _ in fixture.processes()] == pids, pids)
    check(f"no job was restarted by {what}", len(fixture.tally.starts()) == starts, fixture.tally.starts())
    service.stop()


def restart(cluster: ApplicationCluster, name: str, how: signal.Signals) -> None:
    cluster.hosts[name].stop(how, within=30)
    cluster.start(name)


def roll(cluster: ApplicationCluster, how: signal.Signals) -> None:
    for name in [*REPLICAS, "dispatcher-1", *NODES]:
        restart(cluster, name, how)
        until(f"{name} serves", lambda name=name: cluster.is_ready(name))


def restarts(fixture: ApplicationFixture) -> None:
    rounds = int(os.environ.get("RESTARTS", "20"))
    with nothing_restarts(fixture, f"{rounds} rolling restarts"):
        for number in range(rounds):
            roll(fixture.cluster, (signal.SIGUSR2, signal.SIGKILL)[number % 2])


def rolling_upgrade(fixture: ApplicationFixture) -> None:
    cluster = fixture.cluster
    with nothing_restarts(fixture, "a rolling upgrade"):
        program = shutil.copy(os.environ.get("OTHER_BUILD", cluster.metastored), fixture.scratch / "metastored-next")
        for host in cluster.hosts.values():
            host.command[0] = program
        roll(cluster, signal.SIGUSR2)


def lose_quorum(fixture: ApplicationFixture, seconds: float) -> None:
    """Meanwhile, the JobManager's node and the dispatcher restart."""
    cluster, node, down = fixture.cluster, fixture.processes()[0][1], list(REPLICAS)[:2]
    for name in down:
        cluster.kill(name)
    for name in (node, "dispatcher-1"):
        time.sleep(seconds / 3)
        restart(cluster, name, signal.SIGKILL)
    time.sleep(seconds / 3)
    for name in down:
        cluster.start(name)
    until("the cluster serves", lambda: all(map(cluster.is_ready, cluster.hosts)))


def outage(fixture: ApplicationFixture) -> None:
    seconds = int(os.environ.get("OUTAGE_SECONDS", "600"))
    with nothing_restarts(fixture, f"{seconds} s without a quorum"):
        lose_quorum(fixture, seconds)


def briefly(fixture: ApplicationFixture) -> None:
    """The short form of restarts and outage. The outage is longer than the lease of a node and that of the JobManager."""
    with nothing_restarts(fixture, "a rolling restart and an outage"):
        roll(fixture.cluster, signal.SIGUSR2)
        lose_quorum(fixture, 2 * LEASE_SECONDS)


def cut_from_store(fixture: ApplicationFixture) -> None:
    """The store keeps its quorum and expires every lease, but no other process reaches it."""
    rules = [("priority", "10", "ipproto", "tcp", "dport", port, "blackhole") for port in REPLICAS.values()]
    run_quietly("ip", "rule", "add", "priority", "100", "table", "local")
    run_quietly("ip", "rule", "del", "priority", "0")
    with nothing_restarts(fixture, "a partition from the store"):
        for rule in rules:
            run_quietly("ip", "rule", "add", *rule)
        time.sleep(4 * LEASE_SECONDS)
        for rule in rules:
            run_quietly("ip", "rule", "del", *rule)
        until("the cluster serves", lambda: all(map(fixture.cluster.is_ready, fixture.cluster.hosts)))


def kill_host(cluster: ApplicationCluster, name: str) -> None:
    """Kills every process in a node's network namespace, so that no supervisor can release its lease."""
    cluster.hosts[name].cut()
    network = os.readlink(f"/proc/{cluster.hosts[name].init}/ns/net")
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "ns/net") == network and int(process.name) != cluster.hosts[name].init:
                os.kill(int(process.name), signal.SIGKILL)
    cluster.hosts[name].process.wait()


def lost_nodes(fixture: ApplicationFixture) -> None:
    cluster, service = fixture.cluster, start_service(fixture, "lost")
    for attempt, is_dead in ((2, False), (3, True)):
        node, began = service.node(), time.time()
        kill_host(cluster, node) if is_dead else cluster.hosts[node].cut()
        seconds = service.moves(attempt) - began
        print(f"ok: the job of a node that is {'dead' if is_dead else 'cut off'} runs elsewhere after {seconds:.1f} s", flush=True)
        fixture.tally.checkpoints_again(within=180)
        cluster.hosts[node].cut(False)
        if is_dead:
            cluster.start(node)
        until("the node is back", lambda node=node: cluster.is_ready(node))
    fixture.tally.check_recoveries()
    service.stop()


def rolling_reboot(fixture: ApplicationFixture) -> None:
    """The nodes that wait for their reboot are cordoned, so the application moves once, to the one that has had its own."""
    tally, used = fixture.tally, [node for _, node in fixture.processes()]
    spare = next(node for node in NODES if node not in used)
    waiting, starts = [node for node in NODES if node != spare], len(tally.starts())
    tally.ok("node", "cordon", *waiting)
    time.sleep(3)
    check("a cordon moves nothing", [node for _, node in fixture.processes()] == used and len(tally.starts()) == starts)
    for node in sorted(waiting, key=lambda node: node not in used):
        tally.ok("node", "drain", node)
        fixture.recovers(starts)
        restart(fixture.cluster, node, signal.SIGTERM)
        until(f"{node} serves", lambda node=node: fixture.cluster.is_ready(node))
        tally.ok("node", "uncordon", node)
    tally.check_recoveries()
    check("a rolling reboot moves the application once", len(tally.starts()) == starts + 1, tally.starts())
    logs = "".join((fixture.scratch / f"{node}.log").read_text() for node in waiting)
    check("after a checkpoint", "took a checkpoint before the process moves" in logs)


PARTS = (briefly, restarts, rolling_upgrade, outage, cut_from_store, rolling_reboot, lost_nodes)
