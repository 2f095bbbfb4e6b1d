"""Runs a Prometheus with the shipped configuration against the cluster of applications.py, and checks Flink's metrics."""
import os
import re
import subprocess
import time
import urllib.parse
import zipfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from hosts import NODES, REST, Hosts, jvms, run
from scene import HERE, ask, check, check_quietly, free_port, until

EXAMPLE = HERE.parents[2] / "deploy/monitoring/prometheus-secured.yml"
PROCESSES = ["jobmanager", "taskmanager-1"]
# One series of each process that has the labels of the job or of a task.
PROGRESS = ["flink_jobmanager_job_numberOfCompletedCheckpoints", 'flink_taskmanager_job_task_numRecordsOut{task_name=~"Source.*"}']
FLINKS_REPORTER = {
    "metrics.reporters": "theirs", "metrics.reporter.theirs.port": "9249-9250",
    "metrics.reporter.theirs.factory.class": "org.apache.flink.metrics.prometheus.PrometheusReporterFactory",
}
# Gauges of texts, which Flink's reporter exports as 0.
TEXTS = {"flink_jobmanager_job_lastCheckpointExternalPath"}

Labels = dict[str, str]


class Prometheus:
    def __init__(self, stack: ExitStack, place: Path, certificates: Path, url: str, seconds: int) -> None:
        (place / "metastore").symlink_to(certificates)
        jobs = EXAMPLE.read_text().split("scrape_configs:")[1].split("\n\n")[0]
        jobs = jobs.replace("https://10.0.0.1:8081", url).replace("15s", f"{seconds}s")
        (place / "prometheus.yml").write_text(f"global: {{scrape_interval: {seconds}s}}\nscrape_configs:{jobs}\n")
        self.address = f"127.0.0.1:{free_port()}"
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address", self.address]
        with open(place / "prometheus.log", "wb") as log:
            process = subprocess.Popen(command, cwd=place, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)

    @classmethod
    def as_viewer(cls, stack: ExitStack, hosts: Hosts, place: Path) -> "Prometheus":
        run(hosts.metactl, "cluster", "cert", "issue", "prometheus", "--role", "viewer", "--dir", hosts.dir)
        return cls(stack, place, hosts.dir / "users/prometheus", REST, 3)

    def series(self, query: str) -> list[Labels]:
        status, response = ask(f"http://{self.address}/api/v1/query?query={urllib.parse.quote(query)}")
        return [found["metric"] for found in response["data"]["result"]] if status == 200 else []

    def progress(self) -> list[Labels]:
        """Waits until both processes of the deployment report progress from now on, and returns the labels of those series."""
        since = time.time()

        def current(selector: str) -> list[Labels]:
            return self.series(f"{selector} > 0 and timestamp({selector}) > {since} and on (instance) up == 1")
        return [labels for selector in PROGRESS for labels in until(f"{selector} is scraped", lambda it=selector: current(it) or None)]


def names_in(text: str) -> set[str]:
    return set(re.findall(r"^flink_\w+", text, re.MULTILINE))


def check_formats(scene: Any) -> None:
    for process, (job, _) in zip(PROCESSES, scene.processes(), strict=True):
        text = scene.hosts.ask(f"/metrics/jobs/{job}")[1]
        done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
        # With 3 it only objects to the style of Flink's names.
        check(f"promtool parses the {len(text.splitlines())} samples of {process}", done.returncode in (0, 3), done.stderr)
        check_quietly("a scrape needs a credential", scene.hosts.ask(f"/metrics/jobs/{job}", "")[0] == 401, job)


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


def metrics(scene: Any) -> None:
    """Moves each process to another node, upgrades, and runs beside Flink's reporter and without ours."""
    prometheus, config = scene.prometheus, scene.run["config"]
    scene.tally.timeout = 400
    scene.apply("wide-metrics", parallelism=1, config=config | {"metrics.reporter.metastore.filter.excludes": "*:*Buffers*"})
    labels = prometheus.progress()
    text = scene.hosts.ask(f"/metrics/jobs/{scene.processes()[1][0]}")[1]
    check("a filter leaves out metrics", "_numBytesOut{" in text and "_numBuffersOut{" not in text, text)
    for index, process in enumerate(PROCESSES):
        node, starts = scene.processes()[index][1], len(scene.tally.starts())
        scene.tally.ok("node", "drain", node)
        scene.recovers(starts)
        until(f"{process} has moved", lambda index=index, node=node: scene.processes()[index][1] not in (node, None))
        scene.tally.ok("node", "drain", node, "--cancel")
        check(f"the same series continue after {process} has left {node}", (found := prometheus.progress()) == labels, (labels, found))

    jobs = [job for job, _ in scene.processes()]
    before, start = [reporter_seconds(job) for job in jobs], time.monotonic()
    time.sleep(30)
    shares = [(reporter_seconds(job) - seconds) / (time.monotonic() - start) for job, seconds in zip(jobs, before, strict=True)]
    check(f"the reporter takes {max(shares):.3%} of a core", max(shares) < 0.005)

    scene.apply("wide-metrics", config=config | FLINKS_REPORTER)
    check("the same series continue after an upgrade", (found := prometheus.progress()) == labels, (labels, found))

    def differing_names() -> set[str]:
        ours = names_in("".join(str(scene.hosts.ask(f"/metrics/jobs/{job}")[1]) for job, _ in scene.processes()))
        urls = [f"http://{NODES[node]}:{port}/metrics" for _, node in scene.processes() for port in (9249, 9250)]
        return ours ^ (names_in("".join(str(ask(url)[1]) for url in urls)) - TEXTS)
    time.sleep(6)
    check("Flink's own reporter still works, and has the same names", not (names := differing_names()), names)

    silent = 'count(up{deployment="tally"} == 1 and scrape_samples_scraped == 0) == 2'
    scene.apply("wide-metrics", config=config | {"metrics.reporter.metastore.enabled": "false"})
    check("without the reporter, the targets are up and empty", until("that is scraped", lambda: prometheus.series(silent) or None))
    plugin = next(scene.home.glob("lib/metastore-flink-ha-*.jar"))
    original = plugin.rename(scene.place / plugin.name)
    with zipfile.ZipFile(original) as whole, zipfile.ZipFile(plugin, "w") as older:
        for name in (name for name in whole.namelist() if "Reporter" not in name):
            older.writestr(name, whole.read(name))
    scene.apply("wide-metrics", config=config)
    status, text, *_ = scene.hosts.ask(f"/metrics/jobs/{scene.processes()[0][0]}")
    check("an application starts with a plugin that has no reporter", status == 200 and text.startswith("#"), text)
    os.replace(original, plugin)
