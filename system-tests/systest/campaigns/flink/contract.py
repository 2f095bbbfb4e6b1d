"""Runs the tests that the node's fake Flink passes against a real one.

    python3 -m systest.campaigns.flink.contract FLINK_HOME METASTORED DIR

With METASTORE_RECORD_FLINK set, it first rewrites this release's file in crates/domain/flink-api/testdata/responses.
"""
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

from systest.harness.checks import check
from systest.harness.flink import compile_java, write_jar
from systest.harness.paths import JOB_SOURCES, ROOT, make_empty, path_arguments
from systest.harness.session import SessionCluster

SETTINGS = {
    "jobmanager.scheduler": "adaptive",
    # All tests share the cluster.
    "taskmanager.numberOfTaskSlots": 32,
    # The rest shortens Flink's own delays. A key that was renamed is here under both names.
    "web.refresh-interval": 500,
    "metrics.fetcher.update-interval": 500,
    "restart-strategy.type": "fixed-delay",
    "restart-strategy.fixed-delay.attempts": 1000,
    "jobmanager.adaptive-scheduler.scaling-interval.min": "0s",
    "jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling": "0s",
}


def run_tests(flink: SessionCluster, jar: Path, module: str) -> None:
    variables = {"METASTORE_TEST_FLINK": flink.url, "METASTORE_TEST_FLINK_JAR": str(jar)}
    command = ["cargo", "test", "--test", "node", "--", "--test-threads=12", module]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | variables, stdout=subprocess.PIPE, text=True, check=False)
    check(f"the tests of {module} pass", done.returncode == 0 and "running 0 tests" not in done.stdout, done.stdout)


def main() -> None:
    home, _, scratch = path_arguments()
    make_empty(scratch)
    compile_java(home, scratch / "classes", [JOB_SOURCES / "contract/Contract.java"])
    jar = write_jar(scratch / "contract.jar", scratch / "classes")
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch, more=SETTINGS)
        # Alone, so that a recording has only its job.
        run_tests(flink, jar, "flink::contract::rest")
        run_tests(flink, jar, "flink::contract::deployments")


if __name__ == "__main__":
    main()
