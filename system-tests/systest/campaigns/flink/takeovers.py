"""Checks that a SQL script with Kafka's exactly-once sink has exact output through takeovers by its standby JobManager.

    python3 -m systest.campaigns.flink.takeovers FLINK_HOME METASTORED DIR [STEP]...

The steps are crash, upgrade, suspension and power_cut; the default is all. The input and the checks are those of pipeline.py.
"""
import json
import os
import signal
import sys
from contextlib import ExitStack

from systest.campaigns.flink.pipeline import CONFIG, WITHIN, Pipeline
from systest.harness.checks import check, until
from systest.harness.paths import path_arguments
from systest.harness.processes import Command, ancestors, jvms, send

SCRIPT = """
CREATE TABLE source (k INT, n BIGINT, millis BIGINT, arrived AS PROCTIME()) WITH (
  {kafka}, 'topic' = 'input', 'scan.startup.mode' = 'earliest-offset');
CREATE TABLE sink (k INT, n BIGINT, millis BIGINT, seen BIGINT, v STRING) WITH (
  {kafka}, 'topic' = 'output', 'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = 'takeovers',
  'properties.transaction.timeout.ms' = '900000');
INSERT INTO sink SELECT k, n, millis, COUNT(*) OVER (PARTITION BY k ORDER BY arrived), '{version}' FROM source;
"""


class Script(Pipeline):
    def write(self, version: str, parallelism: int = 1) -> Command:
        kafka = f"'connector' = 'kafka', 'properties.bootstrap.servers' = '{self.kafka.address}', 'format' = 'csv', 'csv.field-delimiter' = ' '"
        script = self.deployment.jar.with_name("count.sql")
        script.write_text(SCRIPT.format(kafka=kafka, version=version))
        return self.deployment.write_file({
            "mode": "application", "jar": script.name, "classpath": [str(jar) for jar in self.connector],
            "parallelism": parallelism, "config": CONFIG | {"jobmanager.standby": "true"},
        })

    def job_managers(self) -> list[int]:
        return jvms(self.deployment.describe()["job"])

    def until_standby(self) -> list[int]:
        """Returns the JVMs of the JobManager and of its standby, once that can take over."""
        def is_ready() -> bool:
            job = json.loads(self.deployment.ok("-o", "json", "job", "describe", self.deployment.describe()["job"]))
            return (job["standbyJobManager"] or {}).get("state") == "RUNNING" and len(self.job_managers()) == 2

        until("the standby JobManager is ready", is_ready, WITHIN, every=1)
        return self.job_managers()

    def check_takeover(self, standby: int, after: str) -> None:
        self.check_output(after)
        check("the standby's process is the JobManager", self.job_managers()[0] == standby, self.job_managers())


def crash(script: Script) -> None:
    leader, standby = script.until_standby()
    os.kill(leader, signal.SIGKILL)
    script.check_takeover(standby, "a takeover")


def upgrade(script: Script) -> None:
    script.version = "v2"
    os.kill(script.until_standby()[0], signal.SIGKILL)
    script.deployment.ok(*script.write("v2"), "--wait")
    script.check_output("an upgrade during a takeover")


def suspension(script: Script) -> None:
    deployment = script.deployment
    jobs = script.testbed.jobs(deployment)
    os.kill(script.until_standby()[0], signal.SIGKILL)
    deployment.ok("deployment", "suspend", deployment.name, "--wait")
    until("no process is left", lambda: not any(map(jvms, jobs)))
    deployment.ok("deployment", "resume", deployment.name, "--wait")
    script.check_output("a suspension during a takeover")


def power_cut(script: Script) -> None:
    """The JobManager's node and all its jobs get SIGSTOP. As without power, they send nothing and close no connection."""
    leader, standby = script.until_standby()
    node = ancestors(leader)[-1]
    lost = [jvm for job in script.testbed.jobs(script.deployment) for jvm in jvms(job) if node in ancestors(jvm)]
    host = [process for jvm in lost for process in (jvm, *ancestors(jvm))]
    send(signal.SIGSTOP, host)
    try:
        script.check_output("a loss of power on the JobManager's host")
    finally:
        send(signal.SIGKILL, lost)
        send(signal.SIGCONT, host)
    script.check_takeover(standby, "the host's return")


def main() -> None:
    steps = {step.__name__: step for step in (crash, upgrade, suspension, power_cut)}
    chosen = [steps[name] for name in sys.argv[4:] or steps]
    with ExitStack() as stack:
        script = Script(stack, *path_arguments(), nodes=2)
        stack.enter_context(script.deployment.described_on_failure())
        script.deployment.ok(*script.write("v1"), "--wait")
        script.check_output("the start")
        for step in chosen:
            step(script)
        script.deployment.ok("doctor")
    print(f"takeovers: {len(chosen)} passed, 0 failed")


if __name__ == "__main__":
    main()
