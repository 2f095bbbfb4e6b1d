#!/usr/bin/env python3
"""rounds.py FLINK_HOME METASTORED DIR [ROUNDS [SEED]] [--available]: runs on a real Flink cluster while somebody dies.

In each round clients submit through random dispatchers, and try again until they have an answer, while one process gets
SIGKILL at a random moment: a dispatcher, a JobMaster process, the program that submits, the leader of the store. With
--available there are two JobManagers, and the one that leads dies. Afterwards each trigger has exactly one job on the
cluster, which ran once and has ended well, and nothing is stuck.

metactl has to be beside METASTORED.
"""
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

from scene import Ours, ask, check, check_quietly, stage, until, upload

OURS = ["dispatcher", "jobmaster", "submission", "leader"]
# A submission takes some seconds, most of them the start of a JVM.
BLOW_WITHIN_S = 9
MAIN_WITHIN_MS = 3000
PATIENCE_S = 180
CLIENT = b"org.apache.flink.client.cli.CliFrontend"


def submissions(flink):
    """Process ids of the programs that submit to this cluster."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            line = (process / "cmdline").read_bytes()
        except OSError:
            continue
        if CLIENT in line and any(url.removeprefix("http://").encode() in line for url in flink.urls):
            yield int(process.name)


def keep_stacks(flink):
    """What the programs that still submit are at, in DIR/stacks, for whoever wants to know why a round failed."""
    with open(flink.place / "stacks", "w") as file:
        subprocess.run(["ps", "-eo", "pid,ppid,stat,wchan:32,args"], stdout=file, check=False)
        for process in submissions(flink):
            file.flush()
            # A JVM that hangs may not answer, and a JRE has no jstack: the round's own error must be told all the same.
            subprocess.run(["timeout", "30", "jstack", str(process)], stdout=file, stderr=file, check=False)


class Rounds:
    def __init__(self, ours, flink, jar, marks):
        self.ours, self.flink, self.jar, self.marks = ours, flink, jar, marks
        self.jobs, self.blows, self.tries, self.unanswered, self.deck = {}, Counter(), 0, 0, []

    def submit(self, trigger, after):
        """A client: tries any dispatcher until one takes the run, and sometimes once more, as if it had not heard."""
        time.sleep(after)
        args = [str(self.marks), trigger, str(random.randrange(MAIN_WITHIN_MS))]
        body = json.dumps({"triggerId": trigger, "jarId": self.jar, "programArgsList": args}).encode()
        wanted, end = random.choice([1, 2]), time.monotonic() + PATIENCE_S
        while wanted and time.monotonic() < end:
            self.tries += 1
            status, _ = ask(f"{self.ours.any()}/run-async", "POST", body, within=5)
            if status == 200:
                wanted -= 1
            else:
                self.unanswered += 1
                time.sleep(0.2)

    def strike(self, victim):
        """Kills; returns what makes it good."""
        if victim == "submission":
            end = time.monotonic() + 10
            while time.monotonic() < end:
                if found := list(submissions(self.flink)):
                    os.kill(random.choice(found), signal.SIGKILL)
                    self.blows[victim] += 1
                    return lambda: None
                time.sleep(0.01)
            return lambda: None
        self.blows[victim] += 1
        if victim == "JobManager":
            name = until("a JobManager leads", self.flink.leader)
            self.flink.kill(name)
            return lambda: self.flink.start(name)
        name = self.ours.kill(victim if victim == "leader" else f"{victim}-{random.choice([1, 2])}")
        return lambda: self.ours.script("start", name)

    def round(self, number, victims):
        self.deck = self.deck or random.sample(victims, len(victims))
        victim, moment = self.deck.pop(), random.uniform(0, BLOW_WITHIN_S)
        triggers = [f"round-{number}-{n}" for n in range(random.choice([1, 1, 2]))]
        # In half of the rounds they submit when the blow falls, else it falls while main() or the job runs.
        is_at_blow = random.random() < 0.5
        when = lambda: max(0, moment + random.uniform(-0.03, 0.05)) if is_at_blow else random.uniform(0, 1)
        clients = [threading.Thread(target=self.submit, args=[trigger, when()]) for trigger in triggers]
        began = time.monotonic()
        for client in clients:
            client.start()
        time.sleep(moment)
        make_good = self.strike(victim)
        time.sleep(random.uniform(0, 2))
        make_good()
        for client in clients:
            client.join()
        for trigger in triggers:
            self.ends_well(trigger)
        self.nothing_else(victim)
        took = time.monotonic() - began
        print(f"round {number}: {len(triggers)} runs, {victim} after {moment:.1f} s; {took:.1f} s", flush=True)

    def ends_well(self, trigger):
        """Every dispatcher tells the same one job, and it ended well."""
        def job(url):
            run = ask(f"{url}/run-async/{trigger}")[1] or {}
            return run.get("status", {}).get("id") == "COMPLETED" and run["operation"]
        told = [until(f"{trigger} completes", lambda: job(url), PATIENCE_S) for url in self.ours.dispatchers]
        check_quietly(f"{trigger} has one job", all("jobid" in one and one == told[0] for one in told), told)
        id = told[0]["jobid"]
        state = lambda: (ask(f"{self.ours.any()}/jobs/{id}/status")[1] or {}).get("status")
        over = until(f"{trigger} ends", lambda: (found := state()) in ("FINISHED", "FAILED", "CANCELED") and found)
        check_quietly(f"{trigger} ends well", over == "FINISHED", over)
        self.jobs[trigger] = id

    def nothing_else(self, victim):
        there = set(self.flink.jobs())
        known = set(self.jobs.values())
        check_quietly("no two triggers have one job", len(known) == len(self.jobs), self.jobs)
        check_quietly("the cluster has no job of nobody", there <= known, there - known)
        ran = Counter(self.marks.read_text().split())
        # A JobManager that takes over runs what had not ended once more: that is Flink's, and one job.
        again = [trigger for trigger, times in ran.items() if times > 1]
        check_quietly("each job ran once", set(ran) == set(self.jobs) and (victim == "JobManager" or not again), ran)
        if again:
            self.marks.write_text("".join(f"{trigger}\n" for trigger in self.jobs))


def savepoint(rounds, jar, target):
    """One that was asked for has a result, though the JobManager that was to make it died."""
    ours = rounds.ours
    job = ours.forever(jar, rounds.flink)
    status, said = ask(f"{ours.any()}/jobs/{job}/savepoints", "POST", json.dumps({"target-directory": target}).encode())
    check_quietly("a savepoint is asked for", status == 202, said)
    rounds.strike("JobManager")()
    def result():
        answer = ask(f"{ours.any()}/jobs/{job}/savepoints/{said['request-id']}")[1] or {}
        return answer.get("status", {}).get("id") == "COMPLETED" and answer["operation"]
    made = until("the savepoint is made", result, PATIENCE_S)
    check("a savepoint outlives its JobManager", "location" in made, str(made)[:500])
    ask(f"{ours.any()}/jobs/{job}", "PATCH")


def main():
    is_available = "--available" in sys.argv
    arguments = [arg for arg in sys.argv[1:] if arg != "--available"]
    count, seed = [int(number) for number in arguments[3:]] + [20, random.randrange(2**32)][len(arguments) - 3:]
    random.seed(seed)
    print(f"seed {seed}", flush=True)
    with stage(arguments[:3], Ours, is_available) as (flink, ours, jars):
        rounds = Rounds(ours, flink, upload(ours.dispatchers[0], jars["MarkJob"]), flink.place / "marks")
        try:
            for number in range(count):
                rounds.round(number, ["JobManager"] if is_available else OURS)
        except SystemExit:
            keep_stacks(flink)
            raise
        if is_available:
            savepoint(rounds, jars["ForeverJob"], (flink.place / "savepoints").as_uri())
        print(f"{rounds.tries} tries, {rounds.unanswered} unanswered, killed: {dict(rounds.blows)}")
        check(f"{count} rounds, {len(rounds.jobs)} runs: one job each", True)


main()
