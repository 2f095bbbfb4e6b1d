#!/usr/bin/env python3
"""Runs the tests that the node's fake Flink passes against a real one: `contract.py FLINK_HOME METASTORED DIR`.

With METASTORE_RECORD_FLINK set, it first rewrites this release's file in crates/flink-rest/testdata/responses.
"""
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

from scene import HERE, Flink, check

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


def build_jar(home: Path, place: Path) -> Path:
    classes, jar = place / "classes", place / "contract.jar"
    sources = [HERE / "jobs/contract/Contract.java"]
    if any(home.glob("lib/flink-dist-1.18*")):
        sources += (HERE / "jobs/flink-1.18").glob("*.java")
    options = ["-J-XX:TieredStopAtLevel=1", "--release", "11", "-nowarn", "-proc:none"]
    subprocess.run(["javac", *options, "-cp", home / "lib/*", "-d", classes, *sources], check=True)
    with zipfile.ZipFile(jar, "w") as archive:
        for file in classes.rglob("*.class"):
            archive.write(file, file.relative_to(classes))
    return jar


def run_tests(flink: Flink, jar: Path, module: str) -> None:
    variables = {"METASTORE_TEST_FLINK": flink.url, "METASTORE_TEST_FLINK_JAR": str(jar)}
    command = ["cargo", "test", "--quiet", "--test", "node", "--", module]
    done = subprocess.run(command, cwd=HERE.parents[2], env=os.environ | variables, stdout=subprocess.PIPE, text=True, check=False)
    check(f"the tests of {module} pass", done.returncode == 0 and "running 0 tests" not in done.stdout, done.stdout)


def main() -> None:
    home, place = Path(sys.argv[1]).resolve(), Path(sys.argv[3]).resolve()
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    jar = build_jar(home, place)
    flink = Flink(home, place, more=SETTINGS)
    try:
        # Alone, so that a recording has only its job.
        run_tests(flink, jar, "flink::contract::rest")
        run_tests(flink, jar, "flink::contract::deployments")
    finally:
        flink.end()


main()
