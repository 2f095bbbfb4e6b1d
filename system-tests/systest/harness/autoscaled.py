"""Runs Enrich.java or windows.sql of jobs/kafka with an autoscaler, sets the rate of its input, and checks its output."""
import json
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from systest.harness.checks import check_quietly, until
from systest.harness.deployment import Deployment
from systest.harness.flink import build_job, line_of
from systest.harness.maven import KAFKA_CONNECTOR, fetch_jar
from systest.harness.paths import JOB_SOURCES
from systest.harness.processes import launch
from systest.harness.services import JAVA, Kafka
from systest.harness.testbed import Testbed

SOURCES = JOB_SOURCES / "kafka"
WITHIN = 300
# The records that a subtask processes in a second.
CAPACITY = 20
UTILIZATION = 0.7
CATCH_UP_SECONDS = 240
POLICY = {"max-parallelism": 24, "catch-up": f"{CATCH_UP_SECONDS}s", "window": "30s", "scale-down-after": "30s"}
CONFIG = {
    "execution.checkpointing.interval": "10 s", "pipeline.max-parallelism": 720, "jobmanager.memory.process.size": "900m",
    # Small buffers keep the backlog of a slow job in Kafka, where its lag is measured.
    "taskmanager.memory.segment-size": "8kb",
    # These save CPU time, so that two cores can run a dozen JVMs.
    "execution.buffer-timeout.interval": "500 ms", "heartbeat.interval": "5000",
    # The optimizing compiler would take the CPUs that the start of further JVMs needs.
    "env.java.opts.jobmanager": "-XX:TieredStopAtLevel=1", "env.java.opts.taskmanager": "-XX:TieredStopAtLevel=1",
}


class AutoscalingFixture:
    """A cluster, a Kafka broker, and the job's JAR."""

    def __init__(self, stack: ExitStack, home: Path, program: Path, scratch: Path, mode: str, slots: int) -> None:
        self.stack, self.scratch, self.mode = stack, scratch, mode
        self.connector = [fetch_jar(artifact) for artifact in KAFKA_CONNECTOR[line_of(home)]]
        session = {"jobmanager.scheduler": "adaptive", "taskmanager.memory.segment-size": "8kb"} if mode == "session" else {}
        node = {"node.slots": str(slots), "node.memory": f"{slots + 8}GiB"}
        # The node then logs each reading, which explains a decision afterwards.
        node |= {"log.level": "info,openraft=warn,jobmaster::job::flink::sampler=trace"}
        self.testbed = Testbed(stack, home, program, scratch, mode, "file", session, node)
        self.kafka = Kafka(stack, scratch)
        self.jar = build_job(home, scratch, [SOURCES / "Enrich.java", SOURCES / "Work.java"], self.connector)


class Autoscaled:
    """One deployment with its topics. It starts with this parallelism, and without input.

    `kind` is one of those of Enrich.java, or `windows` for the script. `config` is added to an application's.
    """

    def __init__(self, fixture: AutoscalingFixture, name: str, parallelism: int, slots_each: int = 1, kind: str = "sleep",
                 config: dict[str, str] | None = None, **policy: object) -> None:
        self.fixture, self.name, self.kind, self.directory = fixture, name, kind, fixture.testbed.cluster.shared / name
        self.directory.mkdir()
        self.directory.chmod(0o777)
        self.set_rate(0)
        load = [*JAVA, "-cp", fixture.kafka.class_path, str(SOURCES / "Load.java"), fixture.kafka.address, name, str(self.directory), kind]
        self.load = launch(fixture.stack, load, self.directory / "load.log")
        self.run: dict[str, object] = {"parallelism": parallelism, "config": {"execution.checkpointing.interval": "5 s"}}
        if kind == "windows":
            program, libraries = fixture.scratch / f"{name}.sql", [*fixture.connector, fixture.jar]
            script = (SOURCES / "windows.sql").read_text()
            program.write_text(script.format(broker=fixture.kafka.address, name=name, directory=self.directory.as_uri()))
        else:
            program, libraries = fixture.jar, fixture.connector
            self.run["args"] = [fixture.kafka.address, name, kind, str(self.directory)]
        self.run["classpath"] = [str(jar) for jar in libraries]
        if fixture.mode == "application":
            settings = CONFIG | {"taskmanager.numberOfTaskSlots": slots_each} | (config or {})
            self.run |= {"mode": "application", "memory": "1GiB", "config": settings}
        self.deployment = Deployment(fixture.testbed.cluster.admin_command, program, name)
        self.deployment.timeout = WITHIN
        until("the topics exist", (self.directory / "produced").exists, WITHIN)
        self.apply(**policy)

    def apply(self, **policy: object) -> None:
        """Repeats the command if it meets a dispatcher that is being killed."""
        command = self.deployment.write_file(self.run, autoscale=POLICY | policy)
        # A job is healthy after its first checkpoint, which would also end the tasks of its bounded inputs.
        flags = [] if self.kind == "bounded" else ["--wait"]
        until("the file is applied", lambda: self.deployment.ctl(*command, *flags)[0] == 0, WITHIN)

    def set_rate(self, rate: float, hot_share: float = 0) -> None:
        written = self.directory / "rate.new"
        written.write_text(f"{rate} {hot_share}")
        written.rename(self.directory / "rate")

    def get(self, route: str) -> dict[str, Any]:
        cluster, path = self.fixture.testbed.cluster, f"/deployments/{self.name}{route}"
        body: dict[str, Any] = until("a dispatcher responds", lambda: (response := cluster.request(path))[0] == 200 and response[1])
        return body

    def scaling(self) -> dict[str, Any]:
        scaling: dict[str, Any] = self.get("")["scaling"]
        return scaling

    def steps(self) -> list[tuple[int, int]]:
        """Returns the slots before and after each of the last ten rescales."""
        return [(decision["slots-before"], decision["slots"]) for decision in self.scaling()["decisions"]]

    def advice(self) -> str:
        return str((self.scaling()["advice"] or {}).get("text", ""))

    def parallelism(self) -> list[int]:
        """Returns that of the source, of enrich and of the sink, as Flink has last reported it."""
        sample = until("a sample", lambda: self.get("/metrics")["sample"])
        return [operator["parallelism"] for operator in sample["operators"]]

    def lag(self) -> int:
        """Returns the records that wait in Kafka, as Flink has last reported them."""
        def totals() -> dict[str, Any] | None:
            sample = self.get("/metrics")["sample"]
            return sample["totals"] if sample and sample["totals"]["lag-records"] is not None else None

        return int(until("a sample with the lag", totals, WITHIN, every=2)["lag-records"])

    def task_managers(self) -> int:
        """Counts those that the application has, whether they run or not."""
        record = self.deployment.ok("get", "--print-value-only", f"/job/{self.get('')['job']}")
        return len(json.loads(record)["application"]["task_managers"])

    def backlog(self) -> int:
        """Checks the whole output, and returns the number of records that are produced but not committed."""
        check_quietly("the producer and the consumer run", self.load.poll() is None, self.directory / "load.log")
        committed = self.totals()[0].total() if self.kind == "windows" else self.count_output()
        return int((self.directory / "produced").read_text()) - committed

    def count_output(self) -> int:
        counts: Counter[str] = Counter()
        # The last line may be incomplete.
        rows = [line.split() for line in (self.directory / "output").read_text().split("\n")[:-1]]
        if self.kind == "lookups":
            # A rescale gives the requests in flight to any subtask, so they may be overtaken.
            is_exact = len(set(map(tuple, rows))) == len(rows) and all(sequence == count for _, sequence, count in rows)
            check_quietly("the output and the state are exact", is_exact, self.name)
            return len(rows)
        for key, sequence, count in rows:
            counts[key] += 1
            check_quietly("the output and the state are exact", int(sequence) == int(count) == counts[key], (self.name, key, sequence))
        return len(rows)

    def totals(self) -> tuple[Counter[int], Counter[int]]:
        """Returns the count and the sum of each key's sequence numbers in the script's committed files."""
        counts: Counter[int] = Counter()
        sums: Counter[int] = Counter()
        for file in self.directory.glob("totals/part-*"):
            for line in file.read_text().splitlines():
                key, records, total, _ = map(int, line.split(","))
                counts[key] += records
                sums[key] += total
        return counts, sums

    def end(self) -> None:
        """Stops the input, waits until all of it is committed, and deletes the deployment."""
        self.set_rate(0)
        time.sleep(1)
        until(f"{self.name} has committed every record", lambda: self.backlog() == 0, 3 * WITHIN, every=1)
        counts, sums = self.totals()
        wrong = [key for key, count in counts.items() if sums[key] != count * (count + 1) // 2]
        check_quietly("the windows have each record once", not wrong, wrong)
        for decision in self.scaling()["decisions"]:
            print(f"  {self.name}: {decision['reason']}", flush=True)
        print(f"ok: the {(self.directory / 'produced').read_text()} records of {self.name} are exact", flush=True)
        until("it is deleted", lambda: self.deployment.ctl("deployment", "delete", "--force", self.name)[0] in (0, 5))
