"""Measures what a dispatcher in front of a Flink cluster costs.

    python3 -m systest.benchmarks.overhead FLINK_HOME METASTORED DIR [COUNT]

It measures the latency of COUNT (500) reads of each route, alternately from the JobManager and through the dispatcher. It then measures
submissions while 20 calls of main() block the JobManager, and the memory and CPU time of an idle Metastore with COUNT jobs on Flink.
Use an idle machine and a release build.
"""
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from systest.harness.checks import check_quietly, until
from systest.harness.flink import compile_jobs
from systest.harness.paths import make_empty, path_arguments
from systest.harness.rest import JSON
from systest.harness.rest_client import RestClient
from systest.harness.session import SessionCluster
from systest.harness.standalone import Standalone

DEFAULT_COUNT = 500
BLOCKED_MAINS = 20
SUBMISSIONS = 100
IDLE_SECONDS = 20


def percentiles(latencies: list[float]) -> str:
    millis = sorted(seconds * 1000 for seconds in latencies)
    return f"p50 {millis[len(millis) // 2]:.2f} ms, p99 {millis[len(millis) * 99 // 100]:.2f} ms"


def connect(server: RestClient) -> closing[HTTPConnection]:
    """Returns a persistent connection, so that a latency does not include a handshake."""
    return closing(HTTPConnection(server.url.removeprefix("http://")))


def timed_request(connection: HTTPConnection, method: str, path: str, body: str | None = None) -> tuple[float, int]:
    """Returns the latency in seconds, and the status."""
    started = time.monotonic()
    connection.request(method, path, body, {"Content-Type": JSON})
    response = connection.getresponse()
    response.read()
    return time.monotonic() - started, response.status


def measure_reads(dispatcher: RestClient, jobmanager: RestClient, job: str, count: int) -> None:
    with connect(jobmanager) as direct, connect(dispatcher) as through:
        connections = {"direct": direct, "through": through}
        for path in (f"/jobs/{job}", "/jobs/overview", "/taskmanagers", f"/jobs/{job}/metrics"):
            latencies: dict[str, list[float]] = {name: [] for name in connections}
            for _ in range(count):
                for name, connection in connections.items():
                    latencies[name].append(timed_request(connection, "GET", path)[0])
            for name, measured in latencies.items():
                print(f"GET {path.replace(job, ':jobid'):24} {name:8} {percentiles(measured)}", flush=True)


def measure_submissions(dispatcher: RestClient, jobmanager: RestClient, blocking_jar: Path) -> None:
    run_path = f"/jars/{jobmanager.upload(blocking_jar)}/run"
    triggers = [f"blocked-{number}" for number in range(SUBMISSIONS)]
    with ThreadPoolExecutor(BLOCKED_MAINS) as pool, connect(dispatcher) as connection:
        for _ in range(BLOCKED_MAINS):
            pool.submit(jobmanager.post, run_path, {"programArgsList": ["25"]}, timeout=60)
        time.sleep(2)
        jar_id = dispatcher.upload(blocking_jar)
        latencies = []
        for trigger in triggers:
            body = json.dumps({"triggerId": trigger, "jarId": jar_id, "programArgsList": ["0"]})
            latency, status = timed_request(connection, "POST", "/run-async", body)
            check_quietly("a run is accepted while the JobManager is blocked", status == 200, status)
            latencies.append(latency)
        print(f"POST /run-async while {BLOCKED_MAINS} calls of main() block Flink: {percentiles(latencies)}", flush=True)
        for trigger in triggers:
            dispatcher.request(f"/run-async/{trigger}", "DELETE")


def cpu_seconds(process: int) -> float:
    user_ticks, system_ticks = Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")


def resident_mib(process: int) -> float:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{process}/status").read_text().splitlines())
    return int(status["VmRSS"].split()[0]) / 1024


def measure_idle(dispatcher: RestClient, jobmanager: RestClient, process: int, jar: Path, jobs: int) -> None:
    run_path = f"/jars/{jobmanager.upload(jar)}/run"
    for _ in range(jobs):
        jobmanager.post(run_path, {})
    until("the dispatcher lists the jobs", lambda: len(dispatcher.get("/jobs")["jobs"]) >= jobs)
    time.sleep(10)
    before = cpu_seconds(process)
    time.sleep(IDLE_SECONDS)
    cpu_percent = (cpu_seconds(process) - before) / IDLE_SECONDS * 100
    print(f"{jobs} jobs, idle: {resident_mib(process):.0f} MiB, {cpu_percent:.1f} % of a CPU, including the store")


def main() -> None:
    home, metastored, scratch = path_arguments()
    count = int(sys.argv[4]) if len(sys.argv) > 4 else DEFAULT_COUNT
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        metastore = Standalone(stack, metastored, flink, scratch, {"engine.flink.home": home})
        dispatcher, jobmanager = RestClient(metastore.url), RestClient(flink.url)
        dispatcher.submit("forever", jars["ForeverJob"])
        measure_reads(dispatcher, jobmanager, dispatcher.await_job("forever"), count)
        measure_submissions(dispatcher, jobmanager, jars["BlockJob"])
        measure_idle(dispatcher, jobmanager, metastore.process.pid, jars["FinishJob"], count)


if __name__ == "__main__":
    main()
