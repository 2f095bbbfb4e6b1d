"""Flink applications on our nodes. Needs root.

    python3 -m systest.campaigns.flink.applications FLINK_HOME METASTORED DIR [PART]...

The parts are tour, access, upgrades, drain, faults, failures, task_managers, finished_once, metrics, sql, examples, versions,
scale and those of pauses.py and undisturbed.py; the default is all.
The cluster is secured, and each node has a network namespace. A deployment of Tally runs throughout.
"""
import os
import random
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

from systest.campaigns.flink.applications import examples, pauses, scrapes, undisturbed
from systest.campaigns.flink.applications.cluster import NODES, REPLICAS
from systest.campaigns.flink.applications.fixture import SMALL, ApplicationFixture
from systest.harness.checks import check, check_quietly, until
from systest.harness.examples import fetch_examples
from systest.harness.namespaces import leave_the_host_network
from systest.harness.processes import jvms

FAULTS = 30
FAULT_KINDS = ("jobmanager", "taskmanager", "node", "node restart", "partition", "short partition", "replica", "dispatcher")


def tour(fixture: ApplicationFixture) -> None:
    (job, node), (task_manager, other) = fixture.processes()
    check("the processes are spread", node != other, node)
    labels = scrapes.progress(fixture.prometheus)
    scrapes.check_formats(fixture)
    overview, page = (fixture.cluster.request(path)[1] for path in ("/ui/", f"/ui/jobs/{job}"))
    check("the overview counts an application once", "of 1 active job" in overview and "Flink clusters" not in overview, overview)
    check("a deployment's job cannot be run again", "Take savepoint" in page and "Run again" not in page, page)
    fixture.kill(job)
    fixture.kill(task_manager)
    fixture.tally.check_recoveries()
    check("a killed JobManager and a killed TaskManager are replaced", fixture.tally.describe()["job"] == job)
    check("Flink's metrics continue in the same series", (found := scrapes.progress(fixture.prometheus)) == labels, (labels, found))
    log = fixture.tally.ok("job", "logs", job, "--process", "taskmanager-1")
    check("a TaskManager's log can be read", "TaskManagerRunner" in log, log[-500:])


def access(fixture: ApplicationFixture) -> None:
    cluster, job = fixture.cluster, fixture.tally.describe()["job"]
    viewer = fixture.tally.ok("token", "create", "ada", "--role", "viewer").split()[-1]
    status, details, headers, _ = cluster.request(f"/jobs/{job}", viewer)
    check("a dispatcher serves the job from its JobManager", details["vertices"] and "sandbox" in headers["Content-Security-Policy"])
    status, page, _, url = cluster.request(f"/flink-clusters/{job}", viewer)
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
        check_quietly(path, cluster.request(path, token, body, url=base)[0] == expected, cluster.request(path, token, body, url=base))
    print("ok: roles and tickets apply", flush=True)
    for process, start in [("jobmanager", "ClusterEntrypoint"), ("taskmanagers/taskmanager-1", "TaskManagerRunner")]:
        listed = {file["name"]: file["size"] for file in cluster.request(f"{process}/logs", "", url=ticket)[1]["logs"]}
        logs = [cluster.request(f"{process}/{path}", "", url=ticket)[1] for path in ("log", "logs/stdout.log")]
        check(f"the UI shows the log of {process}", all(start in log and log.count(" Current Hadoop/") == 1 for log in logs), logs)
        check("Flink writes no second copy", all(size < 200 for name, size in listed.items() if name.startswith("flink-")), listed)
    for pid in (jvms(own)[0] for own, _ in fixture.processes()):
        sockets = subprocess.check_output(["nsenter", "--net", "--target", str(pid), "ss", "-Hltnp"], text=True).splitlines()
        ports = [int(line.split()[3].rsplit(":", 1)[1]) for line in sockets if f"pid={pid}," in line]
        check("a process listens only within engine.flink.listen-range", ports and all(20000 <= port <= 20099 for port in ports), ports)
    leader = cluster.request("/flink-clusters")[1]["clusters"][0]["leader"]
    host, port = leader.removeprefix("https://").split(":")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.load_cert_chain(cluster.context.with_name("tls.crt"), cluster.context.with_name("tls.key"))
    with suppress(ssl.SSLError, ConnectionError), tls.wrap_socket(socket.create_connection((host, port))):
        check("Flink's port rejects even an admin's certificate", False)
    token = next(fixture.scratch.glob(f"data/**/{job}/*/launch/store-token")).read_text()
    cluster.injected.append(f'user="{job}" role="flink" action="Range"')
    statuses = [cluster.read_store(token, key) for key in (f"/flink-ha/{job}/a", "/flink-ha/other/a", f"/job/{job}", "/flink-token/a")]
    check("its store token reaches only its own keys", statuses == [200, 403, 403, 403], statuses)


def upgrades(fixture: ApplicationFixture) -> None:
    before, known = fixture.processes(), len(fixture.tally.handovers())
    fixture.tally.ok(*fixture.tally.write("wide-2", fixture.run), "--wait")
    until("the old processes have ended", lambda: not any(jvms(job) for job, _ in before), within=1)
    job = fixture.tally.describe()["job"]
    check("an upgrade keeps the state", fixture.tally.handovers()[known][0].count == fixture.tally.handovers()[known][1].count)
    fixture.apply("wide-2", parallelism=2)
    widths = [vertex["parallelism"] for vertex in fixture.cluster.request(f"/jobs/{job}")[1]["vertices"]]
    check("the adaptive scheduler rescales in place", widths == [1, 2] and fixture.processes()[0][0] == job, widths)
    fixture.tally.check_recoveries()


def scale(fixture: ApplicationFixture) -> None:
    tally, (job, _), *before = fixture.tally, *fixture.processes()
    fixed, wide = fixture.cluster.request(f"/jobs/{job}")[1]["vertices"]
    code, output = tally.ctl("deployment", "scale", tally.name, "2", "--operator", fixed["id"], "--wait")
    check("an operator that the program has fixed stays at 1", code == 10 and "has fixed Source" in output, output)
    width = wide["parallelism"] + 1
    tally.ok("deployment", "scale", tally.name, str(width), "--operator", wide["id"], "--wait")
    widths = [vertex["parallelism"] for vertex in fixture.cluster.request(f"/jobs/{job}")[1]["vertices"]]
    check("one operator is rescaled, on a new TaskManager", widths == [1, width] and len(fixture.processes()) == len(before) + 2, widths)
    tally.ok("deployment", "scale", tally.name, str(width - 1), "--wait")
    starts = len(tally.starts())
    until("the empty TaskManager is gone", lambda: len(fixture.processes()) == len(before) + 1)
    tally.checkpoints_again()
    check("its end does not restart the job", len(tally.starts()) == starts)
    tally.check_recoveries()


def drain(fixture: ApplicationFixture) -> None:
    for at, name in enumerate(["JobManager", "TaskManager"]):
        before, starts = fixture.processes(), len(fixture.tally.starts())
        job, node = before[at]
        fixture.tally.ok("node", "drain", node)
        fixture.recovers(starts)
        until("a drain moves the processes", lambda node=node: node not in [it for _, it in fixture.processes()])
        fixture.tally.ok("node", "drain", node, "--cancel")
        fixture.tally.check_recoveries()
        log = (fixture.scratch / f"{node}.log").read_text().splitlines()
        has_waited = any(job in line and "replacements of the moving processes are ready" in line for line in log)
        check(f"a drain starts the next {name} first", has_waited and len(fixture.processes()) == len(before), fixture.processes())


def faults(fixture: ApplicationFixture) -> None:
    """Half of the faults hit an application with a standby of each kind. Both have local state."""
    seed = int(os.environ.get("SEED") or random.randrange(1 << 32))
    print(f"seed {seed}", flush=True)
    rng = random.Random(seed)
    for standby in (0, 1):
        with pauses.with_keyed_state(fixture, f"faults-{standby}", parallelism=2, standby=standby):
            inject_faults(fixture, rng, FAULTS // 2)


def inject_faults(fixture: ApplicationFixture, rng: random.Random, count: int) -> None:
    cluster, first = fixture.cluster, fixture.tally.describe()["job"]
    # Every kind occurs, whatever the seed.
    kinds = list(islice(cycle(FAULT_KINDS), count))
    rng.shuffle(kinds)
    for kind in kinds:
        if fixture.run["standby"] and rng.random() < 0.7:
            pauses.ready_standby(fixture)
        processes, starts = fixture.processes()[:1] + pauses.busy_task_managers(fixture), len(fixture.tally.starts())
        node = rng.choice(processes)[1]
        time.sleep(rng.random())
        if kind.endswith("manager"):
            fixture.kill((processes[0] if kind == "jobmanager" else rng.choice(processes[1:]))[0])
        elif kind.endswith("partition"):
            cluster.hosts[node].cut()
            time.sleep(rng.uniform(1, 5)) if kind.startswith("short") else fixture.recovers(starts)
            cluster.hosts[node].cut(False)
        else:
            name = {"replica": rng.choice(list(REPLICAS)), "dispatcher": "dispatcher-1"}.get(kind, node)
            cluster.kill(name)
            if kind == "node":
                fixture.recovers(starts)
            cluster.start(name)
        fixture.tally.checkpoints_again(within=180)
        until("the cluster is whole", lambda: all(name in str(cluster.request("/nodes")) for name in NODES))
    fixture.tally.check_recoveries()
    check(f"state is exact after {dict(Counter(kinds))}", fixture.tally.describe()["job"] == first)


def failures(fixture: ApplicationFixture) -> None:
    def jar(name: str) -> Path:
        return fixture.scratch / f"{name}.jar"

    starts = len(fixture.tally.starts())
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
        state, found = fixture.ended(fixture.submit(name, program, *args, flags=flags))
        text = (found["lastFailure"] or {}).get("text", "")
        check(f"{name} fails with its cause", state == "FAILED" and cause in text, (state, text))
    code, output = fixture.tally.ctl("run", "submit", "--mode", "application", "--savepoint", "/absent", jar("FinishJob"))
    check("a savepoint that does not exist is rejected", code != 0 and "/absent does not exist" in output, output)
    check("they disturb no other application", len(fixture.tally.starts()) == starts)


def task_managers(fixture: ApplicationFixture) -> None:
    """TaskManagers that cannot start fail a new application, and are only reported once one has worked."""
    for name, setting, cause in [
        ("too-small", "taskmanager.memory.task.heap.size=2g", "raise the run's memory"),
        ("bad-option", "env.java.opts.taskmanager=-Xss1k", "stack size specified is too small"),
        ("bad-setting", "taskmanager.memory.segment-size=large", "taskmanager.memory.segment-size"),
    ]:
        state, found = fixture.ended(fixture.submit(name, fixture.scratch / "FinishJob.jar", flags=[f"-D{setting}"]))
        text = (found["lastFailure"] or {}).get("text", "")
        check(f"{name} fails with its cause", state == "FAILED" and cause in text, (state, text))

    # A JVM reads this file at each start.
    options, run = fixture.shared / "jvm-options", fixture.run
    options.write_text("-Xss1k")
    with_file = run | {"config": SMALL | {"env.java.opts.taskmanager": f"-XX:VMOptionsFile={options}"}}
    known, starts = len(fixture.tally.handovers()), len(fixture.tally.starts())
    code, output = fixture.tally.ctl(*fixture.tally.write("wide-5", with_file, start_early=False), "--wait")
    check("apply --wait fails with the cause", code != 0 and "stack size" in output, output)
    fixture.recovers(starts)
    fixture.tally.check_exact(known)

    options.write_text("-Xss1m")
    fixture.tally.ok(*fixture.tally.write("wide-6", with_file), "--wait")
    (job, _), *managers = fixture.processes()
    options.write_text("-Xss1k")
    for manager, _ in managers:
        os.kill(jvms(manager)[0], signal.SIGKILL)
    until("the job names the cause", lambda: "stack size" in fixture.tally.ctl("job", "status", job)[1])
    until("they keep failing", lambda: all(it["attempt"] > 6 for it in fixture.describe(job)["taskManagers"]), within=180)
    starts = len(fixture.tally.starts())
    options.write_text("-Xss1m")
    fixture.recovers(starts)
    fixture.tally.check_recoveries()
    check("TaskManagers that have worked are replaced without limit", fixture.tally.describe()["job"] == job)


def finished_once(fixture: ApplicationFixture) -> None:
    """Kills the JobManager of a job that has finished, while its main() still runs."""
    job = fixture.submit("once", fixture.scratch / "OnceJob.jar", fixture.shared / "once.txt")
    until("the job has finished", lambda: "waiting for main()" in fixture.tally.ctl("job", "status", job)[1], within=120)
    os.kill(jvms(job)[0], signal.SIGKILL)
    state, found = fixture.ended(job)
    runs = (fixture.shared / "once.txt").read_text().split()
    check("a finished job never runs again", (state, runs, len(found["history"]["attempts"])) == ("FINISHED", ["ran"], 2), (state, runs))


def versions(fixture: ApplicationFixture) -> None:
    if (fixture.scratch / "newer").exists():
        known = len(fixture.tally.handovers())
        fixture.apply("wide-4", **{"flink-version": "2.3"})
        fixture.tally.check_exact(known)
        version = fixture.cluster.request(f"/flink-clusters/{fixture.tally.describe()['job']}/config")[1]["flink-version"]
        check("an upgrade changes the version, and keeps the state", version.startswith("2.3"), version)
    else:
        print("skipped: an upgrade to another version, because no newer Flink is beside this one", flush=True)


def end(fixture: ApplicationFixture) -> None:
    processes = fixture.processes()
    fixture.tally.ok("deployment", "delete", fixture.tally.name)
    until("nothing is left", lambda: not fixture.keys(processes[0][0]) and not any(jvms(job) for job, _ in processes))
    check("nothing is left, and doctor finds no problem", "warning" not in (report := fixture.tally.ok("doctor")), report)


def main() -> None:
    parts = {part.__name__: part for part in (
        tour, access, upgrades, drain, faults, failures, task_managers, finished_once, scrapes.metrics,
        *undisturbed.PARTS, *pauses.PARTS, examples.sql, examples.examples, versions, scale,
    )}
    chosen = sys.argv[4:] or parts
    if "examples" in chosen:
        fetch_examples(Path(sys.argv[1]).resolve())
    leave_the_host_network()
    with ExitStack() as stack:
        fixture = ApplicationFixture(stack, chosen)
        fixture.apply("wide-1")
        for name in chosen:
            parts[name](fixture)
        end(fixture)


if __name__ == "__main__":
    main()
