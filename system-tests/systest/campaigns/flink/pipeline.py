"""Checks that a Kafka pipeline has exact output through upgrades, rollbacks, kills and a restore of the store.

    python3 -m systest.campaigns.flink.pipeline FLINK_HOME METASTORED DIR [STEP]...

It deploys jobs/kafka/Pipeline.java as an application, with RocksDB and its state in MinIO. The steps are backup, upgrade,
failed_upgrade, rollback, kills and restore; the default is all. A consumer of committed records must have read every input record
once, in order, and with the right count.
"""
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.deployment import Deployment
from systest.harness.flink import build_job, line_of
from systest.harness.maven import KAFKA_CONNECTOR, fetch_jar
from systest.harness.paths import JOB_SOURCES, path_arguments
from systest.harness.processes import Command, launch
from systest.harness.services import JAVA, Kafka
from systest.harness.testbed import Testbed

KEYS = 8
SOURCES = JOB_SOURCES / "kafka"
WITHIN = 300
CONFIG = {
    "state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true", "execution.checkpointing.interval": "2 s",
    "taskmanager.numberOfTaskSlots": 2,
    # These JVMs end before the optimizing compiler pays off.
    "env.java.opts.jobmanager": "-XX:TieredStopAtLevel=1", "env.java.opts.taskmanager": "-XX:TieredStopAtLevel=1",
}


class Pipeline:
    def __init__(self, stack: ExitStack, home: Path, program: Path, scratch: Path, nodes: int = 1) -> None:
        self.connector = [fetch_jar(artifact) for artifact in KAFKA_CONNECTOR[line_of(home)]]
        self.testbed = Testbed(stack, home, program, scratch, "application", "s3", nodes=nodes)
        self.kafka = Kafka(stack, scratch)
        self.output = scratch / "output.txt"
        traffic = [str(SOURCES / "Traffic.java"), self.kafka.address, str(KEYS), str(self.output)]
        self.traffic = launch(stack, [*JAVA, "-cp", self.kafka.class_path, *traffic], scratch / "traffic.log")
        jar = build_job(home, scratch, [SOURCES / "Pipeline.java"], self.connector)
        self.deployment = Deployment(self.testbed.cluster.admin_command, jar, "pipeline")
        self.deployment.timeout = WITHIN
        self.version = self.backed_up_version = "v1"
        until("the topics exist", self.output.exists, WITHIN)

    def write(self, version: str, parallelism: int = 1) -> Command:
        config = CONFIG | ({"restart-strategy.type": "none"} if version == "broken" else {})
        return self.deployment.write_file({
            "mode": "application", "classpath": [str(jar) for jar in self.connector], "args": [self.kafka.address, version],
            "parallelism": parallelism, "config": config,
        })

    def verify(self) -> dict[str, tuple[int, int, str]]:
        """Checks the whole output. Returns the sequence number, the input's time and the version of each key's last record."""
        check_quietly("the producer and the consumer run", self.traffic.poll() is None, self.output.with_name("traffic.log"))
        last: dict[str, tuple[int, int, str]] = {}
        # The last line may be incomplete.
        for number, line in enumerate(self.output.read_text().split("\n")[:-1], 1):
            key, sequence, millis, count, version = line.split()
            expected = last[key][0] + 1 if key in last else 1
            where = f"line {number} of {self.output} is '{line}', and the key's next number is {expected}"
            check_quietly("no record is lost or repeated", int(sequence) == expected, where)
            check_quietly("the keyed state is exact", int(count) == expected, where)
            check_quietly("a failed generation commits nothing", version != "broken", where)
            last[key] = (expected, int(millis), version)
        return last

    def check_output(self, after: str) -> None:
        """Waits until the current version has committed, for each key, a record that is produced from now on."""
        began = time.time()

        def has_caught_up() -> bool:
            last = self.verify().values()
            return len(last) == KEYS and all(millis > began * 1000 and version == self.version for _, millis, version in last)

        until(f"{self.version} commits new records after {after}", has_caught_up, WITHIN)
        until("the deployment is running", lambda: self.deployment.describe()["status"] == "RUNNING", WITHIN)
        print(f"ok: {sum(record[0] for record in self.verify().values())} records are exact after {after}", flush=True)


def backup(pipeline: Pipeline) -> None:
    pipeline.testbed.back_up(pipeline.deployment)
    pipeline.backed_up_version = pipeline.version


def upgrade(pipeline: Pipeline) -> None:
    pipeline.version = "v2"
    pipeline.deployment.ok(*pipeline.write("v2", parallelism=2), "--wait")
    pipeline.check_output("an upgrade that doubles the parallelism")


def failed_upgrade(pipeline: Pipeline) -> None:
    code, output = pipeline.deployment.ctl(*pipeline.write("broken", parallelism=2), "--wait")
    check_quietly("the broken generation fails", code == 10, output)
    pipeline.check_output("the automatic rollback of a failed generation")


def rollback(pipeline: Pipeline) -> None:
    pipeline.version = "v1"
    pipeline.deployment.ok("deployment", "rollback", pipeline.deployment.name, "--to", "1", "--wait")
    pipeline.check_output("deployment rollback")


def kills(pipeline: Pipeline) -> None:
    for victim in ("jobmanager", "taskmanager", "node"):
        pipeline.testbed.kill(victim, pipeline.deployment)
        pipeline.check_output(f"a kill of the {victim}")
    pipeline.version = "v3"
    pipeline.deployment.ok(*pipeline.write("v3"))
    pipeline.testbed.kill("dispatcher", pipeline.deployment)
    pipeline.check_output("a kill of the dispatcher during an upgrade")


def restore(pipeline: Pipeline) -> None:
    """Expects the backup's generation with the newest state. Flink has deleted the checkpoint that the backup names."""
    pipeline.check_output("another checkpoint")
    pipeline.version = pipeline.backed_up_version
    pipeline.testbed.restore(pipeline.deployment)
    pipeline.check_output("a restore of the store")


def main() -> None:
    steps = {step.__name__: step for step in (backup, upgrade, failed_upgrade, rollback, kills, restore)}
    chosen = [steps[name] for name in sys.argv[4:] or steps]
    with ExitStack() as stack:
        pipeline = Pipeline(stack, *path_arguments())
        stack.enter_context(pipeline.deployment.described_on_failure())
        pipeline.deployment.ok(*pipeline.write("v1"), "--wait")
        pipeline.check_output("the start")
        for step in chosen:
            step(pipeline)
        pipeline.deployment.ok("doctor")
    print(f"pipeline: {len(chosen)} passed, 0 failed")


if __name__ == "__main__":
    main()
