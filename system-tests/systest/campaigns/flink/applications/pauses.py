"""Parts of the campaign that check what shortens the pauses: direct and early starts, standbys and local recovery."""
import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from systest.campaigns.flink.applications.cluster import NODES
from systest.campaigns.flink.applications.fixture import ApplicationFixture
from systest.harness.checks import check, check_quietly, until
from systest.harness.processes import jvms
from systest.harness.tally import Tally

STATE_MIB = 8
# With such a variable, a node leaves the start of a process to Flink's scripts.
FOR_SCRIPTS = {"env": {"FLINK_UNUSED": "1"}}
ARCHIVE_OPTIONS = ("-XX:SharedArchiveFile=", "-XX:+VerifySharedSpaces", "-Xlog:cds")
# Flink's scripts pass these to each other.
UNUSED_VARIABLES = {"FLINK_INHERITED_LOGS", "FLINK_UNUSED"}


def log_of(fixture: ApplicationFixture, job: str) -> str:
    return fixture.tally.ok("job", "logs", job)


def expanded(process: Path, words: list[str]) -> list[str]:
    """A JVM's command with the content of its argument files. The class path comes first, because a script moves it."""
    found: list[str] = []
    for word in words:
        if word.startswith("@"):
            file = process / (f"root{word[1:]}" if word.startswith("@/") else f"cwd/{word[1:]}")
            found += [json.loads(line, strict=False) for line in file.read_text().split("\n") if line]
        elif not word.startswith("-Dmetastore.command="):
            found.append(word)
    at = found.index("-classpath")
    return found[at:at + 2] + found[:at] + found[at + 2:]


def command_of(job: str) -> list[str]:
    """The command and Flink's variables of a job's JVM, without what differs between any two jobs."""
    process = Path(f"/proc/{jvms(job)[0]}")
    words, variables = ((process / name).read_text().split("\0") for name in ("cmdline", "environ"))
    words = expanded(process, words[:-1])
    if "-s" in words:
        at = words.index("-s")
        del words[at:at + 2]
    words = [word for word in words if not word.startswith(ARCHIVE_OPTIONS)]
    variables = [it for it in variables if re.match("FLINK_|JAVA_HOME|ROOT_LOG|MAX_LOG", it) and it.split("=")[0] not in UNUSED_VARIABLES]
    return [re.sub(r"jobmaster(-|%2D)\d|[0-9a-f]{32}(/\d+)?", "", it) for it in words + sorted(variables)]


def busy_task_managers(fixture: ApplicationFixture) -> list[tuple[str, str]]:
    """The jobs and nodes of the TaskManagers that run tasks, once all are registered."""
    job = fixture.tally.describe()["job"]

    def find() -> list[tuple[str, str]] | None:
        rows = {it["name"]: (it["job"], it["node"]) for it in fixture.describe(job)["taskManagers"]}
        status, listed, *_ = fixture.cluster.request(f"/flink-clusters/{job}/taskmanagers")
        listed = listed["taskmanagers"] if status == 200 else []
        busy = [rows[it["id"]] for it in listed if it["freeSlots"] == 0]
        return busy if len(listed) == len(rows) and len(busy) == fixture.run.get("parallelism", 1) else None

    return until("all TaskManagers are registered", find, within=180)


def ready_standby(fixture: ApplicationFixture) -> tuple[str, int]:
    """The node and the JVM of the standby JobManager, once it can take over."""
    job = fixture.tally.describe()["job"]

    def find() -> tuple[str, int] | None:
        standby, processes = fixture.describe(job)["standbyJobManager"], jvms(job)
        return (standby["node"], processes[1]) if standby and standby["state"] == "RUNNING" and len(processes) == 2 else None

    return until("the standby JobManager is ready", find, within=180)


@contextmanager
def with_keyed_state(fixture: ApplicationFixture, name: str, **run: object) -> Iterator[None]:
    """Replaces the fixture's deployment for a while with one that has state in RocksDB."""
    original, original_run = fixture.tally, fixture.run
    original.ok("deployment", "suspend", original.name, "--wait")
    tally = fixture.tally = Tally(fixture.cluster.admin_command, original.jar, name)
    tally.file = fixture.shared / f"{name}.txt"
    tally.file.touch()
    tally.file.chmod(0o666)
    config = {"jobmanager.memory.process.size": "900m", "state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true"}
    # As on most networks, reverse DNS has names for the nodes that their certificates lack.
    names = fixture.shared / "hosts"
    names.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {node}.example\n" for node, address in NODES.items()))
    config["env.java.opts.taskmanager"] = f"-Djdk.net.hosts.file={names}"
    fixture.run = original_run | {"args": [str(tally.file), "wide", "1000", str(STATE_MIB)], "config": config} | run
    tally.ok(*tally.write_file(fixture.run), "--wait")
    yield
    tally.check_recoveries()
    jobs = [job for job, _ in fixture.processes()]
    tally.ok("deployment", "delete", name)
    until("its processes end", lambda: not any(map(jvms, jobs)))
    fixture.tally, fixture.run = original, original_run
    original.ok("deployment", "resume", original.name, "--wait")


def early_start(fixture: ApplicationFixture) -> None:
    """One upgrade, to processes that Flink's scripts start and to standbys, which then take over."""
    tally, before = fixture.tally, fixture.processes()
    direct = [command_of(job) for job, _ in before[:2]]
    check_quietly("no script has run", all(" as a console application " not in log_of(fixture, job) for job, _ in before), before)
    version, run = tally.lines()[-1].version, dict(fixture.run)
    fixture.apply(version, standby=1, **FOR_SCRIPTS)
    # On an overloaded host, the old job may have had a recovery before its stop.
    tally.check_exact(-1)
    after = fixture.processes()
    events = [it["text"] for it in tally.describe()["events"]]
    steps = [f"starting the processes of job {after[0][0]}", f"stopping job {before[0][0]}", f"starting job {after[0][0]} from"]
    order = [next((at for at, text in enumerate(events) if step in text), -1) for step in steps]
    check("an upgrade starts the next processes first, and keeps the state", 0 <= order[0] < order[1] < order[2], events)
    check_quietly("the scripts have run", all(" as a console application " in log_of(fixture, job) for job, _ in after), after)
    for own, (job, _) in zip(direct, after, strict=False):
        check("a direct start has the command of Flink's scripts", own == (scripted := command_of(job)), (own, scripted))

    busy, node = busy_task_managers(fixture)[0]
    check("the standby is on another node", [it for _, it in after[1:]].count(node) == 1, after)
    fixture.kill(busy)
    log = log_of(fixture, after[0][0])
    check("Flink is told of a dead TaskManager", "whose process has ended" in log)
    check("and restarts the job after 100 ms", "initialBackoffMS=100," in log, re.findall(".*restart back ?off.*", log))
    check("the standby takes over", busy not in dict(busy_task_managers(fixture)), busy)
    node, process = ready_standby(fixture)
    fixture.kill(after[0][0])
    is_promoted = fixture.processes()[0][1] == node != after[0][1] and jvms(after[0][0])[0] == process
    check("the standby JobManager takes over, on another node", is_promoted, fixture.processes())
    tally.check_recoveries()
    fixture.run = run


def failed_starts(fixture: ApplicationFixture) -> None:
    """Generations that cannot start leave the running job alone."""
    tally, starts = fixture.tally, len(fixture.tally.starts())
    for name, more, cause in [
        ("a missing class", {"class": "Absent"}, "Absent"),
        ("a main() that throws", {"jar": "ThrowJob.jar"}, "boom"),
        ("a bad JVM option", {"config": fixture.run["config"] | {"env.java.opts.taskmanager": "-Xss1k"}}, "stack size"),
    ]:
        code, output = tally.ctl(*tally.write("wide-7", fixture.run | more), "--wait")
        tally.checkpoints_again()
        check(f"{name} fails the upgrade, and never stops the job", code != 0 and cause in output and len(tally.starts()) == starts, output)


def local_recovery(fixture: ApplicationFixture) -> None:
    with with_keyed_state(fixture, "local", parallelism=1, standby=0):
        (job, _), (task_manager, node) = fixture.processes()
        until("the size is reported", lambda: fixture.describe(job)["taskManagers"][0]["localStateBytes"] >= STATE_MIB << 20)
        fixture.kill(task_manager)
        log = log_of(fixture, task_manager)
        is_local = fixture.processes()[1][1] == node and "IncrementalLocalKeyedStateHandle" in log
        check("a TaskManager is replaced on its node, and recovers from its disk", is_local, log[-3000:])
    until("the local state is deleted", lambda: not list(fixture.scratch.glob(f"data/*/work/flink-local/{task_manager}*")))


def class_data(fixture: ApplicationFixture) -> None:
    """Needs a `java` that is no wrapper script."""
    logs = [fixture.scratch / f"{node}.log" for node in NODES]
    until("the nodes have tried", lambda: all("class data archive" in log.read_text() for log in logs), within=600)
    check_quietly("they have archives", all("made a class" in log.read_text() for log in logs), logs)
    task_manager = busy_task_managers(fixture)[0][0]
    fixture.kill(task_manager)
    mapped = Path(f"/proc/{until('a JVM', lambda: next(iter(jvms(task_manager)), None))}/maps")
    until("a TaskManager maps its node's archive", lambda: "classes.jsa" in mapped.read_text())
    for archive in fixture.scratch.glob("data/*/work/flink-cache/*/*/classes.jsa"):
        copy = bytearray(archive.read_bytes())
        copy[len(copy) // 4:len(copy) // 4 + 4096] = bytes(range(256)) * 16
        archive.unlink()
        archive.write_bytes(copy)
    starts = len(fixture.tally.starts())
    for job, _ in fixture.processes()[1:]:
        os.kill(jvms(job)[0], signal.SIGKILL)
    fixture.recovers(starts)
    fixture.tally.check_recoveries()
    print("ok: a JVM uses its node's archive, and ignores a damaged one", flush=True)


PARTS = (early_start, failed_starts, local_recovery, class_data)
