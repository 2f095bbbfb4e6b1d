"""Submits runs with JARs and files through one address, while hosts are lost for good or are odd, or processes restart."""
import argparse
import os
import random
import shutil
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from systest.campaigns.submissions import odd_hosts, rounds
from systest.harness.namespaces import leave_the_host_network
from systest.harness.own_faults import check_logs

ROUNDS: dict[str, Callable[[rounds.Setting], None]] = {
    "zone": rounds.lose_zone,
    "hosts": rounds.lose_two_hosts,
    "haproxy": partial(rounds.restart_behind, "haproxy"),
    "nginx": partial(rounds.restart_behind, "nginx"),
    "odd": partial(odd_hosts.run, False),
    "upgrade": rounds.upgrade,
    "odd-mixed": partial(odd_hosts.run, True),
}
NEED_EARLIER = ("upgrade", "odd-mixed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="directory with metastored and metactl")
    parser.add_argument("--earlier", type=Path, help="the same of the release to upgrade from")
    parser.add_argument("--flink", type=Path, help="an installation of Flink, for the rounds odd and odd-mixed")
    parser.add_argument("--rounds", nargs="+", choices=ROUNDS, help="default: all, but upgrade and odd-mixed only with --earlier")
    parser.add_argument("--seed", type=int, default=int(os.environ.get("SUBMISSIONS_SEED", "1")), help="selects the zone and the hosts")
    args = parser.parse_args()
    leave_the_host_network()
    for name in args.rounds or [name for name in ROUNDS if name not in NEED_EARLIER or args.earlier]:
        scratch = Path(tempfile.mkdtemp(prefix="metastore-submissions-"))
        scratch.chmod(0o755)
        print(f"round {name} in {scratch}, which stays after a failure", flush=True)
        with ExitStack() as stack:
            earlier = args.earlier and args.earlier.resolve()
            ROUNDS[name](rounds.Setting(stack, scratch, args.binaries.resolve(), random.Random(args.seed), earlier, args.flink))
        check_logs(scratch.glob("*.log"))
        shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
