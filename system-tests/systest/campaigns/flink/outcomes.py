"""Checks that a run reports what happened on a real Flink cluster.

    python3 -m systest.campaigns.flink.outcomes FLINK_HOME METASTORED DIR

Covers failures of main() after its job, every run parameter, await(), wait reasons, restart loops and outages, through
both drivers: Flink's CLI and a JobManager's REST API. Both reach the cluster through a proxy with a path prefix.
metactl must be in the same directory as METASTORED.
"""
import json
import subprocess
import threading
import time
import uuid
from contextlib import ExitStack
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from systest.harness.checks import WITHIN, check, until
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs
from systest.harness.paths import make_empty, path_arguments
from systest.harness.rest import Json, http_request
from systest.harness.session import SLOTS, SessionCluster

Jars = dict[str, Path]

JOB_FAILED = 10
FORGOTTEN_AFTER = 8
SETTINGS = {"engine.flink.submissions": "1", "engine.flink.forgotten-after": f"{FORGOTTEN_AFTER}s"}
ARGUMENTS = ["two words", "", "-p", "--", "-Da=b", '"quoted"', "a,b", "größe", "$HOME *"]


class Forwarder(BaseHTTPRequestHandler):
    """Forwards the requests below the proxy's prefix to Flink."""

    server: Proxy
    protocol_version = "HTTP/1.1"

    def read_body(self) -> bytes:
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        chunks = []
        while size := int(self.rfile.readline(), 16):
            chunks.append(self.rfile.read(size + 2)[:-2])
        self.rfile.readline()
        return b"".join(chunks)

    def forward(self) -> None:
        request, prefix = self.read_body(), self.server.prefix
        status, body = 404, b'{"errors": ["outside the path prefix"]}'
        if self.path.startswith(f"{prefix}/"):
            flink = HTTPConnection(self.server.flink)
            try:
                headers = {"Content-Type": self.headers.get("Content-Type", "application/json")}
                flink.request(self.command, self.path.removeprefix(prefix), request, headers)
                response = flink.getresponse()
                status, body = response.status, response.read()
            except OSError:
                status, body = 502, b'{"errors": ["Flink is unreachable"]}'
            finally:
                flink.close()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PATCH = do_DELETE = forward

    def log_message(self, *_: object) -> None:
        pass


class Proxy(ThreadingHTTPServer):
    """A reverse proxy on loopback."""

    def __init__(self, flink: SessionCluster, prefix: str) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.flink, self.prefix = flink.url.removeprefix("http://"), prefix
        self.url = f"http://127.0.0.1:{self.server_port}{prefix}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class DriverCluster(Cluster):
    """Submits runs through the REST API."""

    def run(self, trigger: str, jar: Path, *args: str, **more: object) -> None:
        request = {"triggerId": trigger, "jarId": self.upload(jar), "programArgsList": list(args), **more}
        status, response = self.request("/run-async", "POST", json.dumps(request).encode())
        check(f"{trigger} is accepted", status == 200, response)

    def status(self, trigger: str) -> Json:
        return self.request(f"/run-async/{trigger}")[1] or {}

    def completed(self, trigger: str) -> Json:
        return until(f"{trigger} completes", lambda: (run := self.status(trigger)).get("status", {}).get("id") == "COMPLETED" and run)

    def job(self, trigger: str) -> str:
        run = self.completed(trigger)
        check(f"{trigger} has a job", "jobid" in run["operation"], run)
        return str(run["operation"]["jobid"])


class Drivers:
    """One cluster for each driver."""

    def __init__(self, stack: ExitStack, program: Path, flink: SessionCluster, scratch: Path) -> None:
        self.version: str = http_request(f"{flink.url}/config")[1]["flink-version"]
        # The CLI of Flink 1.18 supports no prefix.
        proxy = Proxy(flink, "" if self.version.startswith("1.18") else "/behind/proxy")
        settings = {"engine": "flink", "engine.flink.rest": proxy.url} | SETTINGS
        self.cli = DriverCluster(stack, program, scratch / "cli", settings | {"engine.flink.home": flink.home}, nodes=0)
        self.rest = DriverCluster(stack, program, scratch / "rest", settings, nodes=0)


def metactl(cluster: DriverCluster, *args: str) -> subprocess.CompletedProcess[str]:
    command = [*cluster.admin_command, *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=2 * WITHIN, check=False)


def until_waiting(cluster: DriverCluster, trigger: str, reason: str) -> Json:
    def run() -> Json | None:
        found = cluster.status(trigger).get("run", {})
        return found if reason in (found.get("waiting") or "") else None

    found = until(f"{trigger} reports: {reason}", run)
    print(f"ok: {trigger} reports: {found['waiting']}", flush=True)
    return found


def cancel(cluster: DriverCluster, flink: SessionCluster, job: str) -> None:
    cluster.request(f"/jobs/{job}?mode=cancel", "PATCH")
    until(f"{job} is cancelled", lambda: flink.jobs().get(job) == "CANCELED")


def fails(cluster: DriverCluster, trigger: str, jar: Path, argument: str, *causes: str) -> str:
    """Checks that `run submit --wait` and the run's status report a failure of main(). Returns the job."""
    done = metactl(cluster, "run", "submit", "--trigger-id", trigger, "--wait", str(jar), argument)
    is_reported = done.returncode == JOB_FAILED and all(cause in done.stdout for cause in causes)
    check(f"{trigger} fails with {causes}", is_reported, done)
    run = cluster.status(trigger)["run"]
    check(f"{trigger} has the failure in its status", causes[0] in run["main-failure"]["stack-trace"], run)
    return str(run["jobid"])


def second_job(drivers: Drivers, flink: SessionCluster, jars: Jars) -> None:
    # Only the CLI before Flink 2.3 and a JobManager of Flink 2 reject a second job.
    is_flink_1 = drivers.version.startswith("1.")
    cluster = drivers.cli if is_flink_1 else drivers.rest
    job = fails(cluster, "two-inserts", jars["SqlJob"], "two", "a run submits one job", "StatementSet")
    check("the first job keeps running", flink.jobs().get(job) == "RUNNING", flink.jobs())
    cancel(cluster, flink, job)
    if is_flink_1 or drivers.version.startswith(("2.0.", "2.1.", "2.2.")):
        print("skipped: a second job through the CLI, which needs Flink 2.3", flush=True)
        return
    before = set(flink.jobs())
    drivers.cli.run("two-jobs", jars["SqlJob"], "two")
    job = drivers.cli.job("two-jobs")
    further = until("the CLI submits a second job", lambda: next(iter(set(flink.jobs()) - before - {job}), None))
    cancel(drivers.cli, flink, job)
    until("the second job is cancelled with its run", lambda: flink.jobs().get(further) == "CANCELED")


def main_failures(drivers: Drivers, flink: SessionCluster, jars: Jars) -> None:
    fails(drivers.rest, "throws-at-once", jars["LateThrow"], "0", "late boom")
    result = drivers.rest.completed("throws-at-once")["operation"]
    check("an early failure is the run's result", "failure-cause" in result, result)
    job = fails(drivers.cli, "throws-later", jars["LateThrow"], "12", "late boom")
    until("the finished job is FAILED", lambda: "state: FAILED" in metactl(drivers.cli, "job", "status", job).stdout)
    job = fails(drivers.rest, "awaits-in-job-manager", jars["SqlJob"], "await", "set engine.flink.home")
    cancel(drivers.rest, flink, job)


def until_tasks_run(flink: SessionCluster, job: str) -> Json:
    def details() -> Json | None:
        found = http_request(f"{flink.url}/jobs/{job}")[1] or {}
        states = {vertex["status"] for vertex in found.get("vertices", [])}
        return found if states == {"RUNNING"} else None

    return until(f"the tasks of {job} run", details)


def savepoint(cluster: DriverCluster, flink: SessionCluster, job: str) -> Path:
    body = json.dumps({"target-directory": (flink.scratch / "savepoints").as_uri()}).encode()
    path = f"/jobs/{job}/savepoints"
    trigger = cluster.request(path, "POST", body)[1]["request-id"]
    result = until("a savepoint completes", lambda: (cluster.request(f"{path}/{trigger}")[1] or {}).get("operation"))
    check("a savepoint is taken", "location" in result, result)
    return Path(result["location"].removeprefix("file:"))


def restored_job(cluster: DriverCluster, flink: SessionCluster, jars: Jars, name: str, path: Path, as_keys: bool) -> None:
    """Starts a job with every parameter, from a savepoint whose state matches none of its operators."""
    job = uuid.uuid4().hex
    configuration = {
        "pipeline.name": name,
        "app.plain": 'a=b "c" d',
        "app.password": "p: w",
        "execution.checkpointing.interval": "500ms",
    }
    restore: Json = {"savepointPath": path.as_uri(), "allowNonRestoredState": True, "restoreMode": "CLAIM"}
    if as_keys:
        keys = ["execution.savepoint.path", "execution.savepoint.ignore-unclaimed-state", "execution.savepoint-restore-mode"]
        configuration |= dict(zip(keys, [path.as_uri(), "true", "CLAIM"], strict=True))
        restore = {}
    arguments = ["another-source", *ARGUMENTS]
    more = {"entryClass": "ParameterJob", "jobId": job, "parallelism": 2, "flinkConfiguration": configuration}
    cluster.run(name, jars["NoJob"], *arguments, **more, **restore)
    check(f"{name}: jobId and entryClass", cluster.job(name) == job)
    details = until_tasks_run(flink, job)
    check(f"{name}: parallelism", {vertex["parallelism"] for vertex in details["vertices"]} == {2}, details)
    received = http_request(f"{flink.url}/jobs/{job}/config")[1]["execution-config"]["user-config"]
    check(f"{name}: arguments", received["arguments"] == "|".join(arguments), received)
    found = [details["name"], received["plain"], received["hidden"]]
    check(f"{name}: flinkConfiguration", found == list(configuration.values())[:3], found)
    restored = http_request(f"{flink.url}/jobs/{job}/checkpoints")[1]["latest"]["restored"]
    check(f"{name}: savepointPath and allowNonRestoredState", path.name in str(restored), restored)
    # Flink deletes a savepoint after the next checkpoint only if it has claimed it.
    until(f"{name}: Flink deletes the claimed savepoint", lambda: not (path / "_metadata").exists())
    print(f"ok: {name}: restoreMode", flush=True)
    cancel(cluster, flink, job)


def parameters(drivers: Drivers, flink: SessionCluster, jars: Jars) -> None:
    drivers.rest.run("original", jars["ParameterJob"], "source")
    original = drivers.rest.job("original")
    until_tasks_run(flink, original)
    for name, cluster in [("cli", drivers.cli), ("rest", drivers.rest)]:
        for form in ["parameters", "keys"]:
            path = savepoint(drivers.rest, flink, original)
            restored_job(cluster, flink, jars, f"{form}-{name}", path, as_keys=form == "keys")
    cancel(drivers.rest, flink, original)


def unhealthy_jobs(cluster: DriverCluster, flink: SessionCluster, jars: Jars) -> None:
    restarts = {
        "restart-strategy.type": "fixed-delay",
        "restart-strategy.fixed-delay.attempts": "100000",
        "restart-strategy.fixed-delay.delay": "200ms",
    }
    cluster.run("loop", jars["FailTask"], flinkConfiguration=restarts)
    run = until_waiting(cluster, "loop", "task boom")
    listed = metactl(cluster, "run", "list").stdout
    check("a restart loop is shown", run["job-state"] == "RESTARTING" and "task boom" in listed, (run, listed))
    cancel(cluster, flink, run["jobid"])
    cluster.run("too-wide", jars["ForeverJob"], parallelism=SLOTS + 1)
    cancel(cluster, flink, until_waiting(cluster, "too-wide", "free task slots")["jobid"])


def await_and_outage(cluster: DriverCluster, flink: SessionCluster, jars: Jars) -> None:
    cluster.run("awaits", jars["SqlJob"], "await")
    until_waiting(cluster, "awaits", "main() to submit")
    cluster.run("queued", jars["FinishJob"])
    until_waiting(cluster, "queued", "submission permit")
    job = cluster.job("awaits")
    cluster.job("queued")
    check("a main() in await() keeps no permit", flink.jobs().get(job) == "RUNNING", flink.jobs())
    flink.kill("jobmanager")
    until_waiting(cluster, "awaits", "state there is unknown")
    status = cluster.request(f"/jobs/{job}/status")[1]
    check("the job's status shows the outage", "unknown" in status.get("waiting", ""), status)
    # Only an outage that is longer than the limit shows whether it counts.
    time.sleep(FORGOTTEN_AFTER)
    flink.start("jobmanager")
    until_waiting(cluster, "awaits", "recover the job")
    since = time.monotonic()
    until("the lost job fails", lambda: cluster.status("awaits")["run"]["job-state"] == "FAILED")
    waited, shown = time.monotonic() - since, metactl(cluster, "job", "status", job).stdout
    check("ENGINE_FORGOT follows the limit", "ENGINE_FORGOT" in shown and waited > FORGOTTEN_AFTER / 2, (waited, shown))
    check("the outage is not a failure of main()", "mainFailure" not in shown, shown)


def main() -> None:
    home, program, scratch = path_arguments()
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        drivers = Drivers(stack, program, flink, scratch)
        parameters(drivers, flink, jars)
        second_job(drivers, flink, jars)
        main_failures(drivers, flink, jars)
        unhealthy_jobs(drivers.rest, flink, jars)
        await_and_outage(drivers.cli, flink, jars)


if __name__ == "__main__":
    main()
