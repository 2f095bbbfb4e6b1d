"""Records what a node reads of each kind of job, for the tests of the autoscaler and its model.

    python3 -m systest.benchmarks.autoscaling_recordings FLINK_HOME METASTORED DIR [KIND]...

It writes crates/domain/records/testdata/readings/KIND.jsonl. Each line is `[PHASE, READING]`. The jobs keep a parallelism of 2, with
which they can process 40 records a second.
"""
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, NamedTuple

from systest.harness.autoscaled import Autoscaled, AutoscalingFixture
from systest.harness.paths import ROOT, path_arguments

RECORDINGS = ROOT / "crates/domain/records/testdata/readings"


class LoadPhase(NamedTuple):
    """A file of its name exists meanwhile, by which the job's database knows its state."""

    name: str
    rate: int
    seconds: int


# Health judges a lag over three minutes.
HEALTHY = LoadPhase("healthy", 20, 240)
OVERLOADED = LoadPhase("overloaded", 60, 150)
PHASES = {
    "sink": [HEALTHY, LoadPhase("limited", 30, 150), LoadPhase("down", 30, 100)],
    "quota": [HEALTHY, OVERLOADED],
    "lookups": [HEALTHY, OVERLOADED],
    "windows": [HEALTHY, OVERLOADED],
    "timers": [HEALTHY, OVERLOADED],
    "bounded": [HEALTHY],
}


def without_defaults(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_defaults(part) for key, part in value.items() if part not in (None, []) and part is not False}
    return [without_defaults(part) for part in value] if isinstance(value, list) else value


def record(fixture: AutoscalingFixture, kind: str) -> None:
    # An input that has ended runs until the next checkpoint.
    config = {"execution.checkpointing.interval": "1 h", "execution.checkpointing.min-pause": "1 h"} if kind == "bounded" else {}
    job = Autoscaled(fixture, kind, 2, slots_each=4, kind=kind, config=config, mode="recommend")
    # The source reports its lag once it has read a record.
    job.set_rate(1)
    job.lag()
    sign, lines = f"sampled the job job={job.get('')['job']} reading=", []
    with open(fixture.testbed.cluster.dir / "jobmaster-1.log") as log:
        log.read()
        for phase in PHASES[kind]:
            (job.directory / phase.name).touch()
            job.set_rate(phase.rate)
            time.sleep(phase.seconds)
            (job.directory / phase.name).unlink()
            readings = [json.loads(line.partition(sign)[2]) for line in log if sign in line]
            lines += [json.dumps([phase.name, without_defaults(reading)], separators=(",", ":")) for reading in readings]
    (RECORDINGS / f"{kind}.jsonl").write_text("\n".join(lines) + "\n")
    print(f"ok: {len(lines)} readings of {kind}", flush=True)
    job.set_rate(0)
    job.deployment.ok("deployment", "delete", "--force", kind)


def main() -> None:
    home, program, scratch = path_arguments()
    with ExitStack() as stack, ThreadPoolExecutor(3) as lanes:
        fixture = AutoscalingFixture(stack, home, program, scratch, "application", slots=48)
        list(lanes.map(lambda kind: record(fixture, kind), sys.argv[4:] or PHASES))


if __name__ == "__main__":
    main()
