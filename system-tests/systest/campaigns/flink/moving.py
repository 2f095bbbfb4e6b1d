"""Brings jobs with files and a parallelism of their own to a secured cluster, and checks upgrades before they stop a job.

    python3 -m systest.campaigns.flink.moving FLINK_HOME METASTORED DIR [PART]...
"""
import json
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from systest.harness.checks import check, check_quietly, until
from systest.harness.deployment import Deployment
from systest.harness.examples import fetch_examples
from systest.harness.flink import compile_jobs
from systest.harness.paths import path_arguments
from systest.harness.processes import Command, jvms
from systest.harness.tally import Tally
from systest.harness.testbed import APPLICATION, Testbed

SIZE = {"jobmanager.memory.process.size": "900m"}
RUN: dict[str, object] = {"mode": "application", "memory": "1GiB", "config": SIZE}
TABLES = """SET 'execution.checkpointing.interval' = '1 s';
CREATE TABLE ticks (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5');
CREATE TABLE nowhere (k INT, n BIGINT) WITH ('connector' = 'blackhole');
"""
COUNT = TABLES + "INSERT INTO nowhere SELECT MOD(n, 3), COUNT(*) FROM ticks GROUP BY MOD(n, 3)"
PYTHON = """from pyflink.datastream import StreamExecutionEnvironment
from rules.prices import gross
env = StreamExecutionEnvironment.get_execution_environment()
env.from_collection([100]).map(gross).print()
env.execute()
"""


class MovingCampaign:
    def __init__(self, stack: ExitStack, parts: list[str]) -> None:
        original, program, scratch = path_arguments()
        self.pyflink = fetch_examples(original) if "python" in parts else None
        visible = {"job.sandbox.read-paths": f"{self.pyflink},{sys.base_prefix}"} if self.pyflink else {}
        self.testbed = Testbed(stack, original, program, scratch, "application", "file", more_node=visible)
        self.jars, self.data = compile_jobs(self.testbed.home, scratch), self.testbed.cluster.shared
        self.tally = Tally(self.testbed.cluster.admin_command, Path(shutil.copy(self.jars["Tally"], self.data)), "tally")
        self.script = Deployment(self.testbed.cluster.admin_command, self.data / "count.sql", "count")
        self.tally.timeout = self.script.timeout = 400

    def write(self, name: str, text: str) -> Path:
        path = self.data / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        return path

    def expect(self, what: str, command: Command, code: int, *parts: str) -> None:
        found, output = self.tally.ctl("-o", "json", *command)
        check(what, found == code and all(part in output.replace('\\"', '"') for part in parts), (found, output))

    @contextmanager
    def undisturbed(self, deployment: Deployment) -> Iterator[None]:
        processes = [jvms(job) for job in self.testbed.jobs(deployment)]
        job = deployment.describe()["job"]
        yield
        last = deployment.describe()["checkpoint"]["id"]
        until("the job completes a checkpoint", lambda: deployment.describe()["checkpoint"]["id"] > last)
        log = deployment.ok("job", "logs", job)
        is_same = processes == [jvms(job) for job in self.testbed.jobs(deployment)]
        is_steady = not any(sign in log for sign in ("RESTARTING", "Triggering stop", "Failed to trigger or complete"))
        check("the running job has kept its processes, and has missed no checkpoint", is_same and is_steady, processes)

    def task_output(self, run: str, count: int = 1) -> str:
        return "".join(self.tally.ok("run", "logs", run, "--process", f"taskmanager-{number + 1}") for number in range(count))

    def files(self) -> None:
        inputs: Command = ["--file", self.write("conf/app.yaml", "a file").parent, "-C", self.write("app.properties", "a resource")]
        submit = ["run", "submit", *APPLICATION, *inputs, "--trigger-id"]
        self.tally.ok(*submit, "files", "--wait", self.jars["Moved"], "1")
        check("main() has its file and its resource", "main: a file, a resource" in self.tally.ok("run", "logs", "files"))
        check("so do the tasks, in two slot sharing groups", "task: a file, a resource" in self.task_output("files", 2))
        self.tally.ok(*submit, "wide", self.jars["Moved"], "20")
        status = until("the status names the slots", lambda: "21 slots" in (text := self.tally.ctl("run", "status", "wide")[1]) and text)
        check("a graph that does not fit has both numbers and the remedy", "it has 1" in status and "add capacity" in status, status)
        self.tally.ok("run", "cancel", "wide")

    def batches(self) -> None:
        submit: Command = ["run", "submit", *APPLICATION, "--wait"]
        for count in ("one", "two"):
            self.expect(f"a second job fails with its cause ({count})", [*submit, self.jars["Moved"], count], 10, "only one job")

    def python(self) -> None:
        flags = [f"-D{key}={self.pyflink}/bin/python" for key in ("python.executable", "python.client.executable")]
        module = self.write("rules/prices.py", "def gross(net):\n    return f'gross {net + 19}'\n")
        self.tally.ok("run", "submit", "--mode", "application", *flags, "--trigger-id", "python", "--wait", "--file", module.parent,
                      self.write("job.py", PYTHON))
        check("a Python program imports a module from its files", "gross 119" in self.task_output("python"))

    def upgrades(self) -> None:
        tally, lost = self.tally, ('No operator takes the state of "Filter"', " B, id ", "allow-non-restored-state")
        tally.ok(*tally.write("v1", RUN), "--wait")
        with self.undisturbed(tally):
            self.expect("a plan finds state without an operator", [*tally.write("alien", RUN), "--dry-run", "--plan"], 10, *lost)
            self.expect("so does the upgrade", [*tally.write("alien", RUN), "--wait"], 10, *lost)
            self.expect("the same file is not tried again", tally.write("alien", RUN), 10, "generation 2 has failed", "--retry")

    def storage(self) -> None:
        tally, plan = self.tally, ("--dry-run", "--plan")
        damaged = self.data / "damaged/_metadata"
        damaged.parent.mkdir()
        damaged.write_bytes(bytes.fromhex("4960672d00000004"))
        for path, cause in [(str(damaged.parent), "EOFException"), ("absent://bucket/savepoint", "UnsupportedFileSystemScheme")]:
            self.expect(f"a plan rejects a savepoint with {cause}", [*tally.write("v3", RUN), "--from-savepoint", path, *plan], 10, cause)
        elsewhere = RUN | {"config": SIZE | {"state.checkpoints.dir": "file:///flink-data/checkpoints"}}
        self.expect("and a checkpoint directory that is not there", [*tally.write("v3", elsewhere), *plan], 10, "is read-only")

    def full_cluster(self) -> None:
        """Within the quota, only a JobManager fits beside the running job."""
        tally = self.tally
        tally.ok(*tally.write("v1", RUN), "--wait")
        tally.ok("quota", "set", "--default", "--memory", "3GiB")
        with self.undisturbed(tally):
            changed = tally.write("v2", RUN | {"config": SIZE | {"pipeline.max-parallelism": "720"}})
            self.expect("a check finds another maximum parallelism", [*changed, "--wait"], 10, "checking its program", "from 128 to 720")
        tally.ok(*tally.write("v2", RUN), "--wait")
        tally.check_exact()
        tally.ok("quota", "delete", "--default")
        tally.ok(*tally.write("alien", RUN | {"allow-non-restored-state": True}), "--wait")
        events = [event["text"] for event in tally.describe()["events"]]
        check("allow-non-restored-state lists what it drops", any('drops the state of "Filter"' in text for text in events), events)
        tally.ok("deployment", "delete", "--force", tally.name)

    def sql(self) -> None:
        script = self.script

        def apply(text: str, *flags: str) -> Command:
            script.jar.write_text(text)
            return [*script.write_file(RUN), *flags]

        plan = ("--dry-run", "--plan")
        self.expect("a plan finds a syntax error", apply(TABLES + "SELEKT nonsense", *plan), 10, "line 4")
        compiled = self.data / "plan.json"
        lasting = f"{TABLES}COMPILE AND EXECUTE PLAN '{compiled}' FOR INSERT INTO nowhere SELECT n, 1 FROM ticks"
        self.expect("a plan ends before a lasting effect", apply(lasting, *plan), 0, "line 4 has a lasting effect")
        check_quietly("the plan is not written", not compiled.exists(), compiled)
        own = "SET 'execution.state-recovery.path' = '/absent';\n"
        self.expect("a script's own savepoint is the cause of its failure", apply(own + COUNT, "--wait"), 10, "a deployment chooses")
        self.expect("a job that never ran blocks nothing", apply(COUNT, "--wait"), 0, '"warnings":[]')
        with self.undisturbed(script):
            plain = TABLES + "INSERT INTO nowhere SELECT n, 1 FROM ticks"
            self.expect("a changed query fails first", apply(plain, "--wait"), 10, "GroupAggregate")
            wide = "SET 'parallelism.default' = '20';\n" + COUNT
            self.expect("a plan finds too few slots", apply(wide, *plan), 10, "needs 20 slots", "parallelism of 1")
        script.ok(*apply("SET 'parallelism.default' = '2';\n" + COUNT, "--wait"))
        check("an upgrade gets the slots that its script sets", len(self.testbed.jobs(script)) == 3, json.dumps(script.describe()))
        script.ok("deployment", "delete", "--force", script.name)


def main() -> None:
    parts = sys.argv[4:] or ["files", "upgrades", "storage", "full_cluster", "sql", "batches", "python"]
    with ExitStack() as stack:
        campaign = MovingCampaign(stack, parts)
        for part in parts:
            getattr(campaign, part)()
        campaign.tally.ctl("deployment", "delete", "--force", campaign.tally.name)
        campaign.tally.ok("doctor")


if __name__ == "__main__":
    main()
