"""Checks that a job never runs twice at once, and that it moves or stays as promised, under the faults of faults.py.

The faults are shuffled and divided among several clusters, which run side by side because they mostly wait.
"""
import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from systest.campaigns.fencing import faults
from systest.campaigns.fencing.cluster import FencingCluster, Job, OverlapError
from systest.harness.namespaces import leave_the_host_network
from systest.harness.own_faults import check_logs

CLUSTERS = 5
OVERLAP_EXIT = 9


def inject(binaries: Path, names: list[str]) -> None:
    """Injects these faults into one cluster. After a failure, its directory stays."""
    leave_the_host_network()
    scratch = Path(tempfile.mkdtemp(prefix="metastore-fencing-"))
    scratch.chmod(0o755)
    cluster = FencingCluster(binaries, scratch)
    print(f"in {scratch}: --faults {' '.join(names)}", flush=True)
    try:
        cluster.start()
        for number, name in enumerate(names):
            cluster.await_nodes()
            job = Job(cluster, f"{name}-{number}", is_kept=name in faults.KEPT)
            faults.ALL[name](cluster, job)
            job.end()
            job.await_success()
            print(f"ok: {name}", flush=True)
    except OverlapError as overlap:
        print(f"overlap: {overlap}", flush=True)
        sys.exit(OVERLAP_EXIT)
    finally:
        cluster.turn_off()
    check_logs(scratch.glob("*.log"), ["No space left on device"])
    shutil.rmtree(scratch)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="directory with metastored and metactl")
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault is injected")
    parser.add_argument("--seed", type=int, default=int(os.environ.get("FENCING_SEED", "1")))
    parser.add_argument("--faults", nargs="+", choices=faults.ALL, help="inject only these, in this order, into one cluster")
    parser.add_argument("--expect-overlaps", action="store_true", help="check the checker, with the binaries of version 0.2.0")
    args = parser.parse_args()
    if args.faults:
        inject(args.binaries.resolve(), args.faults)
        return
    names = list(faults.OVERLAPS) if args.expect_overlaps else list(faults.ALL) * args.rounds
    random.Random(args.seed).shuffle(names)
    shares = [names[first::CLUSTERS] for first in range(min(CLUSTERS, len(names)))]
    running = [subprocess.Popen([sys.executable, "-m", __package__, args.binaries, "--faults", *share]) for share in shares]
    expected = OVERLAP_EXIT if args.expect_overlaps else 0
    failed = sum(process.wait() != expected for process in running)
    print(f"fencing: {len(running) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
