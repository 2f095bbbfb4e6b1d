#!/usr/bin/env python3
"""tour.py FLINK_HOME METASTORED DIR: jobs of engine flink on a real Flink cluster, through deaths of ours and of its.

Everything it starts is on loopback and ends with it; logs and data stay in DIR.
"""
import subprocess
import sys
import time

from scene import HERE, WITHIN, Metastore, ask, check, stage, until


def ends(ours, jars):
    """What a user sees of each way to end."""
    for name in ["FinishJob", "ThrowJob", "NoJob", "TwoJobs", "FailTask", "ExitJob"]:
        ours.run(name, jars[name])
    key = "s3.secret-key"
    ours.run("SettingJob", jars["SettingJob"], key, flinkConfiguration={key: "its value"})
    ask(f"{ours.url}/secrets/s3", "PUT", b"a secret", "application/octet-stream")
    ours.run("SecretJob", jars["SettingJob"], "app.plain", flinkConfiguration={"app.plain": "${secret:s3}"})
    for name, state in [("FinishJob", "FINISHED"), ("FailTask", "FAILED")]:
        job = ours.job(name)
        until(f"{name} is {state}", lambda: ours.state(job) == state)
    ended = lambda: (run := ours.look("TwoJobs")["run"])["job-state"] in ("FINISHED", "FAILED") and run
    two = until("TwoJobs ends", ended)
    names = [job["name"] for job in ask(f"{ours.url}/jobs/overview")[1]["jobs"] if job["state"] == "FINISHED"]
    check("TwoJobs runs both jobs, or says why not", "two-1" in names or "a run submits one job" in str(two), two)
    for name, cause in [("ThrowJob", "boom"), ("NoJob", "No jobs included"), ("ExitJob", "exit code 3"),
                        ("SettingJob", "it is its value"), ("SecretJob", "it is ******")]:
        said = ours.completed(name)["operation"]["failure-cause"]["stack-trace"]
        check(f"{name} says why", cause in said and len(said.splitlines()) < 5, said)


def deaths(ours, flink, jars):
    """One dies at a time; each run has one job."""
    ours.run("forever", jars["ForeverJob"])
    forever = ours.job("forever")
    ours.run("limited", jars["ForeverJob"], timeLimit="45s")
    limited = ours.job("limited")
    ours.run("cut-off", jars["BlockJob"], "12")
    until("main() is at work", lambda: ours.look("cut-off").get("run", {}).get("phase") == "LAUNCHING")
    time.sleep(4)
    before = set(flink.jobs())
    ours.kill()
    check("the job on the cluster does not notice", flink.jobs().get(forever) == "RUNNING")
    ours.start()
    again = ours.job("cut-off")
    check("what was cut off in main() has one job", set(flink.jobs()) == before | {again}, flink.jobs())
    until("the other one goes on", lambda: ours.state(forever) == "RUNNING")
    ours.run("unwanted", jars["BlockJob"], "30")
    until("main() is at work", lambda: ours.look("unwanted").get("run", {}).get("phase") == "LAUNCHING")
    before = set(flink.jobs())
    status, said = ask(f"{ours.url}/run-async/unwanted", "DELETE")
    check("a run is deleted while its main() hangs", status in (200, 202), said)
    until("it is gone", lambda: ask(f"{ours.url}/run-async/unwanted")[0] == 404)
    check("and has no job", set(flink.jobs()) == before, flink.jobs())
    ask(f"{ours.url}/jobs/{forever}?mode=cancel", "PATCH")
    until("a cancelled job ends there, too", lambda: flink.jobs().get(forever) == "CANCELED")
    until("and here", lambda: ours.state(forever) == "CANCELED")
    history = f"{ours.url}/jobs/{limited}/history"
    until("a time limit outlasts the restart, and fails the run", lambda: "TIME_LIMIT" in str(ask(history)[1]))
    check("its job is cancelled on Flink", flink.jobs().get(limited) == "CANCELED", flink.jobs())


def example(flink, jar):
    """What people read first."""
    script = HERE.parents[1] / "deploy/flink/example.sh"
    command = [script, flink.home, jar, flink.url.removeprefix("http://")]
    done = subprocess.run(command, env=flink.environment, capture_output=True, text=True, timeout=4 * WITHIN)
    check("deploy/flink/example.sh", done.returncode == 0 and "FINISHED" in done.stdout, done.stdout + done.stderr)


def recipe(flink, jar):
    """docs/jobs/flink.md, command by command."""
    command = ["cargo", "test", "--test", "operations", "--", "--exact", "recipes::flink"]
    about = {"FLINK_HOME": str(flink.home), "FLINK_REST": flink.url.removeprefix("http://"), "FLINK_JAR": str(jar)}
    environment = flink.environment | about | {"METASTORE_TEST_TIMEOUT": "720"}
    done = subprocess.run(command, cwd=HERE.parents[1], env=environment, stdout=subprocess.PIPE, text=True)
    check("docs/jobs/flink.md", done.returncode == 0 and "1 passed" in done.stdout, done.stdout)


def away(ours, flink, jars):
    """No JobManager for a while; the next one knows nothing."""
    ours.run("lost", jars["ForeverJob"])
    lost = ours.job("lost")
    flink.kill("jobmanager")
    ours.run("patient", jars["FinishJob"])
    until("a run says what it waits for", lambda: "Flink" in str(ours.look("patient").get("run", {}).get("waiting")))
    check("a running job is not failed by that", ours.state(lost) == "RUNNING")
    flink.start("jobmanager")
    patient = ours.job("patient")
    until("then it runs", lambda: ours.state(patient) == "FINISHED")
    until("a job that its cluster forgot has failed", lambda: ours.state(lost) == "FAILED")


def bare(program, flink, jars):
    """A node without Java: JobManagers run main()."""
    ours = Metastore(program, flink, flink.place / "bare")
    try:
        ours.run("finish", jars["FinishJob"])
        job = ours.job("finish")
        until("a job without an installation has finished", lambda: ours.state(job) == "FINISHED")
        ours.run("throw", jars["ThrowJob"])
        said = ours.completed("throw")["operation"]["failure-cause"]["stack-trace"]
        check("its failure says why", "boom" in said and len(said.splitlines()) < 5, said)
        before = set(flink.jobs())
        ours.run("unwanted", jars["ForeverJob"], "unwanted", "10")
        until("main() is at work", lambda: ours.look("unwanted").get("run", {}).get("phase") == "LAUNCHING")
        time.sleep(2)
        ask(f"{ours.url}/run-async/unwanted", "DELETE")
        until("what it makes is cancelled", lambda: "CANCELED" in [
            state for job, state in flink.jobs().items() if job not in before])
        until("no JAR is left", lambda: (ask(f"{flink.url}/jars")[1] or {}).get("files") == [])
    finally:
        ours.stop()


def main():
    with stage(sys.argv[1:], Metastore.that_submits) as (flink, ours, jars):
        ends(ours, jars)
        bare(ours.program, flink, jars)
        example(flink, jars["ForeverJob"])
        recipe(flink, jars["ForeverJob"])
        for scene in (deaths, away):
            scene(ours, flink, jars)


main()
