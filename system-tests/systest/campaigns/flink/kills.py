"""Submits runs to a real Flink cluster while processes are killed.

    python3 -m systest.campaigns.flink.kills FLINK_HOME METASTORED DIR [ROUNDS [SEED]] [--high-availability]

In each round, clients submit through random dispatchers and retry until they have a response. At a random moment, one process gets
SIGKILL: a dispatcher, a node, Flink's client or the store's leader. With --high-availability, Flink has two JobManagers, and the
leading one is killed instead. Afterwards each trigger must have exactly one job on Flink, which ran once and finished.

metactl must be beside METASTORED.
"""
import argparse
import os
import random
import shutil
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

from systest.harness.checks import check, check_quietly, until
from systest.harness.cluster import Cluster
from systest.harness.flink import compile_jobs
from systest.harness.paths import make_empty
from systest.harness.processes import Settings, free_port, launch
from systest.harness.rest_client import RestClient
from systest.harness.session import SessionCluster

# `jobmaster` is a node, and `leader` is the store's, as in deploy/local-cluster.sh.
METASTORE_VICTIMS = ["dispatcher", "jobmaster", "flink-client", "leader"]
JOBMANAGER = "jobmanager"
# A submission takes several seconds, mostly for the start of a JVM.
MAX_KILL_DELAY_SECONDS = 9
MAX_MAIN_MILLIS = 3000
RECOVERY_SECONDS = 180
FLINK_CLIENT_CLASS = b"org.apache.flink.client.cli.CliFrontend"


def start_zookeeper(stack: ExitStack, home: Path, scratch: Path) -> Settings:
    """Starts the ZooKeeper server that Flink includes. Returns Flink's settings for it, which keep the results of jobs forever."""
    directory, port = scratch / "zookeeper", free_port()
    shutil.copytree(home / "conf", directory)
    (directory / "zoo.cfg").write_text(
        f"tickTime=1000\ninitLimit=10\nsyncLimit=5\ndataDir={directory / 'data'}\nclientPort={port}\n"
        f"clientPortAddress=127.0.0.1\nadmin.enableServer=false\nserver.1=127.0.0.1:{free_port()}:{free_port()}\n")
    variables = {"FLINK_CONF_DIR": str(directory), "FLINK_LOG_DIR": str(scratch)}
    # Unlike zookeeper.sh, this script replaces itself with the JVM, so that killing it ends the server.
    command = [str(home / "bin/flink-console.sh"), "zookeeper", "--zkConfigFile", str(directory / "zoo.cfg"), "--peerId", "1"]
    launch(stack, command, scratch / "zookeeper.out", variables)
    return {
        "high-availability.type": "zookeeper", "high-availability.zookeeper.quorum": f"127.0.0.1:{port}",
        "high-availability.storageDir": (scratch / "ha").as_uri(), "high-availability.zookeeper.client.session-timeout": 6000,
        "job-result-store.delete-on-commit": "false", "application-result-store.delete-on-commit": "false",
    }


def flink_clients(flink: SessionCluster) -> list[int]:
    """Returns the process ids of the JVMs that are submitting a job to this cluster."""
    addresses = [url.removeprefix("http://").encode() for url in flink.urls]
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            command = (process / "cmdline").read_bytes()
            if FLINK_CLIENT_CLASS in command and any(address in command for address in addresses):
                found.append(int(process.name))
    return found


def dump_stacks(flink: SessionCluster) -> None:
    """Writes the list of processes and the stacks of Flink's clients to DIR/stacks."""
    with open(flink.scratch / "stacks", "w") as file:
        subprocess.run(["ps", "-eo", "pid,ppid,stat,wchan:32,args"], stdout=file, check=False)
        for process in flink_clients(flink):
            # A JVM may hang, and a JRE has no jstack. Neither may hide the round's own error.
            subprocess.run(["timeout", "30", "jstack", str(process)], stdout=file, stderr=file, check=False)


class Campaign:
    """Runs the rounds on one cluster. Each job appends its trigger id to the file `marks`."""

    def __init__(self, cluster: Cluster, flink: SessionCluster, jar: Path, victims: list[str]) -> None:
        self.cluster, self.flink, self.victims = cluster, flink, victims
        self.jar_id = cluster.upload(jar)
        self.marks = flink.scratch / "marks"
        # Every victim has its turn before one is killed again.
        self.remaining_victims: list[str] = []
        self.job_of_trigger: dict[str, str] = {}
        self.kills: Counter[str] = Counter()
        self.requests = 0
        self.failed_requests = 0

    def any_dispatcher(self) -> RestClient:
        return random.choice(self.cluster.clients)

    def submit(self, trigger: str, delay: float) -> None:
        """Retries on random dispatchers until one accepts the run. Half of the time it submits again, as after a lost response."""
        time.sleep(delay)
        args = [str(self.marks), trigger, str(random.randrange(MAX_MAIN_MILLIS))]
        request = {"triggerId": trigger, "jarId": self.jar_id, "programArgsList": args}
        remaining, deadline = random.choice([1, 2]), time.monotonic() + RECOVERY_SECONDS
        while remaining and time.monotonic() < deadline:
            self.requests += 1
            status, _ = self.any_dispatcher().post("/run-async", request, timeout=5)
            if status == 200:
                remaining -= 1
            else:
                self.failed_requests += 1
                time.sleep(0.2)

    def kill(self, victim: str) -> Callable[[], None]:
        """Kills a process, and returns the function that starts it again."""
        if victim == "flink-client":
            self.kill_flink_client()
            return lambda: None
        self.kills[victim] += 1
        if victim == JOBMANAGER:
            name = self.flink.leader()
            self.flink.kill(name)
            return lambda: self.flink.start(name)
        name = self.cluster.kill(victim if victim == "leader" else f"{victim}-{random.choice([1, 2])}")
        return lambda: self.cluster.start(name)

    def kill_flink_client(self) -> None:
        """Waits up to ten seconds for one. There is none if the round's jobs are already submitted."""
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            if processes := flink_clients(self.flink):
                os.kill(random.choice(processes), signal.SIGKILL)
                self.kills["flink-client"] += 1
                return
            time.sleep(0.01)

    def run_round(self, number: int) -> None:
        if not self.remaining_victims:
            self.remaining_victims = random.sample(self.victims, len(self.victims))
        victim = self.remaining_victims.pop()
        kill_delay = random.uniform(0, MAX_KILL_DELAY_SECONDS)
        triggers = [f"round-{number}-{index}" for index in range(random.choice([1, 1, 2]))]
        # In half of the rounds the kill coincides with the requests. In the others it comes while main() or the job runs.
        if random.random() < 0.5:
            delays = [max(0, kill_delay + random.uniform(-0.03, 0.05)) for _ in triggers]
        else:
            delays = [random.uniform(0, 1) for _ in triggers]

        started = time.monotonic()
        with ThreadPoolExecutor() as pool:
            submissions = [pool.submit(self.submit, trigger, delay) for trigger, delay in zip(triggers, delays, strict=True)]
            time.sleep(kill_delay)
            restart = self.kill(victim)
            time.sleep(random.uniform(0, 2))
            restart()
            for submission in submissions:
                submission.result()
        for trigger in triggers:
            self.job_of_trigger[trigger] = self.await_finished_job(trigger)
        self.check_no_duplicates(victim)
        took = time.monotonic() - started
        print(f"round {number}: {len(triggers)} runs, {victim} after {kill_delay:.1f} s; {took:.1f} s", flush=True)

    def await_finished_job(self, trigger: str) -> str:
        """Returns the run's job. Fails unless every dispatcher reports the same job, and that job finishes."""
        results = [client.await_operation(f"/run-async/{trigger}", RECOVERY_SECONDS) for client in self.cluster.clients]
        check_quietly(f"{trigger} has one job", all("jobid" in result and result == results[0] for result in results), results)
        job: str = results[0]["jobid"]

        def final_state() -> str | None:
            state = self.any_dispatcher().job_state(job)
            return state if state in ("FINISHED", "FAILED", "CANCELED") else None

        state = until(f"{trigger} ends", final_state)
        check_quietly(f"{trigger} finishes", state == "FINISHED", state)
        return job

    def check_no_duplicates(self, victim: str) -> None:
        jobs = set(self.job_of_trigger.values())
        check_quietly("no two triggers share a job", len(jobs) == len(self.job_of_trigger), self.job_of_trigger)
        unknown = set(self.flink.jobs()) - jobs
        check_quietly("every job on Flink belongs to a trigger", not unknown, unknown)
        executions = Counter(self.marks.read_text().split())
        check_quietly("every job ran", executions.keys() == self.job_of_trigger.keys(), executions)
        if any(count > 1 for count in executions.values()):
            # A JobManager that takes over runs each unfinished job again, under the same id.
            check_quietly("every job ran once", victim == JOBMANAGER, executions)
            self.marks.write_text("".join(f"{trigger}\n" for trigger in self.job_of_trigger))

    def check_savepoint_during_failover(self, jar: Path) -> None:
        self.any_dispatcher().submit("forever", jar)
        job = self.any_dispatcher().await_job("forever")
        RestClient(self.flink.url).await_tasks(job)
        request = {"target-directory": (self.flink.scratch / "savepoints").as_uri()}
        status, response = self.any_dispatcher().post(f"/jobs/{job}/savepoints", request)
        check_quietly("the savepoint request is accepted", status == 202, response)
        restart = self.kill(JOBMANAGER)
        restart()
        result = self.any_dispatcher().await_operation(f"/jobs/{job}/savepoints/{response['request-id']}", RECOVERY_SECONDS)
        check("a savepoint completes although its JobManager died", "location" in result, str(result)[:500])
        self.any_dispatcher().request(f"/jobs/{job}", "PATCH")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("home", "metastored", "scratch"):
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    parser.add_argument("rounds", type=int, nargs="?", default=20)
    parser.add_argument("seed", type=int, nargs="?", default=random.randrange(2**32))
    parser.add_argument("--high-availability", action="store_true")
    return parser.parse_intermixed_args()


def main() -> None:
    args = parse_arguments()
    random.seed(args.seed)
    print(f"seed {args.seed}", flush=True)
    make_empty(args.scratch)
    jars = compile_jobs(args.home, args.scratch)
    with ExitStack() as stack:
        election = start_zookeeper(stack, args.home, args.scratch) if args.high_availability else None
        flink = SessionCluster(stack, args.home, args.scratch, elected_by=election)
        cluster = Cluster(stack, args.metastored, args.scratch, replicas=3, dispatchers=2, nodes=2, session=flink)
        campaign = Campaign(cluster, flink, jars["MarkJob"], [JOBMANAGER] if args.high_availability else METASTORE_VICTIMS)
        try:
            for number in range(args.rounds):
                campaign.run_round(number)
        except SystemExit:
            dump_stacks(flink)
            raise
        if args.high_availability:
            campaign.check_savepoint_during_failover(jars["ForeverJob"])
        print(f"{campaign.requests} requests, {campaign.failed_requests} failed, killed: {dict(campaign.kills)}")
        print(f"ok: {args.rounds} rounds, {len(campaign.job_of_trigger)} runs with one job each", flush=True)


if __name__ == "__main__":
    main()
