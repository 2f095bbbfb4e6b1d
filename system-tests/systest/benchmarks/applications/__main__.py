"""Applications on our nodes beside ones that are started by hand.

    python3 -m systest.benchmarks.applications FLINK_HOME METASTORED DIR ROUNDS [PART]...

The parts are starts, kills, upgrades, drains, power_cuts, job_manager_power_cuts, large_state and those of efficiency.py. Our
cluster is secured, and Prometheus scrapes it.

The sides run the same job with the installation's own configuration, in turn. For the kills, the cluster
that is started by hand has ZooKeeper, a standby JobManager and a spare TaskManager. It runs with Flink's timeouts, and also with
ours.
"""
import signal
import sys
import time
from contextlib import ExitStack
from functools import partial

from systest.benchmarks.applications import efficiency
from systest.benchmarks.applications.sides import SIDES, Bench, ByHand, OnNodes, recovery
from systest.harness.checks import until
from systest.harness.processes import ancestors, free_port, send
from systest.harness.services import Minio

LARGE_STATE_MIB = 2048
# The timeouts are the lease of our nodes.
TUNED = {
    "heartbeat.interval": 1000, "heartbeat.timeout": 15000, "high-availability.zookeeper.client.session-timeout": 15000,
    "restart-strategy.type": "exponential-delay", "restart-strategy.exponential-delay.initial-backoff": "100ms",
}


def starts(bench: Bench, _stack: ExitStack) -> None:
    for number, side in ((number, side) for number in bench.rounds for side in SIDES):
        tally, began = bench.tally(f"{side}-{number}"), time.time()
        with ExitStack() as running:
            bench.start(running, side, tally, ["wide-fast"])
            first = until("a checkpoint", lambda tally=tally: next((it for it in tally.lines() if it.event == "complete"), None))
            bench.figures["first checkpoint, s"][side].append(first.millis / 1000 - began)


def kills(bench: Bench, _stack: ExitStack) -> None:
    """One cluster runs at a time, because the checkpoints of four would leave no CPU for a recovery."""
    for side, has_standby in (("ours", True), ("hand", True), ("ours", False), ("tuned", True)):
        with ExitStack() as running:
            tally = bench.tally(side if has_standby else "alone")
            if side == "ours":
                cluster: OnNodes | ByHand = OnNodes(running, bench.cluster, tally, ["v1"], None, **({"standby": 1} if has_standby else {}))
            else:
                settings = bench.with_zookeeper(running, side) | (TUNED if side == "tuned" else {})
                cluster = ByHand(running, bench.home, tally, ["v1"], settings)
            tally.checkpoints_again(within=180)
            for name in ["JobManager", "TaskManager"] * len(bench.rounds):
                alone, spared = f"{name} killed, s", f"{name} killed, with a standby, s"
                bench.kill(spared if has_standby else alone, side, cluster, name.lower())
                if side != "ours":
                    bench.figures[alone][side] = bench.figures[spared][side]


def drains(bench: Bench, _stack: ExitStack) -> None:
    """By hand, the TaskManager gets SIGTERM, and its replacement starts at the same time."""
    for number, side in ((number, side) for number in bench.rounds for side in SIDES):
        with ExitStack() as running:
            tally = bench.tally(f"drained-{side}-{number}")
            cluster = bench.start(running, side, tally, ["v1"])
            tally.checkpoints_again()
            if isinstance(cluster, OnNodes):
                node = cluster.describe()["taskManagers"][0]["node"]
                running.callback(tally.ok, "node", "drain", node, "--cancel")
                tally.ok("node", "drain", node)
            else:
                send(signal.SIGTERM, cluster.process_ids()["taskmanager"])
                cluster.start("taskmanager")
            until("the job runs again", lambda tally=tally: len(tally.starts()) > 1)
            tally.checkpoints_again()
            tally.check_recoveries()
            pauses = [(after.millis - before.millis) / 1000 for before, after in tally.handovers()]
            bench.figures["pause of a drain, s"][side].append(sum(pauses))


def power_cuts(bench: Bench, _stack: ExitStack) -> None:
    """All processes of the busy TaskManager's host get SIGSTOP. As without power, they send nothing and close no connection."""
    for number, side in ((number, side) for number in bench.rounds for side in (*SIDES, "tuned")):
        with ExitStack() as running:
            tally = bench.tally(f"cut-{side}-{number}")
            if side == "ours":
                cluster: OnNodes | ByHand = OnNodes(running, bench.cluster, tally, ["v1"], {"jobmanager.standby": "false"}, standby=1)
            else:
                cluster = ByHand(running, bench.home, tally, ["v1"], TUNED if side == "tuned" else {})
            tally.checkpoints_again()
            process = cluster.victim("taskmanager")
            host = [process, *(ancestors(process) if side == "ours" else [])]
            running.callback(send, signal.SIGCONT, host)
            running.callback(send, signal.SIGKILL, [process])
            seconds = recovery(side, cluster, partial(send, signal.SIGSTOP, host))
            bench.figures["the host of a TaskManager loses power, with a standby, s"][side].append(seconds)


def job_manager_power_cuts(bench: Bench, _stack: ExitStack) -> None:
    """Like `power_cuts`, for the JobManager's host. Each side has a standby JobManager, and its TaskManager on another host."""
    for number, side in ((number, side) for number in bench.rounds for side in (*SIDES, "tuned")):
        with ExitStack() as running:
            tally = bench.tally(f"leader-cut-{side}-{number}")
            if side == "ours":
                cluster: OnNodes | ByHand = OnNodes(running, bench.cluster, tally, ["v1"], None, standby=1)
            else:
                settings = bench.with_zookeeper(running, tally.name) | (TUNED if side == "tuned" else {})
                cluster = ByHand(running, bench.home, tally, ["v1"], settings)
            tally.checkpoints_again(within=180)
            process = cluster.victim("jobmanager")
            host = [process, *(ancestors(process) if side == "ours" else [])]
            running.callback(send, signal.SIGCONT, host)
            running.callback(send, signal.SIGKILL, [process])
            seconds = recovery(side, cluster, partial(send, signal.SIGSTOP, host))
            tally.check_recoveries()
            bench.figures["the host of the JobManager loses power, with a standby, s"][side].append(seconds)


def upgrades(bench: Bench, stack: ExitStack) -> None:
    tallies = {side: bench.tally(f"upgraded-{side}") for side in SIDES}
    OnNodes(stack, bench.cluster, tallies["ours"], ["v1"])
    hand = ByHand(stack, bench.home, tallies["hand"], ["v1"], {"rest.bind-port": free_port()})
    for tally in tallies.values():
        tally.checkpoints_again()
    # Only a healthy job is upgraded with an early start.
    tallies["ours"].ok("deployment", "apply", "-f", tallies["ours"].yaml, "--wait")
    for _ in bench.rounds:
        tallies["ours"].ok("deployment", "restart", tallies["ours"].name, "--wait")
        settings = {"execution.savepoint.path": hand.stop(), "rest.bind-port": free_port()}
        for kind in list(hand.processes):
            hand.end(hand.processes.pop(kind)[0][0])
        hand = ByHand(stack, bench.home, tallies["hand"], ["v1"], settings)
        tallies["hand"].checkpoints_again()
    for side, tally in tallies.items():
        tally.check_exact()
        bench.figures["pause of an upgrade, s"][side] = [(after.millis - before.millis) / 1000 for before, after in tally.handovers()]


def large_state(bench: Bench, stack: ExitStack) -> None:
    minio, args = Minio(stack, bench.scratch), ["wide-1", "5000", str(LARGE_STATE_MIB)]
    settings = minio.install(bench.home) | {"state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true"}
    # MinIO shares the disk and the CPUs, and the default is 5 s.
    settings["s3.socket-timeout"] = "2m"
    for side in SIDES:
        with ExitStack() as running:
            tally = bench.tally(f"large-{side}")
            tally.checkpoints = f"s3://{minio.BUCKET}/{side}"
            restores = tally.file.with_suffix(".txt.ballast")
            restores.touch()
            restores.chmod(0o666)
            if side == "ours":
                cluster: OnNodes | ByHand = OnNodes(running, bench.cluster, tally, args, settings)
            else:
                cluster = ByHand(running, bench.home, tally, args, settings | bench.with_zookeeper(running, "large"))
            is_full = lambda tally=tally: any(it.event == "complete" and it.count > LARGE_STATE_MIB * 4 for it in tally.lines())
            until("the state is full", is_full, within=900)
            for _ in bench.rounds:
                starts = lambda restores=restores: [int(it) for it in restores.read_text().split()]
                bench.kill("TaskManager killed with 2 GiB of state in MinIO, s", side, cluster, "taskmanager", starts)
            tally.check_recoveries()


def main() -> None:
    parts = {part.__name__: part for part in (starts, kills, upgrades, drains, power_cuts, job_manager_power_cuts, large_state)}
    parts |= efficiency.PARTS
    with ExitStack() as stack:
        bench = Bench(stack, int(sys.argv[4]))
        stack.callback(bench.report)
        for name in sys.argv[5:] or parts:
            with ExitStack() as running:
                parts[name](bench, running)


if __name__ == "__main__":
    main()
