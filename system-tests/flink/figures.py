#!/usr/bin/env python3
"""figures.py FLINK_HOME METASTORED DIR: what a dispatcher before a Flink cluster costs, beside the cluster itself.

Answers of the cluster through us and directly, in turns; runs that are taken while 20 main()s block its JobManager; the
memory and the processor time of ours with 500 jobs. Wants a quiet machine and a release build.
"""
import http.client
import json
import os
import sys
import threading
import time
from pathlib import Path

from scene import Standalone, ask, stage, until, upload

ROUNDS = 500
BLOCKED = 20
JOBS = 500
IDLE_S = 20


def spread(times):
    times = sorted(times)
    return f"p50 {times[len(times) // 2] * 1000:.2f} ms, p99 {times[len(times) * 99 // 100] * 1000:.2f} ms"


def timed(connection, method, path, body=None):
    began = time.monotonic()
    connection.request(method, path, body, {"Content-Type": "application/json"})
    answer = connection.getresponse()
    answer.read()
    return time.monotonic() - began, answer.status


def connect(url):
    return http.client.HTTPConnection(url.removeprefix("http://"))


def answers(ours, flink, job):
    direct, through = connect(flink.url), connect(ours.url)
    for path in [f"/jobs/{job}", "/jobs/overview", "/taskmanagers", f"/jobs/{job}/metrics"]:
        times = {"direct": [], "through": []}
        for _ in range(ROUNDS):
            times["direct"].append(timed(direct, "GET", path)[0])
            times["through"].append(timed(through, "GET", path)[0])
        for how, taken in times.items():
            print(f"GET {path.replace(job, ':jobid'):24} {how:8} {spread(taken)}", flush=True)


def blocked(ours, flink, jar):
    """Runs that are taken while main()s block."""
    theirs = upload(flink.url, jar)
    body = json.dumps({"programArgsList": ["25"]}).encode()
    block = lambda: ask(f"{flink.url}/jars/{theirs}/run", "POST", body, within=60)
    threads = [threading.Thread(target=block) for _ in range(BLOCKED)]
    for thread in threads:
        thread.start()
    time.sleep(2)
    connection, times = connect(ours.url), []
    id = upload(ours.url, jar)
    for number in range(100):
        request = json.dumps({"triggerId": f"blocked-{number}", "jarId": id, "programArgsList": ["0"]})
        taken, status = timed(connection, "POST", "/run-async", request)
        assert status == 200, status
        times.append(taken)
    print(f"POST /run-async while {BLOCKED} main()s block Flink: {spread(times)}", flush=True)
    for number in range(100):
        ask(f"{ours.url}/run-async/blocked-{number}", "DELETE")
    for thread in threads:
        thread.join()


def idle(ours, flink, jar):
    theirs = upload(flink.url, jar)
    for _ in range(JOBS):
        ask(f"{flink.url}/jars/{theirs}/run", "POST", b"{}")
    until("the jobs are listed", lambda: len(ask(f"{ours.url}/jobs")[1]["jobs"]) >= JOBS)
    process, ticks = Path(f"/proc/{ours.process.pid}"), os.sysconf("SC_CLK_TCK")
    used = lambda: sum(map(int, (process / "stat").read_text().rsplit(")", 1)[1].split()[11:13])) / ticks
    time.sleep(10)
    before = used()
    time.sleep(IDLE_S)
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    memory = int(status["VmRSS"].split()[0]) / 1024
    print(f"{JOBS} jobs, idle: {memory:.0f} MiB, {(used() - before) / IDLE_S * 100:.1f} % of a processor (store included)")


def main():
    with stage(sys.argv[1:], Standalone.that_submits) as (flink, ours, jars):
        ours.run("forever", jars["ForeverJob"])
        answers(ours, flink, ours.job("forever"))
        blocked(ours, flink, jars["BlockJob"])
        idle(ours, flink, jars["FinishJob"])


main()
