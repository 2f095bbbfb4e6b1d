#!/usr/bin/env python3
"""Applications on our nodes beside ones that are started by hand.

`applications_bench.py FLINK_HOME METASTORED DIR ROUNDS [PART]...`, with the parts starts, kills, upgrades, drains, power_cuts,
large_state and those of efficiency.py. Our cluster is secured, and Prometheus scrapes it. The sides run the same job with the
installation's own configuration, in turn. For the kills, the cluster that is started by hand has ZooKeeper, a standby
JobManager and a spare TaskManager. It runs with Flink's timeouts, and also with ours.
"""
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

import efficiency
from ha_cluster import Ensemble, prepare
from hosts import jvms
from scene import ELECTED, Ours, ask, free_port, until
from scrapes import Prometheus
from services import Minio
from tally import Tally

NODES = 3
LARGE_STATE_MIB = 2048
JOB = "1" * 32
SIDES = ("ours", "hand")
# A fault comes at a random time within this interval.
HEARTBEAT_SECONDS = {"hand": 10, "tuned": 1, "ours": 5}
# The timeouts are the lease of our nodes.
TUNED = {
    "heartbeat.interval": 1000, "heartbeat.timeout": 15000, "high-availability.zookeeper.client.session-timeout": 15000,
    "restart-strategy.type": "exponential-delay", "restart-strategy.exponential-delay.initial-backoff": "100ms",
}


def ancestors(process):
    """The processes from the parent of a JVM up to its node."""
    parent = int(Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split()[1])
    is_node = Path(f"/proc/{parent}/cmdline").read_text().split("\0")[1] == "jobmaster"
    return [parent] if is_node else [parent, *ancestors(parent)]


def send(number, processes):
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process, number)


class ByHand:
    def __init__(self, stack, home, tally, args, settings=None):
        self.home, self.tally, self.args, self.processes = home, tally, args, defaultdict(list)
        self.settings = {"jobmanager.rpc.port": free_port(), "execution.checkpointing.dir": tally.checkpoints, "rest.bind-port": 0}
        self.settings |= settings or {}
        stack.callback(lambda: [self.end(it) for both in self.processes.values() for it, _ in both])
        self.start("jobmanager")
        self.start("taskmanager")

    def start(self, kind):
        flags = [f"-D{key}={value}" for key, value in self.settings.items()]
        job = ["--job-id", JOB, "--jars", f"local://{self.tally.jar}", "--", self.tally.file, *self.args]
        script, args = ("standalone-job.sh", job) if kind == "jobmanager" else ("taskmanager.sh", [])
        log = self.tally.file.with_name(f"{kind}-{time.time_ns()}.out")
        environment = os.environ | {"FLINK_LOG_DIR": str(log.parent), "FLINK_PID_DIR": str(log.parent)}
        with open(log, "wb") as output:
            command = [self.home / "bin" / script, "start-foreground", *flags, *args]
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=output, start_new_session=True)
        self.processes[kind].append((process, log))
        return log

    def victim(self, kind):
        """Starts a standby, and returns the process which it is to replace."""
        log = self.start(kind)
        is_ready = b"Starting resource manager service" if kind == "jobmanager" else b"Successful registration"
        until("a standby", lambda: is_ready in log.read_bytes())
        is_active = ELECTED if kind == "jobmanager" else b"to RUNNING"
        active = next(it for it in self.processes[kind] if is_active in it[1].read_bytes() and it[0].poll() is None)
        return active[0].pid

    def process_ids(self):
        return {kind: [process.pid for process, _ in processes] for kind, processes in self.processes.items()}

    def stop(self):
        """Stops the job through the REST API, and returns its savepoint as soon as that is complete."""
        url = f"http://127.0.0.1:{self.settings['rest.bind-port']}/jobs/{JOB}"
        trigger = ask(f"{url}/stop", "POST", json.dumps({"targetDirectory": self.tally.checkpoints}).encode())[1]["request-id"]
        for _ in range(3000):
            if result := ask(f"{url}/savepoints/{trigger}")[1].get("operation"):
                return result["location"]
            time.sleep(0.02)
        raise SystemExit("FAILED: the job did not stop")

    @staticmethod
    def end(process):
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class OnNodes:
    def __init__(self, stack, ours, tally, args, settings=None, **run):
        self.ours, self.tally, self.has_standby = ours, tally, "standby" in run
        config = {"execution.checkpointing.dir": tally.checkpoints} | (settings or {})
        tally.ok(*tally.write_file({"mode": "application", "args": [str(tally.file), *args], "config": config, **run}))
        stack.callback(self.end)

    def describe(self):
        return json.loads(self.tally.ok("-o", "json", "job", "describe", self.tally.describe()["job"]))

    def jobs(self):
        found = self.describe()
        return {"jobmanager": found["job"]} | {it["name"]: it["job"] for it in found["taskManagers"]}

    def process_ids(self):
        """The nodes count in full, with their job guards."""
        job_manager, task_manager = (jvms(job)[0] for job in self.jobs().values())
        return {"jobmanager": [job_manager], "taskmanager": [task_manager], "nodes": list({*ancestors(job_manager), *ancestors(task_manager)})}

    def victim(self, kind):
        """Waits for all processes, and returns the JobManager or the busy TaskManager."""
        jobs = self.jobs()

        def registered():
            found = ask(f"{self.ours.any()}/flink-clusters/{jobs['jobmanager']}/taskmanagers")[1].get("taskmanagers", [])
            is_settled = len(found) == len(jobs) - 1 and sum(it["freeSlots"] == 0 for it in found) == 1
            return found if is_settled else None

        busy = next(it["id"] for it in until("the TaskManagers are registered", registered, within=120) if it["freeSlots"] == 0)
        if self.has_standby:
            until("the standby JobManager is ready", lambda: (self.describe()["standbyJobManager"] or {}).get("state") == "RUNNING")
        return jvms(jobs[kind if kind == "jobmanager" else busy])[0]

    def end(self):
        jobs = self.jobs().values()
        self.tally.ok("deployment", "delete", "--force", self.tally.name)
        until("the processes end", lambda: not any(map(jvms, jobs)))


class Bench:
    def __init__(self, stack, arguments):
        self.home, program, self.place, _, self.jar = prepare(arguments[:3])
        self.rounds, self.figures = range(int(arguments[3])), defaultdict(lambda: defaultdict(list))
        state = self.place / "state"
        state.mkdir()
        flags = [f"--set=engine.flink.home={self.home}", f"--set=engine.flink.state-dir={state}", "--set=node.slots=4"]
        self.ours = Ours(program, None, self.place, flags, size=(3, 1, NODES))
        stack.callback(self.ours.stop)
        self.prometheus = Prometheus(stack, self.place, Path(self.ours.context).parent, self.ours.any(), 15)
        until("the nodes have their class data archives", lambda: len(list(self.ours.dir.glob("*/work/flink-cache/*/*/*.jsa"))) == NODES, within=600)

    def tally(self, name, program="Tally"):
        jar = self.ours.shared / f"{program}.jar"
        if not jar.exists():
            os.link(self.jar.with_stem(program), jar)
        tally = Tally(self.ours.bin / "metactl", None, jar, name, self.ours.context)
        # The sides run as different users.
        tally.checkpoints += f"-{name}"
        return tally

    def start(self, stack, side, tally, args, settings=None):
        return OnNodes(stack, self.ours, tally, args, settings) if side == "ours" else ByHand(stack, self.home, tally, args, settings)

    def with_zookeeper(self, stack, name):
        return Ensemble(stack, self.place / f"zookeeper-{name}").settings(name, self.place / "ha") | {"jobmanager.rpc.port": 0}

    def kill(self, title, side, cluster, kind, starts=None):
        process = cluster.victim(kind)
        self.figures[title][side].append(recovery(side, cluster, lambda: os.kill(process, signal.SIGKILL), starts))

    def report(self):
        print("| figure | ours | by hand | ratio | tuned | ratio | rounds |", "|---" * 7 + "|", sep="\n")
        for title, rounds in self.figures.items():
            own, *others = (statistics.median(rounds.get(side) or [0]) for side in (*SIDES, "tuned"))
            cells = " | ".join(f"{other:.1f} | {own / other:.3f}" if other else " | " for other in others)
            every = {side: [round(it, 2) for it in times] for side, times in rounds.items()}
            print(f"| {title} | {own:.1f} | {cells} | {every} |", flush=True)


def recovery(side, cluster, fault, starts=None):
    """Returns the seconds from a fault until `starts` lists another start of a task, in milliseconds since the epoch."""
    starts = starts or (lambda: [line.millis for line in cluster.tally.starts()])
    time.sleep(2 + random.random() * HEARTBEAT_SECONDS[side])
    known, began = len(starts()), time.time()
    fault()
    seconds = until("the job runs again", lambda: next(iter(starts()[known:]), None), 300) / 1000 - began
    cluster.tally.checkpoints_again(within=300)
    return seconds


def starts(bench, _stack):
    for number, side in ((number, side) for number in bench.rounds for side in SIDES):
        tally, began = bench.tally(f"{side}-{number}"), time.time()
        with ExitStack() as running:
            bench.start(running, side, tally, ["wide-fast"])
            first = until("a checkpoint", lambda tally=tally: next((it for it in tally.lines() if it.event == "complete"), None))
            bench.figures["first checkpoint, s"][side].append(first.millis / 1000 - began)


def kills(bench, _stack):
    """One cluster runs at a time, because the checkpoints of four would leave no CPU for a recovery."""
    for side, has_standby in (("ours", True), ("hand", True), ("ours", False), ("tuned", True)):
        with ExitStack() as running:
            tally = bench.tally(side if has_standby else "alone")
            if side == "ours":
                cluster = OnNodes(running, bench.ours, tally, ["v1"], **({"standby": 1} if has_standby else {}))
            else:
                settings = bench.with_zookeeper(running, side) | (TUNED if side == "tuned" else {})
                cluster = ByHand(running, bench.home, tally, ["v1"], settings)
            tally.checkpoints_again(within=180)
            for name in ["JobManager", "TaskManager"] * len(bench.rounds):
                alone, spared = f"{name} killed, s", f"{name} killed, with a standby, s"
                bench.kill(spared if has_standby else alone, side, cluster, name.lower())
                if side != "ours":
                    bench.figures[alone][side] = bench.figures[spared][side]


def drains(bench, _stack):
    """By hand, the TaskManager gets SIGTERM, and its replacement starts at the same time."""
    for number, side in ((number, side) for number in bench.rounds for side in SIDES):
        with ExitStack() as running:
            tally = bench.tally(f"drained-{side}-{number}")
            cluster = bench.start(running, side, tally, ["v1"])
            tally.checkpoints_again()
            if side == "ours":
                node = cluster.describe()["taskManagers"][0]["node"]
                running.callback(tally.ok, "node", "drain", node, "--cancel")
                tally.ok("node", "drain", node)
            else:
                send(signal.SIGTERM, cluster.process_ids()["taskmanager"])
                cluster.start("taskmanager")
            until("the job runs again", lambda tally=tally: len(tally.starts()) > 1)
            tally.checkpoints_again()
            tally.check_recoveries()
            pauses = [(after.millis - before.millis) / 1000 for before, after in tally.handovers()]
            bench.figures["pause of a drain, s"][side].append(sum(pauses))


def power_cuts(bench, _stack):
    """All processes of the busy TaskManager's host get SIGSTOP. As without power, they send nothing and close no connection."""
    for number, side in ((number, side) for number in bench.rounds for side in (*SIDES, "tuned")):
        with ExitStack() as running:
            tally = bench.tally(f"cut-{side}-{number}")
            if side == "ours":
                cluster = OnNodes(running, bench.ours, tally, ["v1"], {"jobmanager.standby": "false"}, standby=1)
                cluster.has_standby = False
            else:
                cluster = ByHand(running, bench.home, tally, ["v1"], TUNED if side == "tuned" else {})
            tally.checkpoints_again()
            process = cluster.victim("taskmanager")
            host = [process, *(ancestors(process) if side == "ours" else [])]
            running.callback(send, signal.SIGCONT, host)
            running.callback(send, signal.SIGKILL, [process])
            seconds = recovery(side, cluster, lambda host=host: send(signal.SIGSTOP, host))
            bench.figures["the host of a TaskManager loses power, with a standby, s"][side].append(seconds)


def upgrades(bench, stack):
    tallies = {side: bench.tally(f"upgraded-{side}") for side in SIDES}
    OnNodes(stack, bench.ours, tallies["ours"], ["v1"])
    hand = ByHand(stack, bench.home, tallies["hand"], ["v1"], {"rest.bind-port": free_port()})
    for tally in tallies.values():
        tally.checkpoints_again()
    # Only a healthy job is upgraded with an early start.
    tallies["ours"].ok("deployment", "apply", "-f", tallies["ours"].yaml, "--wait")
    for _ in bench.rounds:
        tallies["ours"].ok("deployment", "restart", tallies["ours"].name, "--wait")
        settings = {"execution.savepoint.path": hand.stop(), "rest.bind-port": free_port()}
        for kind in list(hand.processes):
            hand.end(hand.processes.pop(kind)[0][0])
        hand = ByHand(stack, bench.home, tallies["hand"], ["v1"], settings)
        tallies["hand"].checkpoints_again()
    for side, tally in tallies.items():
        tally.check_exact()
        bench.figures["pause of an upgrade, s"][side] = [(after.millis - before.millis) / 1000 for before, after in tally.handovers()]


def large_state(bench, stack):
    minio, args = Minio(stack, bench.place), ["wide-1", "5000", str(LARGE_STATE_MIB)]
    settings = minio.install(bench.home) | {"state.backend.type": "rocksdb", "execution.checkpointing.incremental": "true"}
    # MinIO shares the disk and the CPUs, and the default is 5 s.
    settings["s3.socket-timeout"] = "2m"
    for side in SIDES:
        with ExitStack() as running:
            tally = bench.tally(f"large-{side}")
            tally.checkpoints = f"s3://{minio.BUCKET}/{side}"
            restores = tally.file.with_suffix(".txt.ballast")
            restores.touch()
            restores.chmod(0o666)
            if side == "ours":
                cluster = OnNodes(running, bench.ours, tally, args, settings)
            else:
                cluster = ByHand(running, bench.home, tally, args, settings | bench.with_zookeeper(running, "large"))
            is_full = lambda tally=tally: any(it.event == "complete" and it.count > LARGE_STATE_MIB * 4 for it in tally.lines())
            until("the state is full", is_full, within=900)
            for _ in bench.rounds:
                starts = lambda restores=restores: [int(it) for it in restores.read_text().split()]
                bench.kill("TaskManager killed with 2 GiB of state in MinIO, s", side, cluster, "taskmanager", starts)
            tally.check_recoveries()


def main():
    parts = {part.__name__: part for part in (starts, kills, upgrades, drains, power_cuts, large_state)} | efficiency.PARTS
    with ExitStack() as stack:
        bench = Bench(stack, sys.argv[1:5])
        stack.callback(bench.report)
        for name in sys.argv[5:] or parts:
            with ExitStack() as running:
                parts[name](bench, running)


main()
