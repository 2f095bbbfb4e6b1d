"""The samples and the problems of a deployment on a real Flink.

    python3 -m systest.campaigns.flink.health FLINK_HOME METASTORED DIR MODE [PART]...

The job's rates are known, so the samples are compared with them. Then each problem is caused, seen and removed.
"""
import json
import sys
import time
from contextlib import ExitStack
from typing import Any

from systest.harness.checks import check, until
from systest.harness.deployment import Deployment
from systest.harness.flink import build_job
from systest.harness.paths import JOB_SOURCES, path_arguments
from systest.harness.testbed import Testbed


class Backlog(Deployment):
    """Deploys jobs/health/Backlog.java."""

    def __init__(self, testbed: Testbed, mode: str) -> None:
        jar = build_job(testbed.home, testbed.scratch, [JOB_SOURCES / "health/Backlog.java"])
        super().__init__(testbed.cluster.admin_command, jar, "prices")
        self.cluster, self.control, self.mode = testbed.cluster, testbed.cluster.shared / "control", mode
        self.control.write_text("0")
        self.control.chmod(0o666)

    def apply(self, **policy: object) -> None:
        config = {"execution.checkpointing.tolerable-failed-checkpoints": "1000", "restart-strategy.type": "fixed-delay",
                  "restart-strategy.fixed-delay.attempts": "1000", "restart-strategy.fixed-delay.delay": "5 s"}
        self.ok(*self.write_file({"mode": self.mode, "args": [str(self.control)], "config": config}, **policy), "--wait")

    def sample(self) -> dict[str, Any]:
        return self.cluster.request(f"/deployments/{self.name}/metrics")[1]["sample"] or {"totals": {}, "operators": []}

    def until_measured(self, what: str, **ranges: tuple[float, float]) -> dict[str, Any]:
        def is_within(sample: dict[str, Any]) -> bool:
            found = {name: sample["totals"].get(name.replace("_", "-")) for name in ranges}
            return all(found[name] is not None and low <= found[name] <= high for name, (low, high) in ranges.items())
        try:
            return until(what, lambda: is_within(sample := self.sample()) and sample, within=180)
        finally:
            print(what, json.dumps(self.sample()["totals"]), flush=True)

    def until_problem(self, kind: str, cause: str, within: int = 180) -> None:
        def problem() -> dict[str, Any] | None:
            time.sleep(1)
            problems = self.cluster.request(f"/deployments/{self.name}")[1]["problems"]
            return next((it for it in problems if it["kind"] == kind and cause in it["cause"]), None)
        found = until(f"{kind} because of {cause}", problem, within)["cause"]
        commands = [("deployment", "describe", self.name), ("deployment", "list"), ("doctor",), ("cluster", "status")]
        outputs = [self.ok(*command) for command in commands]
        check(f"every command reports {kind}: {found}", all("unhealthy" in output for output in outputs), outputs)
        series = f'metastore_deployment_problem_since_timestamp_seconds{{deployment="{self.name}",problem="{kind}"}}'
        until("the metrics name it", lambda: series in self.cluster.request("/metrics")[1])
        print(outputs[1], flush=True)

    def until_healthy(self) -> None:
        until("it is healthy", lambda: self.cluster.request(f"/deployments/{self.name}")[1]["health"] == "healthy", 300)


def measurements(job: Backlog) -> None:
    sample = job.until_measured("an idle job", records_in_per_second=(90, 110), records_out_per_second=(45, 55), busy=(0, 0.5),
                                backpressured=(0, 0.2), watermark_delay_ms=(19_000, 40_000), lag_records=(0, 2000),
                                checkpoint_age_ms=(0, 10_000), checkpoint_size_bytes=(1, 1e6), restarts=(0, 0))
    check("it has three operators and no bottleneck", [it["is-bottleneck"] for it in sample["operators"]] == [False] * 3, sample)
    job.control.write_text("40")
    sample = job.until_measured("a slow operator", records_in_per_second=(15, 27), busy=(0.9, 1), backpressured=(0.6, 1))
    check("it is the bottleneck", [it["name"] for it in sample["operators"] if it["is-bottleneck"]] == ["enrich"], sample)
    job.until_problem("growing-lag", "the bottleneck is enrich", within=300)


def restarts(job: Backlog) -> None:
    first = job.describe()["job"]
    job.control.write_text("fail")
    job.until_problem("restarts", "java.io.IOException: the price list is unreachable")
    job.control.write_text("0")
    job.until_healthy()
    check("Flink alone has restarted it", job.describe()["job"] == first)


def stalls(job: Backlog, testbed: Testbed) -> None:
    first, directory = job.describe()["job"], next(testbed.state.rglob("checkpoints"))
    moved = directory.rename(directory.with_name("moved"))
    directory.symlink_to("/dev/null")
    # Only the JobManager's log has the root cause.
    job.until_problem("stalled-checkpoints", "trigger" if testbed.session else f"Exception: {directory}")
    directory.unlink()
    moved.rename(directory)
    job.until_healthy()

    job.apply(restart_after_stall="60s")
    job.control.write_text("hang")
    job.until_problem("stalled-checkpoints", "is waiting for")
    last = job.describe()["checkpoint"]["path"]
    check("a stalled job is left alone at first", job.describe()["job"] == first)
    job.until_healthy()
    events = [event["text"] for event in job.describe()["events"]]
    check("it is restarted from its last checkpoint", any(text.endswith(f"from {last}") for text in events), events)
    print(job.ok("deployment", "describe", job.name), flush=True)


def main() -> None:
    original, program, scratch = path_arguments()
    with ExitStack() as stack:
        testbed = Testbed(stack, original, program, scratch, sys.argv[4], "file")
        job = Backlog(testbed, sys.argv[4])
        with job.described_on_failure():
            job.apply()
            parts = {"measurements": lambda: measurements(job), "restarts": lambda: restarts(job), "stalls": lambda: stalls(job, testbed)}
            for name in sys.argv[5:] or parts:
                parts[name]()


if __name__ == "__main__":
    main()
