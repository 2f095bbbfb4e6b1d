"""Checks Flink's metrics as a Prometheus scrapes them through a dispatcher."""
import re
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from systest.campaigns.flink.applications.cluster import NODES
from systest.campaigns.flink.applications.fixture import ApplicationFixture
from systest.harness.checks import check, check_quietly, until
from systest.harness.processes import jvms
from systest.harness.prometheus import Labels, Prometheus
from systest.harness.rest import http_request

PROCESSES = ["jobmanager", "taskmanager-1"]
# One series of each process that has the labels of the job or of a task.
PROGRESS = ["flink_jobmanager_job_numberOfCompletedCheckpoints", 'flink_taskmanager_job_task_numRecordsOut{task_name=~"Source.*"}']
FLINKS_REPORTER = {
    "metrics.reporters": "theirs", "metrics.reporter.theirs.port": "9249-9250",
    "metrics.reporter.theirs.factory.class": "org.apache.flink.metrics.prometheus.PrometheusReporterFactory",
}
# Gauges of texts, which Flink's reporter exports as 0.
TEXTS = {"flink_jobmanager_job_lastCheckpointExternalPath"}


def progress(prometheus: Prometheus) -> list[Labels]:
    """Waits until both processes of the deployment report progress from now on, and returns the labels of those series."""
    since = time.time()

    def current(selector: str) -> list[Labels]:
        return prometheus.series(f"{selector} > 0 and timestamp({selector}) > {since} and on (instance) up == 1")
    return [labels for selector in PROGRESS for labels in until(f"{selector} is scraped", lambda it=selector: current(it) or None)]


def names_in(text: str) -> set[str]:
    return set(re.findall(r"^flink_\w+", text, re.MULTILINE))


def check_formats(fixture: ApplicationFixture) -> None:
    for process, (job, _) in zip(PROCESSES, fixture.processes(), strict=True):
        text = fixture.cluster.request(f"/metrics/jobs/{job}")[1]
        done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
        # With 3 it only objects to the style of Flink's names.
        check(f"promtool parses the {len(text.splitlines())} samples of {process}", done.returncode in (0, 3), done.stderr)
        check_quietly("a scrape needs a credential", fixture.cluster.request(f"/metrics/jobs/{job}", "")[0] == 401, job)


def reporter_seconds(job: str) -> float:
    """The CPU time of the thread in which a process runs its reporters."""
    threads = []
    for thread in Path(f"/proc/{jvms(job)[0]}/task").iterdir():
        # Other threads end meanwhile.
        with suppress(OSError):
            if (thread / "comm").read_text().startswith("Flink-Metric-Re"):
                threads.append(thread)
    check_quietly("the reporters have a thread", threads, job)
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def metrics(fixture: ApplicationFixture) -> None:
    """Moves each process to another node, upgrades, and runs beside Flink's reporter and without ours."""
    prometheus, config = fixture.prometheus, fixture.run["config"]
    fixture.tally.timeout = 400
    fixture.apply("wide-metrics", parallelism=1, config=config | {"metrics.reporter.metastore.filter.excludes": "*:*Buffers*"})
    labels = progress(prometheus)
    text = fixture.cluster.request(f"/metrics/jobs/{fixture.processes()[1][0]}")[1]
    check("a filter leaves out metrics", "_numBytesOut{" in text and "_numBuffersOut{" not in text, text)
    for index, process in enumerate(PROCESSES):
        node, starts = fixture.processes()[index][1], len(fixture.tally.starts())
        fixture.tally.ok("node", "drain", node)
        fixture.recovers(starts)
        until(f"{process} has moved", lambda index=index, node=node: fixture.processes()[index][1] not in (node, None))
        fixture.tally.ok("node", "drain", node, "--cancel")
        check(f"the same series continue after {process} has left {node}", (found := progress(prometheus)) == labels, (labels, found))

    jobs = [job for job, _ in fixture.processes()]
    before, start = [reporter_seconds(job) for job in jobs], time.monotonic()
    time.sleep(30)
    shares = [(reporter_seconds(job) - seconds) / (time.monotonic() - start) for job, seconds in zip(jobs, before, strict=True)]
    check(f"the reporter takes {max(shares):.3%} of a core", max(shares) < 0.005)

    fixture.apply("wide-metrics", config=config | FLINKS_REPORTER)
    check("the same series continue after an upgrade", (found := progress(prometheus)) == labels, (labels, found))

    def differing_names() -> set[str]:
        exported = names_in("".join(str(fixture.cluster.request(f"/metrics/jobs/{job}")[1]) for job, _ in fixture.processes()))
        urls = [f"http://{NODES[node]}:{port}/metrics" for _, node in fixture.processes() for port in (9249, 9250)]
        return exported ^ (names_in("".join(str(http_request(url)[1]) for url in urls)) - TEXTS)
    time.sleep(6)
    check("Flink's own reporter still works, and has the same names", not (names := differing_names()), names)

    silent = 'count(up{deployment="tally"} == 1 and scrape_samples_scraped == 0) == 2'
    fixture.apply("wide-metrics", config=config | {"metrics.reporter.metastore.enabled": "false"})
    check("without the reporter, the targets are up and empty", until("that is scraped", lambda: prometheus.series(silent) or None))
