#!/usr/bin/env python3
"""Flink applications on our nodes: `applications.py FLINK_HOME METASTORED DIR [PART]...`. Needs root.

The parts are tour, access, upgrades, drain, faults, failures, task_managers, finished_once, metrics, sql, examples, versions,
scale and those of pauses.py and undisturbed.py; the default is all.
The cluster is secured, and each node has a network namespace. A deployment of Tally runs throughout.
"""
import json
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from itertools import cycle, islice
from pathlib import Path

import pauses
import scrapes
import undisturbed
from ha_cluster import prepare, with_plugin
from hosts import NODES, REPLICAS, Hosts, jvms, leave_the_host_network
from scene import check, check_quietly, until
from tally import Tally

import examples

FAULTS = 30
FAULT_KINDS = ("jobmanager", "taskmanager", "node", "node restart", "partition", "short partition", "replica", "dispatcher")
SMALL = {"jobmanager.memory.process.size": "900m"}


class Scene:
    def __init__(self, stack, arguments, parts):
        original = Path(arguments[0]).resolve()
        self.home, program, self.place, _, jar = prepare(arguments)
        self.shared, self.state = self.place / "shared", self.place / "state"
        for directory in (self.shared, self.state):
            directory.mkdir()
        self.shared.chmod(0o777)
        settings = {
            "engine.flink.home": self.home, "engine.flink.state-dir": self.state, "node.slots": 4,
            "job.sandbox.write-paths": self.shared, "job.sandbox.pass-env": "JVM_ARGS", "engine.flink.listen-range": "20000-20099",
        }
        if "examples" in parts:
            self.examples = examples.fetch(original)
            settings["job.sandbox.read-paths"] = f"{self.examples},{sys.base_prefix}"
        if "versions" in parts and (newer := [it for it in original.parent.glob("flink-[0-9]*") if it > original]):
            with_plugin(max(newer), self.place / "newer")
            settings["engine.flink.other-homes"] = self.place / "newer"
        if "metrics" in parts:
            shutil.copytree(original / "plugins/metrics-prometheus", self.home / "plugins/metrics-prometheus")
        self.hosts = Hosts(stack, program, self.place, settings)
        self.prometheus = scrapes.Prometheus.as_viewer(stack, self.hosts, self.place)
        self.tally = Tally(self.hosts.metactl, None, jar, "tally", self.hosts.context)
        self.tally.file = self.shared / "tally.txt"
        self.tally.file.touch()
        self.tally.file.chmod(0o666)
        adaptive = {"jobmanager.scheduler": "adaptive", "jobmanager.adaptive-scheduler.scaling-interval.min": "1 s"}
        self.run = {"mode": "application", "memory": "1GiB", "config": SMALL | adaptive}

    def apply(self, version, **run):
        self.run |= run
        self.tally.ok(*self.tally.write(version, self.run), "--wait")

    def describe(self, job):
        return json.loads(self.tally.ok("-o", "json", "job", "describe", job))

    def processes(self):
        """The job and the node of the JobManager, and then of each TaskManager."""
        job = self.tally.describe()["job"]
        found = self.describe(job)
        return [(job, found["history"]["attempts"][-1]["node"]), *((it["job"], it["node"]) for it in found["taskManagers"])]

    def recovers(self, starts):
        until("the job runs again", lambda: len(self.tally.starts()) > starts, within=180)
        self.tally.checkpoints_again(within=180)

    def kill(self, job):
        starts = len(self.tally.starts())
        os.kill(until("a JVM", lambda: next(iter(jvms(job)), None)), signal.SIGKILL)
        self.recovers(starts)

    def submit(self, name, program, *args, flags=()):
        """Starts an application, and returns its job."""
        settings = [f"-D{key}={value}" for key, value in SMALL.items()]
        self.tally.ok("run", "submit", "--trigger-id", name, "--mode", "application", "--memory", "1GiB", *settings, *flags, program,
                      "--", *args)
        return json.loads(self.tally.ok("-o", "json", "run", "describe", name))["job"]

    def ended(self, job):
        """Waits until nothing is left of an application, and returns its state and its description."""
        until(f"{job} ends", lambda: self.state_of(job) in ("FINISHED", "FAILED", "CANCELED"), within=240)
        until(f"nothing is left of {job}", lambda: not self.keys(job))
        found = self.describe(job)
        check_quietly("no process is left", not any(map(jvms, [job, *(it["job"] for it in found["taskManagers"])])), found)
        return self.state_of(job), found

    def state_of(self, job):
        return json.loads(self.tally.ctl("-o", "json", "job", "status", job)[1].splitlines()[0])["state"]

    def keys(self, job):
        listed = self.tally.ok("get", "--prefix", "--keys-only", "/").split()
        return [key for key in listed if job in key and key.startswith(("/flink-", "/job-application/", "/run-secret/"))]


def tour(scene):
    (job, node), (task_manager, other) = scene.processes()
    check("the processes are spread", node != other, node)
    labels = scene.prometheus.progress()
    scrapes.check_formats(scene)
    scene.kill(job)
    scene.kill(task_manager)
    scene.tally.check_recoveries()
    check("a killed JobManager and a killed TaskManager are replaced", scene.tally.describe()["job"] == job)
    check("Flink's metrics continue in the same series", (found := scene.prometheus.progress()) == labels, (labels, found))
    log = scene.tally.ok("job", "logs", job, "--process", "taskmanager-1")
    check("a TaskManager's log can be read", "TaskManagerRunner" in log, log[-500:])


def access(scene):
    hosts, job = scene.hosts, scene.tally.describe()["job"]
    viewer = scene.tally.ok("token", "create", "ada", "--role", "viewer").split()[-1]
    status, details, headers, _ = hosts.ask(f"/jobs/{job}", viewer)
    check("a dispatcher serves the job from its JobManager", details["vertices"] and "sandbox" in headers["Content-Security-Policy"])
    status, page, _, url = hosts.ask(f"/flink-clusters/{job}", viewer)
    ticket = url.removesuffix("index.html")
    check("a viewer opens its web UI", status == 200 and "<flink-root" in page, page)
    for base, path, token, body, expected in [
        (ticket, "overview", "", None, 200),
        (ticket.replace("/flink-ui/" + job + "/1", "/flink-ui/" + job + "/2"), "overview", "", None, 403),
        (ticket, f"jobs/{job}/yarn-cancel", "", None, 403),
        (ticket, "jobmanager/%65nvironment", "", None, 403),
        (url.split("/flink-ui")[0], f"/flink-clusters/{job}/overview", "", None, 401),
        (url.split("/flink-ui")[0], f"/flink-clusters/{job}/taskmanagers", viewer, None, 200),
        (url.split("/flink-ui")[0], f"/jobs/{job}/savepoints", viewer, b"{}", 403),
    ]:
        check_quietly(path, hosts.ask(path, token, body, url=base)[0] == expected, hosts.ask(path, token, body, url=base))
    print("ok: roles and tickets apply", flush=True)
    for process, start in [("jobmanager", "ClusterEntrypoint"), ("taskmanagers/taskmanager-1", "TaskManagerRunner")]:
        listed = {file["name"]: file["size"] for file in hosts.ask(f"{process}/logs", "", url=ticket)[1]["logs"]}
        logs = [hosts.ask(f"{process}/{path}", "", url=ticket)[1] for path in ("log", "logs/stdout.log")]
        check(f"the UI shows the log of {process}", all(start in log and log.count(" Current Hadoop/") == 1 for log in logs), logs)
        check("Flink writes no second copy", all(size < 200 for name, size in listed.items() if name.startswith("flink-")), listed)
    for process in (jvms(own)[0] for own, _ in scene.processes()):
        sockets = subprocess.check_output(["nsenter", "--net", "--target", str(process), "ss", "-Hltnp"], text=True).splitlines()
        ports = [int(line.split()[3].rsplit(":", 1)[1]) for line in sockets if f"pid={process}," in line]
        check("a process listens only within engine.flink.listen-range", ports and all(20000 <= port <= 20099 for port in ports), ports)
    leader = hosts.ask("/flink-clusters")[1]["clusters"][0]["leader"]
    host, port = leader.removeprefix("https://").split(":")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.load_cert_chain(hosts.context.with_name("tls.crt"), hosts.context.with_name("tls.key"))
    with suppress(ssl.SSLError, ConnectionError), tls.wrap_socket(socket.create_connection((host, port))):
        check("Flink's port rejects even an admin's certificate", False)
    token = next(scene.place.glob(f"data/**/{job}/*/launch/store-token")).read_text()
    hosts.injected.append(f'user="{job}" role="flink" action="Range"')
    statuses = [hosts.read_store(token, key) for key in (f"/flink-ha/{job}/a", "/flink-ha/other/a", f"/job/{job}", "/flink-token/a")]
    check("its store token reaches only its own keys", statuses == [200, 403, 403, 403], statuses)


def upgrades(scene):
    before, known = scene.processes(), len(scene.tally.handovers())
    scene.tally.ok(*scene.tally.write("wide-2", scene.run), "--wait")
    until("the old processes have ended", lambda: not any(jvms(job) for job, _ in before), within=1)
    job = scene.tally.describe()["job"]
    check("an upgrade keeps the state", scene.tally.handovers()[known][0].count == scene.tally.handovers()[known][1].count)
    scene.apply("wide-2", parallelism=2)
    widths = [vertex["parallelism"] for vertex in scene.hosts.ask(f"/jobs/{job}")[1]["vertices"]]
    check("the adaptive scheduler rescales in place", widths == [1, 2] and scene.processes()[0][0] == job, widths)
    scene.tally.check_recoveries()


def scale(scene):
    tally, (job, _), *before = scene.tally, *scene.processes()
    fixed, wide = scene.hosts.ask(f"/jobs/{job}")[1]["vertices"]
    code, output = tally.ctl("deployment", "scale", tally.name, "2", "--operator", fixed["id"], "--wait")
    check("an operator that the program has fixed stays at 1", code == 10 and "has fixed Source" in output, output)
    width = wide["parallelism"] + 1
    tally.ok("deployment", "scale", tally.name, str(width), "--operator", wide["id"], "--wait")
    widths = [vertex["parallelism"] for vertex in scene.hosts.ask(f"/jobs/{job}")[1]["vertices"]]
    check("one operator is rescaled, on a new TaskManager", widths == [1, width] and len(scene.processes()) == len(before) + 2, widths)
    tally.ok("deployment", "scale", tally.name, str(width - 1), "--wait")
    starts = len(tally.starts())
    until("the empty TaskManager is gone", lambda: len(scene.processes()) == len(before) + 1)
    tally.checkpoints_again()
    check("its end does not restart the job", len(tally.starts()) == starts)
    tally.check_recoveries()


def drain(scene):
    for at, name in enumerate(["JobManager", "TaskManager"]):
        before, starts = scene.processes(), len(scene.tally.starts())
        job, node = before[at]
        scene.tally.ok("node", "drain", node)
        scene.recovers(starts)
        until("a drain moves the processes", lambda node=node: node not in [it for _, it in scene.processes()])
        scene.tally.ok("node", "drain", node, "--cancel")
        scene.tally.check_recoveries()
        log = (scene.place / f"{node}.log").read_text().splitlines()
        has_waited = any(job in line and "replacements of the moving processes are ready" in line for line in log)
        check(f"a drain starts the next {name} first", has_waited and len(scene.processes()) == len(before), scene.processes())


def faults(scene):
    """Half of the faults hit an application with a standby of each kind. Both have local state."""
    seed = int(os.environ.get("SEED") or random.randrange(1 << 32))
    print(f"seed {seed}", flush=True)
    chance = random.Random(seed)
    for standby in (0, 1):
        with pauses.with_keyed_state(scene, f"faults-{standby}", parallelism=2, standby=standby):
            inject_faults(scene, chance, FAULTS // 2)


def inject_faults(scene, chance, count):
    hosts, first = scene.hosts, scene.tally.describe()["job"]
    # Every kind occurs, whatever the seed.
    kinds = list(islice(cycle(FAULT_KINDS), count))
    chance.shuffle(kinds)
    for kind in kinds:
        if scene.run["standby"] and chance.random() < 0.7:
            pauses.ready_standby(scene)
        processes, starts = scene.processes()[:1] + pauses.busy_task_managers(scene), len(scene.tally.starts())
        node = chance.choice(processes)[1]
        time.sleep(chance.random())
        if kind.endswith("manager"):
            scene.kill((processes[0] if kind == "jobmanager" else chance.choice(processes[1:]))[0])
        elif kind.endswith("partition"):
            hosts.partition(node, True)
            time.sleep(chance.uniform(1, 5)) if kind.startswith("short") else scene.recovers(starts)
            hosts.partition(node, False)
        else:
            name = {"replica": chance.choice(list(REPLICAS)), "dispatcher": "dispatcher-1"}.get(kind, node)
            hosts.kill(name)
            if kind == "node":
                scene.recovers(starts)
            hosts.start(name)
        scene.tally.checkpoints_again(within=180)
        until("the cluster is whole", lambda: all(name in str(hosts.ask("/nodes")) for name in NODES))
    scene.tally.check_recoveries()
    check(f"state is exact after {dict(Counter(kinds))}", scene.tally.describe()["job"] == first)


def failures(scene):
    starts, jar = len(scene.tally.starts()), lambda name: scene.place / f"{name}.jar"
    cases = [
        ("throws", jar("ThrowJob"), [], [], "boom"),
        ("no-job", jar("NoJob"), [], [], "execute()"),
        ("no-class", jar("NoJob"), [], ["--class", "Absent"], "Absent"),
        ("throws-late", jar("LateThrow"), ["15"], [], "late boom"),
        ("main-exits", jar("FatalJob"), ["main", "exit"], [], "exited"),
        ("main-out-of-memory", jar("FatalJob"), ["main", "memory"], [], "OutOfMemoryError"),
        ("task-exits", jar("FatalJob"), ["task", "exit"], [], "TaskExecutor is shutting down"),
        ("task-out-of-memory", jar("FatalJob"), ["task", "memory"], [], "OutOfMemoryError"),
    ]
    for name, program, args, flags, cause in cases:
        state, found = scene.ended(scene.submit(name, program, *args, flags=flags))
        text = (found["lastFailure"] or {}).get("text", "")
        check(f"{name} fails with its cause", state == "FAILED" and cause in text, (state, text))
    code, output = scene.tally.ctl("run", "submit", "--mode", "application", "--savepoint", "/absent", jar("FinishJob"))
    check("a savepoint that does not exist is rejected", code != 0 and "/absent does not exist" in output, output)
    check("they disturb no other application", len(scene.tally.starts()) == starts)


def task_managers(scene):
    """TaskManagers that cannot start fail a new application, and are only reported once one has worked."""
    for name, setting, cause in [
        ("too-small", "taskmanager.memory.task.heap.size=2g", "raise the run's memory"),
        ("bad-option", "env.java.opts.taskmanager=-Xss1k", "stack size specified is too small"),
        ("bad-setting", "taskmanager.memory.segment-size=large", "taskmanager.memory.segment-size"),
    ]:
        state, found = scene.ended(scene.submit(name, scene.place / "FinishJob.jar", flags=[f"-D{setting}"]))
        text = (found["lastFailure"] or {}).get("text", "")
        check(f"{name} fails with its cause", state == "FAILED" and cause in text, (state, text))

    # A JVM reads this file at each start.
    options, run = scene.shared / "jvm-options", scene.run
    options.write_text("-Xss1k")
    with_file = run | {"config": SMALL | {"env.java.opts.taskmanager": f"-XX:VMOptionsFile={options}"}}
    known, starts = len(scene.tally.handovers()), len(scene.tally.starts())
    code, output = scene.tally.ctl(*scene.tally.write("wide-5", with_file, start_early=False), "--wait")
    check("apply --wait fails with the cause", code != 0 and "stack size" in output, output)
    scene.recovers(starts)
    scene.tally.check_exact(known)

    options.write_text("-Xss1m")
    scene.tally.ok(*scene.tally.write("wide-6", with_file), "--wait")
    (job, _), *managers = scene.processes()
    options.write_text("-Xss1k")
    for manager, _ in managers:
        os.kill(jvms(manager)[0], signal.SIGKILL)
    until("the job names the cause", lambda: "stack size" in scene.tally.ctl("job", "status", job)[1])
    until("they keep failing", lambda: all(it["attempt"] > 6 for it in scene.describe(job)["taskManagers"]), within=180)
    starts = len(scene.tally.starts())
    options.write_text("-Xss1m")
    scene.recovers(starts)
    scene.tally.check_recoveries()
    check("TaskManagers that have worked are replaced without limit", scene.tally.describe()["job"] == job)


def finished_once(scene):
    """Kills the JobManager of a job that has finished, while its main() still runs."""
    job = scene.submit("once", scene.place / "OnceJob.jar", scene.shared / "once.txt")
    until("the job has finished", lambda: "waiting for main()" in scene.tally.ctl("job", "status", job)[1], within=120)
    os.kill(jvms(job)[0], signal.SIGKILL)
    state, found = scene.ended(job)
    runs = (scene.shared / "once.txt").read_text().split()
    check("a finished job never runs again", (state, runs, len(found["history"]["attempts"])) == ("FINISHED", ["ran"], 2), (state, runs))


def versions(scene):
    if (scene.place / "newer").exists():
        known = len(scene.tally.handovers())
        scene.apply("wide-4", **{"flink-version": "2.3"})
        scene.tally.check_exact(known)
        version = scene.hosts.ask(f"/flink-clusters/{scene.tally.describe()['job']}/config")[1]["flink-version"]
        check("an upgrade changes the version, and keeps the state", version.startswith("2.3"), version)
    else:
        print("skipped: an upgrade to another version, because no newer Flink is beside this one", flush=True)


def end(scene):
    processes = scene.processes()
    scene.tally.ok("deployment", "delete", scene.tally.name)
    until("nothing is left", lambda: not scene.keys(processes[0][0]) and not any(jvms(job) for job, _ in processes))
    check("nothing is left, and doctor finds no problem", "warning" not in (report := scene.tally.ok("doctor")), report)


def main():
    parts = (tour, access, upgrades, drain, faults, failures, task_managers, finished_once, scrapes.metrics)
    parts += (*undisturbed.PARTS, *pauses.PARTS, examples.sql, examples.examples, versions, scale)
    parts = {part.__name__: part for part in parts}
    chosen = sys.argv[4:] or parts
    if "examples" in chosen:
        examples.fetch(Path(sys.argv[1]).resolve())
    leave_the_host_network()
    with ExitStack() as stack:
        scene = Scene(stack, sys.argv[1:4], chosen)
        scene.apply("wide-1")
        for name in chosen:
            parts[name](scene)
        end(scene)


main()
