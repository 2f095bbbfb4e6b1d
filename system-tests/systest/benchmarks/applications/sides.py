"""Runs the same job on our nodes or by hand, and records the measurements of both sides."""
import json
import os
import random
import signal
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from systest.harness.checks import until
from systest.harness.cluster import Cluster
from systest.harness.high_availability import Ensemble, prepare
from systest.harness.paths import path_arguments
from systest.harness.processes import Command, Settings, ancestors, free_port, jvms
from systest.harness.prometheus import Prometheus
from systest.harness.rest import Json, http_request
from systest.harness.session import ELECTED
from systest.harness.tally import Tally

NODES = 3
JOB = "1" * 32
SIDES = ("ours", "hand")
# A fault comes at a random time within this interval.
HEARTBEAT_SECONDS = {"hand": 10, "tuned": 1, "ours": 5}


class ByHand:
    def __init__(self, stack: ExitStack, home: Path, tally: Tally, args: list[str], settings: Settings | None = None) -> None:
        self.home, self.tally, self.args = home, tally, args
        # Each process with its log, by its kind.
        self.processes: dict[str, list[tuple[subprocess.Popen[bytes], Path]]] = defaultdict(list)
        self.settings = {"jobmanager.rpc.port": free_port(), "execution.checkpointing.dir": tally.checkpoints, "rest.bind-port": 0}
        self.settings |= settings or {}
        stack.callback(self.end_all)
        self.start("jobmanager")
        self.start("taskmanager")

    def start(self, kind: str) -> Path:
        flags = [f"-D{key}={value}" for key, value in self.settings.items()]
        job: Command = ["--job-id", JOB, "--jars", f"local://{self.tally.jar}", "--", self.tally.file, *self.args]
        script, args = ("standalone-job.sh", job) if kind == "jobmanager" else ("taskmanager.sh", [])
        log = self.tally.file.with_name(f"{kind}-{time.time_ns()}.out")
        environment = os.environ | {"FLINK_LOG_DIR": str(log.parent), "FLINK_PID_DIR": str(log.parent)}
        with open(log, "wb") as output:
            command = [self.home / "bin" / script, "start-foreground", *flags, *args]
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=output, start_new_session=True)
        self.processes[kind].append((process, log))
        return log

    def victim(self, kind: str) -> int:
        """Starts a standby, and returns the process which it is to replace."""
        log = self.start(kind)
        is_ready = b"Starting resource manager service" if kind == "jobmanager" else b"Successful registration"
        until("a standby", lambda: is_ready in log.read_bytes())
        is_active = ELECTED if kind == "jobmanager" else b"to RUNNING"
        active = next(it for it in self.processes[kind] if is_active in it[1].read_bytes() and it[0].poll() is None)
        return active[0].pid

    def process_ids(self) -> dict[str, list[int]]:
        return {kind: [process.pid for process, _ in processes] for kind, processes in self.processes.items()}

    def stop(self) -> str:
        """Stops the job through the REST API, and returns its savepoint as soon as that is complete."""
        url = f"http://127.0.0.1:{self.settings['rest.bind-port']}/jobs/{JOB}"
        trigger = http_request(f"{url}/stop", "POST", json.dumps({"targetDirectory": self.tally.checkpoints}).encode())[1]["request-id"]
        for _ in range(3000):
            if result := http_request(f"{url}/savepoints/{trigger}")[1].get("operation"):
                return str(result["location"])
            time.sleep(0.02)
        raise SystemExit("FAILED: the job did not stop")

    def end_all(self) -> None:
        for processes in self.processes.values():
            for process, _ in processes:
                self.end(process)

    @staticmethod
    def end(process: subprocess.Popen[bytes]) -> None:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class OnNodes:
    def __init__(self, stack: ExitStack, cluster: Cluster, tally: Tally, args: list[str], settings: Settings | None = None, **run: object) -> None:
        self.cluster, self.tally = cluster, tally
        self.has_standby = "standby" in run and (settings or {}).get("jobmanager.standby") != "false"
        config = {"execution.checkpointing.dir": tally.checkpoints, **(settings or {})}
        tally.ok(*tally.write_file({"mode": "application", "args": [str(tally.file), *args], "config": config, **run}), "--without-state")
        stack.callback(self.end)

    def describe(self) -> Any:
        return json.loads(self.tally.ok("-o", "json", "job", "describe", self.tally.describe()["job"]))

    def jobs(self) -> dict[str, str]:
        found = self.describe()
        return {"jobmanager": found["job"]} | {it["name"]: it["job"] for it in found["taskManagers"]}

    def process_ids(self) -> dict[str, list[int]]:
        """The nodes count in full, with their job guards."""
        job_manager, task_manager = (jvms(job)[0] for job in self.jobs().values())
        return {"jobmanager": [job_manager], "taskmanager": [task_manager], "nodes": list({*ancestors(job_manager), *ancestors(task_manager)})}

    def victim(self, kind: str) -> int:
        """Waits for all processes, and returns the JobManager or the busy TaskManager."""
        jobs = self.jobs()

        def registered() -> list[Json] | None:
            found = self.cluster.request(f"/flink-clusters/{jobs['jobmanager']}/taskmanagers")[1].get("taskmanagers", [])
            is_settled = len(found) == len(jobs) - 1 and sum(it["freeSlots"] == 0 for it in found) == 1
            return found if is_settled else None

        busy = next(it["id"] for it in until("the TaskManagers are registered", registered, within=120) if it["freeSlots"] == 0)
        if self.has_standby:
            until("the standby JobManager is ready", lambda: (self.describe()["standbyJobManager"] or {}).get("state") == "RUNNING")
        return jvms(jobs[kind if kind == "jobmanager" else busy])[0]

    def end(self) -> None:
        jobs = self.jobs().values()
        self.tally.ok("deployment", "delete", "--force", self.tally.name)
        until("the processes end", lambda: not any(map(jvms, jobs)))


class Bench:
    def __init__(self, stack: ExitStack, rounds: int) -> None:
        original, program, self.scratch = path_arguments()
        self.home, _, self.jar = prepare(original, self.scratch)
        self.rounds = range(rounds)
        # The result of each round, by the title of the measurement and by the side.
        self.figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        state = self.scratch / "state"
        state.mkdir()
        settings = {"engine.flink.home": self.home, "engine.flink.state-dir": state, "node.slots": 4}
        self.cluster = Cluster(stack, program, self.scratch, settings, replicas=3, nodes=NODES)
        self.prometheus = Prometheus(stack, self.scratch, self.cluster.context.parent, self.cluster.url, 15)
        until("the nodes have their class data archives",
              lambda: len(list(self.cluster.dir.glob("*/work/flink-cache/*/*/*.jsa"))) == NODES, within=600)

    def tally(self, name: str, program: str = "Tally") -> Tally:
        jar = self.cluster.shared / f"{program}.jar"
        if not jar.exists():
            os.link(self.jar.with_stem(program), jar)
        tally = Tally(self.cluster.admin_command, jar, name)
        # The sides run as different users.
        tally.checkpoints += f"-{name}"
        return tally

    def start(self, stack: ExitStack, side: str, tally: Tally, args: list[str], settings: Settings | None = None) -> OnNodes | ByHand:
        return OnNodes(stack, self.cluster, tally, args, settings) if side == "ours" else ByHand(stack, self.home, tally, args, settings)

    def with_zookeeper(self, stack: ExitStack, name: str) -> dict[str, str]:
        return Ensemble(stack, self.scratch / f"zookeeper-{name}").settings(name, self.scratch / "ha") | {"jobmanager.rpc.port": "0"}

    def kill(self, title: str, side: str, cluster: OnNodes | ByHand, kind: str, starts: Callable[[], list[int]] | None = None) -> None:
        process = cluster.victim(kind)
        self.figures[title][side].append(recovery(side, cluster, lambda: os.kill(process, signal.SIGKILL), starts))

    def report(self) -> None:
        print("| figure | ours | by hand | ratio | tuned | ratio | rounds |", "|---" * 7 + "|", sep="\n")
        for title, rounds in self.figures.items():
            own, *others = (statistics.median(rounds.get(side) or [0]) for side in (*SIDES, "tuned"))
            cells = " | ".join(f"{other:.1f} | {own / other:.3f}" if other else " | " for other in others)
            every = {side: [round(it, 2) for it in times] for side, times in rounds.items()}
            print(f"| {title} | {own:.1f} | {cells} | {every} |", flush=True)


def recovery(side: str, cluster: OnNodes | ByHand, fault: Callable[[], None], starts: Callable[[], list[int]] | None = None) -> float:
    """Returns the seconds from a fault until `starts` lists another start of a task, in milliseconds since the epoch."""
    starts = starts or (lambda: [line.millis for line in cluster.tally.starts()])
    time.sleep(2 + random.random() * HEARTBEAT_SECONDS[side])
    known, began = len(starts()), time.time()
    fault()
    seconds = until("the job runs again", lambda: next(iter(starts()[known:]), None), 300) / 1000 - began
    cluster.tally.checkpoints_again(within=300)
    return seconds
