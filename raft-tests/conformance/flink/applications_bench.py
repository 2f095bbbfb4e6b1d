#!/usr/bin/env python3
"""Applications on our nodes beside ones that are started by hand: `applications_bench.py FLINK_HOME METASTORED DIR ROUNDS`.

Both sides run Tally with the installation's own configuration, and alternate. For the kills, the cluster that is started by
hand has ZooKeeper, a standby JobManager and a spare TaskManager.
"""
import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack

from ha_cluster import Ensemble, prepare
from hosts import jvms
from scene import ELECTED, Ours, free_port, until
from tally import Tally

THROUGHPUT_SECONDS = 10
FIGURES = {"start": "first checkpoint, s", "jobmanager": "JobManager killed, s", "taskmanager": "TaskManager killed, s",
           "throughput": "million records a second"}


class ByHand:
    def __init__(self, stack, home, tally, version, settings=None):
        self.home, self.tally, self.version, self.processes = home, tally, version, defaultdict(list)
        self.settings = {"jobmanager.rpc.port": free_port(), "execution.checkpointing.dir": tally.checkpoints, "rest.bind-port": 0}
        self.settings |= settings or {}
        stack.callback(lambda: [self.end(it) for both in self.processes.values() for it, _ in both])

    def start(self, kind):
        flags = [f"-D{key}={value}" for key, value in self.settings.items()]
        job = ["--job-id", "1" * 32, "--jars", f"local://{self.tally.jar}", "--", self.tally.file, self.version]
        script, args = ("standalone-job.sh", job) if kind == "jobmanager" else ("taskmanager.sh", [])
        log = self.tally.file.with_name(f"{kind}-{time.time_ns()}.out")
        environment = os.environ | {"FLINK_LOG_DIR": str(log.parent), "FLINK_PID_DIR": str(log.parent)}
        with open(log, "wb") as output:
            command = [self.home / "bin" / script, "start-foreground", *flags, *args]
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=output, start_new_session=True)
        self.processes[kind].append((process, log))
        return log

    def add_standby(self, kind):
        log = self.start(kind)
        sign = b"Starting resource manager service" if kind == "jobmanager" else b"Successful registration"
        until("a standby", lambda: sign in log.read_bytes())

    def kill(self, kind):
        sign = ELECTED if kind == "jobmanager" else b"to RUNNING"
        active = next(it for it in self.processes[kind] if sign in it[1].read_bytes())
        self.processes[kind].remove(active)
        self.end(active[0])

    @staticmethod
    def end(process):
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class OnNodes:
    def __init__(self, stack, tally, version):
        self.tally = tally
        tally.ok(*tally.write(version, {"mode": "application"}, upgrade_mode="stateless"))
        stack.callback(self.end)

    def jobs(self):
        job = self.tally.describe()["job"]
        return {"jobmanager": job, "taskmanager": self.tally.ok("job", "describe", job).split("taskmanager-1")[1].split()[2]}

    def end(self):
        jobs = self.jobs().values()
        self.tally.ok("deployment", "delete", self.tally.name)
        until("the processes end", lambda: not any(map(jvms, jobs)))


def first_checkpoint(tally, began):
    return until("a checkpoint", lambda: next((it for it in tally.lines() if it.event == "complete"), None)).millis / 1000 - began


def throughput(tally):
    time.sleep(THROUGHPUT_SECONDS * 1.5)
    snapshots = [it for it in tally.lines() if it.event == "snapshot"]
    first, last = snapshots[-THROUGHPUT_SECONDS], snapshots[-1]
    return (last.count - first.count) / (last.millis - first.millis) / 1000


def pause(tally, kill):
    # A random time between two heartbeats.
    time.sleep(random.random() * 10)
    starts, killed = len(tally.starts()), time.time()
    kill()
    resumed = until("the job runs again", lambda: next(iter(tally.starts()[starts:]), None), within=180)
    tally.checkpoints_again()
    return resumed.millis / 1000 - killed


def main():
    home, program, place, _, jar = prepare(sys.argv[1:4])
    rounds, figures = range(int(sys.argv[4])), defaultdict(list)
    with ExitStack() as stack:
        flags = [f"--set=engine.flink.home={home}", f"--set=engine.flink.state-dir={place}"]
        ours = Ours(program, None, place, flags, size=(3, 1, 2))
        stack.callback(ours.stop)
        for number, side in ((number, side) for number in rounds for side in ("ours", "hand")):
            tally, began = Tally(ours.bin / "metactl", ours.endpoints, jar, f"{side}-{number}"), time.time()
            with ExitStack() as running:
                if side == "ours":
                    OnNodes(running, tally, "wide-fast")
                else:
                    list(map(ByHand(running, home, tally, "wide-fast").start, ("jobmanager", "taskmanager")))
                figures["start", side].append(first_checkpoint(tally, began))
                figures["throughput", side].append(throughput(tally))
        tallies = {side: Tally(ours.bin / "metactl", ours.endpoints, jar, side) for side in ("ours", "hand")}
        settings = Ensemble(stack, place / "zookeeper").settings("hand", place / "ha") | {"jobmanager.rpc.port": 0}
        hand, on_nodes = ByHand(stack, home, tallies["hand"], "v1", settings), OnNodes(stack, tallies["ours"], "v1")
        list(map(hand.start, ("jobmanager", "taskmanager")))
        for tally in tallies.values():
            tally.checkpoints_again()
        for kind in ("jobmanager", "taskmanager") * len(rounds):
            victim = jvms(on_nodes.jobs()[kind])[0]
            figures[kind, "ours"].append(pause(tallies["ours"], lambda victim=victim: os.kill(victim, signal.SIGKILL)))
            hand.add_standby(kind)
            figures[kind, "hand"].append(pause(tallies["hand"], lambda kind=kind: hand.kill(kind)))
    print("| figure | ours | by hand | ratio | rounds |", "|---" * 5 + "|", sep="\n")
    for name, title in FIGURES.items():
        own, other = (statistics.median(figures[name, side]) for side in tallies)
        every = [[round(it, 1) for it in figures[name, side]] for side in tallies]
        print(f"| {title} | {own:.1f} | {other:.1f} | {own / other:.2f} | {every} |")


main()
