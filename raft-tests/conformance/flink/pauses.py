"""Parts of applications.py that check what shortens the pauses: direct and early starts, standbys and local recovery."""
import os
import re
import signal
from contextlib import contextmanager
from pathlib import Path

from hosts import NODES, jvms
from scene import check, check_quietly, until
from tally import Tally

STATE_MIB = 8
# With such a variable, a node leaves the start of a process to Flink's scripts.
FOR_SCRIPTS = {"env": {"FLINK_UNUSED": "1"}}
ARCHIVE_OPTIONS = ("-XX:SharedArchiveFile=", "-XX:+VerifySharedSpaces", "-Xlog:cds")
# Flink's scripts pass these to each other.
UNUSED_VARIABLES = {"FLINK_INHERITED_LOGS", "FLINK_UNUSED"}


def log_of(scene, job):
    return scene.tally.ok("job", "logs", job)


def command_of(job):
    """The command and Flink's variables of a job's JVM, without what differs between any two jobs."""
    process = Path(f"/proc/{jvms(job)[0]}")
    words, variables = ((process / name).read_text().split("\0") for name in ("cmdline", "environ"))
    if "-s" in words:
        at = words.index("-s")
        del words[at:at + 2]
    words = [word for word in words if not word.startswith(ARCHIVE_OPTIONS)]
    variables = [it for it in variables if re.match("FLINK_|JAVA_HOME|ROOT_LOG|MAX_LOG", it) and it.split("=")[0] not in UNUSED_VARIABLES]
    return [re.sub(r"jobmaster(-|%2D)\d|[0-9a-f]{32}(/\d+)?", "", it) for it in words + sorted(variables)]


def busy_task_managers(scene):
    """The jobs and nodes of the TaskManagers that run tasks, once all are registered."""
    job = scene.tally.describe()["job"]

    def find():
        rows = {it["name"]: (it["job"], it["node"]) for it in scene.describe(job)["taskManagers"]}
        status, listed, *_ = scene.hosts.ask(f"/flink-clusters/{job}/taskmanagers")
        listed = listed["taskmanagers"] if status == 200 else []
        busy = [rows[it["id"]] for it in listed if it["freeSlots"] == 0]
        return busy if len(listed) == len(rows) and len(busy) == scene.run.get("parallelism", 1) else None

    return until("all TaskManagers are registered", find, within=180)


def ready_standby(scene):
    """The node and the JVM of the standby JobManager, once it can take over."""
    job = scene.tally.describe()["job"]

    def find():
        standby, processes = scene.describe(job)["standbyJobManager"], jvms(job)
        return (standby["node"], processes[1]) if standby and standby["state"] == "RUNNING" and len(processes) == 2 else None

    return until("the standby JobManager is ready", find, within=180)


@contextmanager
def with_keyed_state(scene, name, **run):
    """Replaces the scene's deployment for a while with one that has state in RocksDB."""
    original, original_run = scene.tally, scene.run
    original.ok("deployment", "suspend", original.name, "--wait")
    tally = scene.tally = Tally(scene.hosts.metactl, None, original.jar, name, scene.hosts.context)
    tally.file = scene.shared / f"{name}.txt"
    tally.file.touch()
    tally.file.chmod(0o666)
    config = {"jobmanager.memory.process.size": "900m", "state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true"}
    # As on most networks, reverse DNS has names for the nodes that their certificates lack.
    names = scene.shared / "hosts"
    names.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {node}.example\n" for node, address in NODES.items()))
    config["env.java.opts.taskmanager"] = f"-Djdk.net.hosts.file={names}"
    scene.run = original_run | {"args": [str(tally.file), "wide", "1000", str(STATE_MIB)], "config": config} | run
    tally.ok(*tally.write_file(scene.run), "--wait")
    yield
    tally.check_recoveries()
    jobs = [job for job, _ in scene.processes()]
    tally.ok("deployment", "delete", name)
    until("its processes end", lambda: not any(map(jvms, jobs)))
    scene.tally, scene.run = original, original_run
    original.ok("deployment", "resume", original.name, "--wait")


def early_start(scene):
    """One upgrade, to processes that Flink's scripts start and to standbys, which then take over."""
    tally, before = scene.tally, scene.processes()
    direct = [command_of(job) for job, _ in before[:2]]
    check_quietly("no script has run", all(" as a console application " not in log_of(scene, job) for job, _ in before), before)
    version, run = tally.lines()[-1].version, dict(scene.run)
    scene.apply(version, standby=1, **FOR_SCRIPTS)
    # On an overloaded host, the old job may have had a recovery before its stop.
    tally.check_exact(-1)
    after = scene.processes()
    events = [it["text"] for it in tally.describe()["events"]]
    steps = [f"starting the processes of job {after[0][0]}", f"stopping job {before[0][0]}", f"starting job {after[0][0]} from"]
    order = [next((at for at, text in enumerate(events) if step in text), -1) for step in steps]
    check("an upgrade starts the next processes first, and keeps the state", 0 <= order[0] < order[1] < order[2], events)
    check_quietly("the scripts have run", all(" as a console application " in log_of(scene, job) for job, _ in after), after)
    for own, (job, _) in zip(direct, after, strict=False):
        check("a direct start has the command of Flink's scripts", own == (scripted := command_of(job)), (own, scripted))

    busy, node = busy_task_managers(scene)[0]
    check("the standby is on another node", [it for _, it in after[1:]].count(node) == 1, after)
    scene.kill(busy)
    log = log_of(scene, after[0][0])
    check("Flink is told of a dead TaskManager", "whose process has ended" in log)
    check("and restarts the job after 100 ms", "initialBackoffMS=100," in log, re.findall(".*restart back ?off.*", log))
    check("the standby takes over", busy not in dict(busy_task_managers(scene)), busy)
    node, process = ready_standby(scene)
    scene.kill(after[0][0])
    is_promoted = scene.processes()[0][1] == node != after[0][1] and jvms(after[0][0])[0] == process
    check("the standby JobManager takes over, on another node", is_promoted, scene.processes())
    tally.check_recoveries()
    scene.run = run


def failed_starts(scene):
    """Generations that cannot start leave the running job alone."""
    tally, starts = scene.tally, len(scene.tally.starts())
    for name, more, cause in [
        ("a missing class", {"class": "Absent"}, "Absent"),
        ("a main() that throws", {"jar": "ThrowJob.jar"}, "boom"),
        ("a bad JVM option", {"config": scene.run["config"] | {"env.java.opts.taskmanager": "-Xss1k"}}, "stack size"),
    ]:
        code, output = tally.ctl(*tally.write("wide-7", scene.run | more), "--wait")
        tally.checkpoints_again()
        check(f"{name} fails the upgrade, and never stops the job", code != 0 and cause in output and len(tally.starts()) == starts, output)


def local_recovery(scene):
    with with_keyed_state(scene, "local", parallelism=1, standby=0):
        (job, _), (task_manager, node) = scene.processes()
        until("the size is reported", lambda: scene.describe(job)["taskManagers"][0]["localStateBytes"] >= STATE_MIB << 20)
        scene.kill(task_manager)
        log = log_of(scene, task_manager)
        is_local = scene.processes()[1][1] == node and "IncrementalLocalKeyedStateHandle" in log
        check("a TaskManager is replaced on its node, and recovers from its disk", is_local, log[-3000:])
    until("the local state is deleted", lambda: not list(scene.place.glob(f"data/*/work/flink-local/{task_manager}*")))


def class_data(scene):
    """Needs a `java` that is no wrapper script."""
    logs = [scene.place / f"{node}.log" for node in NODES]
    until("the nodes have tried", lambda: all("class data archive" in log.read_text() for log in logs), within=600)
    check_quietly("they have archives", all("made a class" in log.read_text() for log in logs), logs)
    task_manager = busy_task_managers(scene)[0][0]
    scene.kill(task_manager)
    mapped = Path(f"/proc/{until('a JVM', lambda: next(iter(jvms(task_manager)), None))}/maps")
    until("a TaskManager maps its node's archive", lambda: "classes.jsa" in mapped.read_text())
    for archive in scene.place.glob("data/*/work/flink-cache/*/*/classes.jsa"):
        copy = bytearray(archive.read_bytes())
        copy[len(copy) // 4:len(copy) // 4 + 4096] = bytes(range(256)) * 16
        archive.unlink()
        archive.write_bytes(copy)
    starts = len(scene.tally.starts())
    for job, _ in scene.processes()[1:]:
        os.kill(jvms(job)[0], signal.SIGKILL)
    scene.recovers(starts)
    scene.tally.check_recoveries()
    print("ok: a JVM uses its node's archive, and ignores a damaged one", flush=True)


PARTS = (early_start, failed_starts, local_recovery, class_data)
