"""Uses Flink's own clients through two dispatchers, and kills the dispatcher of each call before the next call.

    python3 -m systest.campaigns.flink.clients FLINK_HOME METASTORED DIR

The clients are Flink's web UI in a browser, a REST client from PyPI, and `bin/flink`. Screenshots of the UI stay in DIR.
metactl must be beside METASTORED; npm and pip are needed.
"""
import importlib
import random
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from systest.harness.checks import WITHIN, check, check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs
from systest.harness.paths import ROOT, make_empty, path_arguments
from systest.harness.processes import Command
from systest.harness.rest_client import RestClient
from systest.harness.session import SessionCluster

PYTHON_CLIENT = "flink-rest-client==1.0.8"
BROWSER_PACKAGES = ["puppeteer-core@24.43.1", "@sparticuz/chromium@147.0.0"]
BROWSER_SCRIPT = ROOT / "system-tests/flink/web.mjs"


class AlternatingDispatchers:
    """Switches between the two dispatchers of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.current = cluster, 0

    def switch(self) -> str:
        """Kills and restarts the dispatcher that was used last, and returns HOST:PORT of the other."""
        self.cluster.start(self.cluster.kill(f"dispatcher-{self.current + 1}"))
        self.current = 1 - self.current
        return self.cluster.dispatchers[self.current].removeprefix("http://")


def check_web_ui(dispatchers: AlternatingDispatchers, scratch: Path, job: str) -> None:
    # Node.js looks for the packages beside the script.
    directory = scratch / "web"
    directory.mkdir()
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--prefix", directory, *BROWSER_PACKAGES], check=True)
    shutil.copy(BROWSER_SCRIPT, directory)
    pages = [
        ("overview", "overview", ["Available Task Slots", "forever"]),
        ("job", f"job/running/{job}/overview", ["forever", "Cancel Job", "Sequence Source"]),
        ("submit", "submit", ["Uploaded Jars", "ForeverJob.jar"]),
    ]
    for name, route, texts in pages:
        url = f"http://{dispatchers.switch()}/#/{route}"
        command: Command = ["node", directory / BROWSER_SCRIPT.name, url, scratch / f"{name}.png", *texts]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WITHIN, check=False)
        check(f"the web UI shows the page {name}", done.returncode == 0, done.stderr)


def check_python_client(dispatchers: AlternatingDispatchers, scratch: Path, job: str, jar: Path) -> None:
    directory = scratch / "python"
    subprocess.run([sys.executable, "-m", "pip", "install", "-q", "--target", directory, PYTHON_CLIENT], check=True)
    sys.path.insert(0, str(directory))
    library = importlib.import_module("flink_rest_client")

    def client() -> Any:
        host, port = dispatchers.switch().split(":")
        return library.FlinkRestClient.get(host=host, port=int(port))

    check("the library reads the overview", client().overview()["slots-total"] > 0)
    check("the library lists the jobs", job in client().jobs.job_ids())
    check("the library reads a job", client().jobs.get(job)["state"] == "RUNNING")
    vertex = client().jobs.get_vertex_ids(job)[0]
    check("the library reads a vertex", client().jobs.get_vertex(job, vertex).details()["id"] == vertex)
    check("the library reads a job's metrics", client().jobs.get_metrics(job))
    savepoint = client().jobs.create_savepoint(job, (scratch / "savepoints").as_uri())
    until("the library's savepoint completes", lambda: savepoint.status["status"]["id"] == "COMPLETED")
    jar_id = Path(client().jars.upload(str(jar))["filename"]).name
    check("the library runs a JAR", client().jars.run(jar_id))


def check_command_line(dispatchers: AlternatingDispatchers, flink: SessionCluster, jars: dict[str, Path], job_of_run: str) -> None:
    def run(action: str, *args: str | Path) -> str:
        command: Command = [flink.home / "bin/flink", action, "-m", dispatchers.switch(), *args]
        done = subprocess.run(command, env=flink.environment, capture_output=True, text=True, timeout=WITHIN, check=False)
        check(f"flink {action}", done.returncode == 0, done.stdout + done.stderr)
        return done.stdout

    run("run", jars["FinishJob"])
    job = run("run", "-d", jars["ForeverJob"]).rsplit("JobID ", 1)[1].split()[0]
    until("the detached job runs", lambda: flink.jobs().get(job) == "RUNNING")
    listed = run("list")
    check("flink list shows its own job and that of a run", job in listed and job_of_run in listed, listed)
    savepoints = (flink.scratch / "savepoints").as_uri()
    run("savepoint", job, savepoints)
    run("checkpoint", job)
    run("stop", "-p", savepoints, job)
    run("info", jars["FinishJob"])
    run("cancel", job_of_run)
    random.choice(dispatchers.cluster.clients).await_state("the run's job is cancelled", job_of_run, "CANCELED")


def main() -> None:
    home, metastored, scratch = path_arguments()
    check_quietly("npm is on PATH", shutil.which("npm"), "it installs the browser for the web UI")
    make_empty(scratch)
    jars = compile_jobs(home, scratch)
    with ExitStack() as stack:
        flink = SessionCluster(stack, home, scratch)
        cluster = Cluster(stack, metastored, scratch, replicas=3, dispatchers=2, nodes=2, session=flink,
                          unsecured="the library and the web UI cannot send a credential; secured.py covers Flink's command line")
        cluster.clients[0].submit("forever", jars["ForeverJob"])
        job = cluster.clients[1].await_job("forever")
        RestClient(flink.url).await_tasks(job)
        dispatchers = AlternatingDispatchers(cluster)
        check_web_ui(dispatchers, scratch, job)
        check_python_client(dispatchers, scratch, job, jars["FinishJob"])
        check_command_line(dispatchers, flink, jars, job)


if __name__ == "__main__":
    main()
