#!/usr/bin/env python3
"""front.py FLINK_HOME METASTORED DIR: Flink's own clients at two dispatchers, of which the one that answered last is killed
before each call: `bin/flink`, a REST client from PyPI, and Flink's web page in a browser (wants npm; pictures in DIR).

metactl has to be beside METASTORED.
"""
import shutil
import subprocess
import sys

from scene import HERE, WITHIN, Ours, ask, check, stage, until

CLIENT = "flink-rest-client==1.0.8"
BROWSER = ["puppeteer-core@24.43.1", "@sparticuz/chromium@147.0.0"]


class Front:
    """Two dispatchers, one of them always just started."""

    def __init__(self, ours):
        self.ours, self.last = ours, 0

    def next(self):
        """HOST:PORT of one that lives, after the one before was killed."""
        before, self.last = self.last, 1 - self.last
        name = f"dispatcher-{before + 1}"
        self.ours.kill(name)
        self.ours.script("start", name)
        return self.ours.dispatchers[self.last].removeprefix("http://")


def program(front, flink, jars, by_run):
    def client(*args):
        command = [flink.home / "bin/flink", args[0], "-m", front.next(), *args[1:]]
        done = subprocess.run(command, env=flink.environment, capture_output=True, text=True, timeout=WITHIN)
        check(f"flink {args[0]}", done.returncode == 0, done.stdout + done.stderr)
        return done.stdout

    client("run", jars["FinishJob"])
    job = client("run", "-d", jars["ForeverJob"]).rsplit("JobID ", 1)[1].split()[0]
    until("its task runs", lambda: flink.jobs().get(job) == "RUNNING")
    listed = client("list")
    check("flink list has it, and what a run made", job in listed and by_run in listed, listed)
    target = (flink.place / "savepoints").as_uri()
    client("savepoint", job, target)
    client("checkpoint", job)
    client("stop", "-p", target, job)
    client("info", jars["FinishJob"])
    client("cancel", by_run)
    state = lambda: (ask(f"{front.ours.any()}/jobs/{by_run}/status")[1] or {}).get("status")
    until("what is cancelled there is so here", lambda: state() == "CANCELED")


def library(front, place, job, jar):
    target = place / "python"
    subprocess.run([sys.executable, "-m", "pip", "install", "-q", "--target", target, CLIENT], check=True)
    sys.path.insert(0, str(target))
    from flink_rest_client import FlinkRestClient

    def client():
        host, port = front.next().split(":")
        return FlinkRestClient.get(host=host, port=int(port))

    check("the library's overview", client().overview()["slots-total"] > 0)
    check("its jobs", job in client().jobs.job_ids())
    check("a job", client().jobs.get(job)["state"] == "RUNNING")
    vertex = client().jobs.get_vertex_ids(job)[0]
    check("a vertex", client().jobs.get_vertex(job, vertex).details()["id"] == vertex)
    check("its metrics", client().jobs.get_metrics(job))
    trigger = client().jobs.create_savepoint(job, (place / "savepoints").as_uri())
    until("its savepoint is made", lambda: trigger.status["status"]["id"] == "COMPLETED")
    uploaded = client().jars.upload(str(jar))["filename"].rsplit("/", 1)[-1]
    check("a JAR is run", client().jars.run(uploaded))


def pages(front, place, job):
    if not shutil.which("npm"):
        raise SystemExit("FAILED: the web page needs npm for its browser")
    web = place / "web"
    web.mkdir()
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--prefix", web, *BROWSER], check=True)
    shutil.copy(HERE / "web.mjs", web)
    for name, at, texts in [
        ("overview", "overview", ["Available Task Slots", "forever"]),
        ("job", f"job/running/{job}/overview", ["forever", "Cancel Job", "Sequence Source"]),
        ("submit", "submit", ["Uploaded Jars", "ForeverJob.jar"]),
    ]:
        command = ["node", web / "web.mjs", f"http://{front.next()}/#/{at}", place / f"{name}.png", *texts]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WITHIN)
        check(f"the web page's {name}", done.returncode == 0, done.stderr)


def main():
    reason = "the library and the web page cannot send a credential; secured.py covers Flink's command line"
    with stage(sys.argv[1:], lambda *site: Ours(*site, unsecured=reason)) as (flink, ours, jars):
        front = Front(ours)
        job = ours.forever(jars["ForeverJob"], flink)
        pages(front, flink.place, job)
        library(front, flink.place, job, jars["FinishJob"])
        program(front, flink, jars, job)


main()
