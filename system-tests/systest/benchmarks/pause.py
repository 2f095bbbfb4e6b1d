"""Measures the pause in processing during an upgrade.

    python3 -m systest.benchmarks.pause FLINK_HOME METASTORED DIR ROUNDS

The pause lasts from the old job's last record to the new job's first. Each round upgrades with `bin/flink stop` and
`bin/flink run -s`, then with a deployment for each place where main() can run. All use one Flink cluster.
"""
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from systest.harness.flink import compile_jobs
from systest.harness.paths import make_empty, path_arguments
from systest.harness.session import SessionCluster
from systest.harness.standalone import Standalone
from systest.harness.tally import Tally


def by_hand(flink: SessionCluster, tally: Tally) -> Iterator[None]:
    """Yields after each start."""
    def client(*args: str | Path) -> str:
        command = [flink.home / "bin/flink", args[0], "-m", flink.url.removeprefix("http://"), *args[1:]]
        return subprocess.run(command, env=flink.environment, capture_output=True, text=True, check=True).stdout.split()[-1]

    state: list[str] = []
    while True:
        job = client("run", "-d", f"-Dexecution.checkpointing.dir={tally.checkpoints}", *state, tally.jar, tally.file, "v")
        tally.processes("v")
        yield
        state = ["-s", client("stop", job)]


def deployed(tally: Tally) -> Iterator[None]:
    tally.ok(*tally.write("v"), "--wait")
    while True:
        yield
        tally.ok("deployment", "restart", tally.name, "--wait")


def main() -> None:
    home, program, scratch = path_arguments()
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        with_client = Standalone(stack, program, flink, scratch, {"engine.flink.home": home}).admin_command
        without = Standalone(stack, program, flink, scratch / "without", {}).admin_command
        commands = {"by-hand": with_client, "flink-client": with_client, "jobmanager": without}
        tallies = [Tally(command, jars["Tally"], name) for name, command in commands.items()]
        upgraders = [by_hand(flink, tallies[0]), *map(deployed, tallies[1:])]
        for _ in range(int(sys.argv[4]) + 1):
            for upgrader in upgraders:
                next(upgrader)
        pauses = [[after.millis - before.millis for before, after in tally.handovers()] for tally in tallies]
        for tally, own in zip(tallies, pauses, strict=True):
            tally.check_exact()
            ratio = statistics.median(own) / statistics.median(pauses[0])
            print(f"| {tally.name} | {statistics.median(own):.0f} ms | {ratio:.2f} | {own} |")


if __name__ == "__main__":
    main()
