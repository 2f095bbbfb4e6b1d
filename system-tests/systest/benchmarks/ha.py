"""Flink's failover on our store beside ZooKeeper.

    python3 -m systest.benchmarks.ha FLINK_HOME METASTORED DIR ROUNDS

Three clusters run one job each. Each round kills the leading JobManager of one cluster after the other, and measures the
time until the job processes its first record again. Then the servers of both stores are killed and restarted.
"""
import random
import statistics
import sys
import time
from contextlib import ExitStack

from systest.harness.checks import until
from systest.harness.cluster import Cluster
from systest.harness.high_availability import Ensemble, Replicas, disturb, prepare, restart, start_flink, submit
from systest.harness.paths import path_arguments
from systest.harness.session import SessionCluster
from systest.harness.tally import Tally

TUNED = {
    "high-availability.zookeeper.client.session-timeout": "8 s",
    "high-availability.zookeeper.client.connection-timeout": "8 s",
    "high-availability.zookeeper.client.tolerate-suspended-connections": "true",
}


def failover(flink: SessionCluster, tally: Tally) -> float:
    # A random time between two renewals.
    time.sleep(random.random() * 3)
    leader, starts, killed = flink.leader(), len(tally.starts()), time.time()
    flink.kill(leader)
    resumed = until("the job runs again", lambda: next(iter(tally.starts()[starts:]), None), within=180)
    restart(flink, leader)
    tally.checkpoints_again()
    return round(resumed.millis / 1000 - killed, 1)


def main() -> None:
    original, program, scratch = path_arguments()
    home, settings, jar = prepare(original, scratch)
    with ExitStack() as stack:
        store = Cluster(stack, program, scratch, replicas=3, dispatchers=0, nodes=0,
                        unsecured="it is compared with a ZooKeeper without TLS")
        ensemble = Ensemble(stack, scratch / "zookeeper")
        systems = {
            "metastore": settings | {"high-availability.metastore.endpoints": ",".join(store.endpoints)},
            "zookeeper-default": ensemble.settings("plain", scratch / "ha"),
            "zookeeper-tuned": ensemble.settings("tuned", scratch / "ha") | TUNED,
        }
        clusters = [(start_flink(stack, home, scratch / name, it), Tally([], jar, name)) for name, it in systems.items()]
        tallies = [tally for _, tally in clusters]
        for cluster in clusters:
            submit(*cluster)
        rounds = [[failover(*cluster) for cluster in clusters] for _ in range(int(sys.argv[4]))]
        restarts = disturb(Replicas(store), tallies[:1]) + disturb(ensemble, tallies[1:])
        print("| system | failover, s | ratio | rounds | job restarts: 20 leader kills | rolling restart |", "|---" * 6 + "|", sep="\n")
        medians = [statistics.median(own) for own in zip(*rounds, strict=True)]
        for tally, median, own, counts in zip(tallies, medians, zip(*rounds, strict=True), restarts, strict=True):
            tally.check_recoveries()
            print(f"| {tally.name} | {median:.1f} | {median / medians[1]:.2f} | {own} | {counts[0]} | {counts[1]} |")


if __name__ == "__main__":
    main()
